# shellcheck shell=bash
# The earlier versions, and how the steps build and test them. Add each release to these lists.

# Versions that share a cluster with this one during an upgrade, each with its commit. The last is the previous one.
earlier_versions=(0.1:cc02ac4 0.2:3f602c3 0.3:367879d2 0.4:17b6c70a 0.5:73ab2c3c 0.6:13ade79b 0.7:ada949e2 0.8:9963a63a 0.9:05ca57a1)
# Tests of `tests/cli` that start the CLI in SPINNEY_OLD_PROGRAM.
upgrade_tests=(
    writes_are_applied_once_during_a_rolling_upgrade_and_downgrade
    an_import_raises_the_index_during_an_upgrade
    the_v3_api_is_served_only_if_all_members_know_it
    writes_are_applied_once_during_all_operations
    wiped_disks_and_a_recovery_are_recognized_across_an_upgrade
    members_get_the_setting_during_an_upgrade
)
# The earlier versions to which an upgraded cluster can always downgrade, and the test of that.
downgrade_versions=(0.4 0.5 0.6 0.7 0.8 0.9)
downgrade_test=an_upgrade_alone_allows_a_downgrade_to_the_previous_version
# The last version that cannot keep the deadline of a table's entry, and the test of tables beside it.
table_version=0.9
table_test=only_an_update_that_keeps_a_deadline_needs_all_members_upgraded
# The earlier versions whose replicas take part in deploys, and the tests that start them from SPINNEY_OLD_SERVICE.
deploy_versions=(0.3 0.4 0.5 0.6 0.7 0.8 0.9)
deploy_tests=processes::deploys::mixed_versions::

# Builds the CLI of `$1`, an item of `earlier_versions`, into target/old/VERSION.
build_version() {
    local commit=${1#*:} old=$CARGO_TARGET_DIR/old/${1%:*}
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

    # The service is a file of today's tests, so it is compiled again whenever that file has changed. With the same
    # features as above, Cargo reuses the library.
    local service=tests/cli/processes/deploys/service.rs
    if [[ " ${deploy_versions[*]} " == *" ${1%:*} "* && $service -nt $old/service ]]; then
        mkdir -p "$old/source/src/bin"
        cp "$service" "$old/source/src/bin/old_service.rs"
        cargo build --quiet --manifest-path "$old/source/Cargo.toml" --features cli --bin old_service --profile test
        cp "$CARGO_TARGET_DIR/debug/old_service" "$old/service"
    fi
}

# Runs the tests of upgrades and deploys with `$1`, an item of `earlier_versions`.
test_upgrade_from() {
    build_version "$1"
    local old=$CARGO_TARGET_DIR/old/${1%:*} tests=("${upgrade_tests[@]}")
    if [ ! -x "$old/spinney" ]; then
        skip "this clone does not have the commit of version ${1%:*}"
        return
    fi

    echo "-- from version ${1%:*}"
    cargo test --quiet "${sweep[@]}" --test cli --no-run
    [[ " ${downgrade_versions[*]} " != *" ${1%:*} "* ]] || tests+=("$downgrade_test")
    [ "${1%:*}" != "$table_version" ] || tests+=("$table_test")
    SPINNEY_OLD_PROGRAM=$old/spinney timeout 20m cargo test "${sweep[@]}" --test cli -- \
        --include-ignored "${tests[@]}" | tee "$TMPDIR/upgrades.log"
    grep -q "ok\. ${#tests[@]} passed" "$TMPDIR/upgrades.log" ||
        fail "upgrade_tests, downgrade_test or table_test in .ci/lib/versions.sh names other tests than tests/cli has"

    if [ -x "$old/service" ]; then
        echo "-- deploys with replicas and servers of version ${1%:*}"
        SPINNEY_OLD_PROGRAM=$old/spinney SPINNEY_OLD_SERVICE=$old/service \
            timeout 20m cargo test "${sweep[@]}" --test cli -- --include-ignored "$deploy_tests" | tee "$TMPDIR/upgrades.log"
        grep -q 'ok\. [1-9][0-9]* passed' "$TMPDIR/upgrades.log" || fail "deploy_tests in .ci/lib/versions.sh matches no test of tests/cli"
    fi
}

# Returns 1 in a shallow clone, which lacks the commits of the earlier versions.
has_history() {
    git cat-file -e "${earlier_versions[0]#*:}^{commit}" 2>/dev/null && return
    skip "this clone does not have the earlier versions, so nothing is compared with them"
    return 1
}
