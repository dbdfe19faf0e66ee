# shellcheck shell=bash
# Runs the tests/api of a release against today's library. A change of behaviour usually adapts today's tests, but
# cannot adapt those of a release. Start reading at `run_released_tests`.

# The tests of a release that may fail, each as 'VERSION MODULE::TEST' below a comment with its reason. If
# applications can notice the change, CHANGELOG.md must describe it, too.
accepted_failures=(
    # The test expects a write to another key to wait for as long as a contended update runs, which is what made 0.8
    # deadlock. That write is now applied after 0.5 s, as it was after 2 s in 0.7.
    '0.8 settings::live::contention::delayed_writes_of_leased_keys_do_not_stop_the_renewals'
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
    report_released_tests "$version" "$logs"
}

# Creates a package with today's library and the tests of a commit. Cargo identifies a build by paths within its
# package, so it reuses the library and the dependencies of the quick tests.
create_released_package() {
    local package=$1 commit=$2 target=$3
    rm -rf "$package"
    mkdir -p "$package"
    ln -s "$PWD"/{.cargo,Cargo.lock,README.md,docs,src} "$package"
    git archive "$commit" benches tests/api tests/support | tar -x -C "$package"
    # The model of the tree matches on all modes of a put, which are internal, and to which later versions add.
    sed -i 's/PutMode::KeepLease => unreachable!/PutMode::KeepLease | PutMode::KeepDeadline => unreachable!/' \
        "$package/tests/support/model/mod.rs"

    sed -E '/^\[\[(bench|example|test)\]\]/,/^$/d' Cargo.toml >"$package/Cargo.toml"
    printf '\n[[test]]\nname = "%s"\npath = "tests/api/main.rs"\n' "$target" >>"$package/Cargo.toml"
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
    local version=$1 logs=$2 accepted name outcome unexpected=''
    accepted=$(printf '%s\n' "${accepted_failures[@]}" | sed -n "s/^$version //p")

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
