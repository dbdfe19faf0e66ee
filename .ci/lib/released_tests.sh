# shellcheck shell=bash
# Runs the tests/api of the previous release against today's library. A change of behaviour usually adapts today's tests, but
# cannot adapt those of a release. Start reading at `run_released_tests`.

# The tests that may fail, each as MODULE::TEST below a comment that names its upgrade step in CHANGELOG.md.
accepted_failures=(
)

# A test that takes longer counts as hung. The slowest test repeats many others on a mirror, which takes minutes on a
# busy machine.
released_test_seconds_max=300

# Runs the tests of `$1`, an item of `earlier_versions`.
run_released_tests() {
    local version=${1%:*} package=$CARGO_TARGET_DIR/released_tests logs binary
    # With the name `api`, Cargo would mistake the binary for that of today's tests.
    local target=api_${version//./_}
    logs=$(mktemp -d)

    create_released_package "$package" "${1#*:}" "$target"
    cd "$package" || return
    binary=$(cargo test --locked --all-features --test "$target" --no-run --message-format json-render-diagnostics |
        sed -n "s|.*\"executable\":\"\([^\"]*/$target-[^\"]*\)\".*|\1|p")

    # Three modules check the repository instead of the library. `NAME::long` is a larger run of `NAME::quick`, and
    # needs an optimised build.
    "$binary" --list | sed -n 's/: test$//p' | grep -vE '^(bench_comparison|layers|manual)::|::long$' >"$logs/names"
    echo "-- $(wc -l <"$logs/names") tests of version $version"

    # The test harness has no time limit, so each test gets its own process. Many tests mostly wait.
    touch "$logs/failures"
    export -f run_released_test
    xargs -n 1 -P 8 bash -c 'run_released_test "$@"' bash "$binary" "$released_test_seconds_max" "$logs" <"$logs/names"
    report_released_tests "$logs"
}

# Creates a package with today's library and the tests of a commit. Cargo identifies a build by paths within its
# package, so it reuses the library and the dependencies of the quick tests.
create_released_package() {
    local package=$1 commit=$2 target=$3
    rm -rf "$package"
    mkdir -p "$package"
    ln -s "$PWD"/{.cargo,Cargo.lock,README.md,docs,src} "$package"
    git archive "$commit" benches tests/api tests/support | tar -x -C "$package"
    apply_upgrade_steps "$package/tests"

    sed -E '/^\[\[(bench|example|test)\]\]/,/^$/d' Cargo.toml >"$package/Cargo.toml"
    printf '\n[[test]]\nname = "%s"\npath = "tests/api/main.rs"\n' "$target" >>"$package/Cargo.toml"
}

# Changes the tests in the directory `$1` as far as the compiler demands, by the upgrade steps in CHANGELOG.md.
apply_upgrade_steps() {
    local tests=$1 file
    # These modules only use former names.
    rm -r "$tests"/api/{v0_*,paths.rs}
    sed -i -E '/^mod (v0_[0-9]+|paths);/d' "$tests/api/main.rs"

    # `update` needs `PartialEq`, which a heap lacks.
    sed -i -E 's/\.update_checked\(/.update(/; s/(T|C): Clone \+ Serialize/\1: Clone + PartialEq + Serialize/' "$tests"/api/settings/{list_items,layers/model}.rs
    sed -i -E '/PartialEq/!s/(#\[derive\(.*)(Serialize, Deserialize|Deserialize, Serialize)/\1PartialEq, \2/' \
        "$tests"/api/settings/{environment_defaults,files,invariants/lists,layers/model,list_items,live/edits,live/read_back,sets}.rs
    sed -i -E '/check::<BinaryHeap/d; s/^(trait Collection: )/\1PartialEq + /; /^impl.* Collection for BinaryHeap/d' "$tests/api/settings/invariants/lists.rs"

    # The model of the tree lists all commands, which are no public API.
    sed -i 's/ | Command::EnableGrace =>/ | Command::EnableGrace | Command::EnablePruning =>/' "$tests/support/model/mod.rs"

    # The tests reach the library through `upgraded`, which has the removed names.
    find "$tests" -name '*.rs' | while read -r file; do
        sed -i -E 's/\bspinney::/crate::upgraded::/g' "$file"
        grep -q '^ *crate::upgraded::\|^use ' "$file" && echo 'use crate::upgraded::steps::*;' >>"$file"
    done
    cp tests/releases/upgraded.rs "$tests/api"
    echo 'mod upgraded;' >>"$tests/api/main.rs"
}

# Runs one test. If it does not pass, adds its name and its outcome to the file `failures`.
run_released_test() {
    local binary=$1 seconds_max=$2 logs=$3 name=$4 status=0
    timeout --kill-after 10 "$seconds_max" "$binary" --exact "$name" --include-ignored --nocapture \
        >"$logs/$name.log" 2>&1 || status=$?
    case $status in
    0) ;;
    124) echo "$name has not ended within $seconds_max s" >>"$logs/failures" ;;
    *) echo "$name has failed with status $status" >>"$logs/failures" ;;
    esac
}

# Prints the failures, and fails unless all of them are accepted.
report_released_tests() {
    local logs=$1 accepted name outcome unexpected=''
    accepted=$(printf '%s\n' "${accepted_failures[@]}")

    while read -r name outcome; do
        if grep -qxF "$name" <<<"$accepted"; then
            echo "accepted: $name $outcome"
        else
            cat "$logs/$name.log"
            unexpected+=$'\n'"  $name $outcome"
        fi
    done <"$logs/failures"

    for name in $accepted; do
        if ! grep -qxF "$name" "$logs/names"; then
            unexpected+=$'\n'"  $name is accepted, but no such test has run"
        elif ! grep -q "^$name " "$logs/failures"; then
            # This is no error, because a failure can depend on timing.
            echo "accepted, but has passed: $name"
        fi
    done

    [ -z "$unexpected" ] || fail "fix the library, or update accepted_failures in .ci/lib/released_tests.sh:$unexpected"
}
