# shellcheck shell=bash
# The earlier versions, and how the steps build and test them.

# All releases, each with its commit. Add each release, and run .ci/record for it. The last is the previous one.
earlier_versions=(
    0.1:cc02ac4 0.2:3f602c3 0.3:367879d2 0.4:17b6c70a 0.5:73ab2c3c
    0.6:13ade79b 0.7:ada949e2 0.8:9963a63a 0.9:05ca57a1 0.10:2f4e8110 0.11:a7ffbc64
)

# Tests of `tests/cli` that open the fixtures of all releases. Their long forms take minutes.
stored_data_tests=processes::upgrades::stopped::

# Tests of `tests/cli` that start the CLI in SPINNEY_OLD_PROGRAM. These run with the release before the previous one,
# which is the newest whose members cannot share a cluster with this version:
refusal_tests=processes::upgrades::refusal::
# These run with the previous release:
rolling_tests=(
    processes::upgrades::rolling::
    processes::deploys::mixed_versions::
    processes::tasks::mixed_versions::
    writes_are_applied_once_during_all_operations
    wiped_disks_and_a_recovery_are_recognized_across_an_upgrade
    members_get_the_setting_during_an_upgrade
)

# Files of those tests that are compiled with the library of a release, each with the first release that can run it.
old_programs=(
    0.1:tests/cli/processes/upgrades/programs/backup.rs
    0.2:tests/cli/processes/upgrades/programs/settings.rs
    0.3:tests/cli/processes/upgrades/programs/cache.rs
    0.11:tests/cli/processes/upgrades/programs/shop.rs
    0.11:tests/cli/processes/upgrades/programs/counter.rs
    0.11:tests/cli/processes/deploys/service.rs
    0.11:tests/cli/processes/tasks/plain_worker.rs
)

# Builds the CLI and the `old_programs` of `$1`, an item of `earlier_versions`, into target/old/VERSION.
build_version() {
    local version=${1%:*} commit=${1#*:} old=$CARGO_TARGET_DIR/old/${1%:*}
    git cat-file -e "$commit^{commit}" 2>/dev/null || return 0

    if [ ! -x "$old/spinney" ]; then
        mkdir -p "$old/source"
        git archive "$commit" | tar -x -m -C "$old/source"
        share_versions "$old/source"
        cargo update --quiet --manifest-path "$old/source/Cargo.toml" --workspace
        # Later versions of ureq add a large C library. Version 0.1 was written for this one.
        if grep -q '^ureq = ' "$old/source/Cargo.toml"; then
            cargo update --quiet --manifest-path "$old/source/Cargo.toml" ureq --precise 3.5.0
        fi
        cargo build --quiet --manifest-path "$old/source/Cargo.toml" --features cli --bin spinney --profile test
        mv "$CARGO_TARGET_DIR/debug/spinney" "$old/spinney"
    fi

    # A program is compiled again whenever its file has changed. With the same features as above, Cargo reuses the library.
    local program file name
    for program in "${old_programs[@]}"; do
        file=${program#*:}
        name=$(basename "$file" .rs)
        if printf '%s\n' "${program%:*}" "$version" | sort --version-sort --check=quiet && [ "$file" -nt "$old/$name" ]; then
            mkdir -p "$old/source/src/bin"
            cp "$file" "$old/source/src/bin/old_$name.rs"
            cargo build --quiet --manifest-path "$old/source/Cargo.toml" --features cli --bin "old_$name" --profile test
            cp "$CARGO_TARGET_DIR/debug/old_$name" "$old/$name"
        fi
    done
}

# Runs tests of `tests/cli` with `$1`, an item of `earlier_versions`. The other arguments are parts of their names.
test_with_version() {
    local version=${1%:*} name
    echo "-- with version $version"
    build_version "$1"
    [ -x "$CARGO_TARGET_DIR/old/$version/spinney" ] || fail "this clone does not have the commit of version $version"

    cargo test --quiet "${sweep[@]}" --test cli --no-run
    # The earlier version is not optimised, and each test runs several of its processes.
    RUST_TEST_THREADS=4 SPINNEY_OLD_PROGRAM=$CARGO_TARGET_DIR/old/$version/spinney \
        timeout 20m cargo test "${sweep[@]}" --test cli -- --include-ignored "${@:2}" | tee "$TMPDIR/upgrades.log"
    for name in "${@:2}"; do
        grep -q "^test .*$name.* ok$" "$TMPDIR/upgrades.log" || fail "$name in .ci/lib/versions.sh matches no test of tests/cli"
    done
}

# Returns 1 in a shallow clone, which lacks the commits of the earlier versions.
has_history() {
    git cat-file -e "${earlier_versions[0]#*:}^{commit}" 2>/dev/null && return
    skip "this clone does not have the earlier versions, so nothing is compared with them"
    return 1
}
