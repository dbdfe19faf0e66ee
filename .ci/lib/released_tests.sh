# shellcheck shell=bash
# Runs the tests/api of the previous release against today's library. A change of behaviour usually adapts today's tests, but
# cannot adapt those of a release. Start reading at `run_released_tests`.

# The tests that fail by design, and so do not run. Each is a MODULE::TEST below a comment that names its upgrade step in CHANGELOG.md.
accepted_failures=(
    # A full store admits a write that does not make the tree larger.
    v3::limits::a_full_tree_still_renews_revokes_and_deletes
    # Writes of keys with a TTL are edits.
    history::locks_registrations_and_settings_records_push_out_no_edit
    history::a_revert_beyond_the_last_changes_leaves_keys_with_a_ttl
    # `undo` compares content.
    history::undo::a_later_edit_of_one_of_the_keys_refuses_the_whole_undo
    # Waiting workers have no key in the directory `workers`, and the processes no longer take turns.
    locks::queue::a_push_wakes_only_the_worker_that_has_waited_longest
    locks::queue::a_worker_that_is_no_longer_polled_strands_no_task
    locks::queue::many_stalled_workers_delay_a_task_no_longer_than_two
    locks::queue::closing_the_store_ends_a_waiting_claim_and_keeps_a_claimed_task
    locks::queue::workers_on_members_and_a_mirror_share_the_tasks
    # A slow closure no longer makes other writers wait.
    closing::a_healthy_mirror_or_member_waits_for_a_slow_guarded_write
    limits::a_panic_in_a_contended_edit_ends_only_that_update
    settings::live::read_back::a_panic_in_an_edit_reaches_only_its_caller
    tables::transactions::a_reader_that_loses_against_inserts_takes_ever_fewer_turns
    # Settings keep their store open.
    settings::layers::subscriptions::a_closed_store_is_a_problem
    settings::live::a_store_can_be_opened_again_while_a_check_still_runs
    settings::live::secrets_are_not_recorded
    settings::live::updates::each_updates_has_its_own_position_and_ends_with_the_store
    settings::live::updates::updates_wait_no_longer_than_their_timeout
    on_mirror::settings::reports_cause_few_writes_and_leave_no_summary_behind
    whole_library::nothing_hangs_and_no_result_is_wrong::quick
    # `first_values` is removed.
    settings::layers::defaults::first_values_are_written_despite_defaults
)

# A test that takes longer counts as hung.
released_test_seconds_max=300

# Runs the tests of `$1`, an item of `earlier_versions`. The other arguments are flags for Cargo.
run_released_tests() {
    local version=${1%:*} package=$CARGO_TARGET_DIR/released_tests logs binary
    # With the name `api`, Cargo would mistake the binary for that of today's tests.
    local target=api_${version//./_}
    logs=$(mktemp -d)

    create_released_package "$package" "${1#*:}" "$target"
    cd "$package" || return
    binary=$(cargo test --locked --all-features "${@:2}" --test "$target" --no-run --message-format json-render-diagnostics |
        sed -n "s|.*\"executable\":\"\([^\"]*/$target-[^\"]*\)\".*|\1|p")

    # Three modules check the repository instead of the library. `NAME::long` is a larger run of `NAME::quick`, and
    # needs an optimised build. One test runs the others again on a mirror, including the accepted failures.
    "$binary" --list | sed -n 's/: test$//p' |
        grep -vE '^(bench_comparison|layers|manual)::|::long$|^on_mirror::the_tests_of_.*_pass_on_a_mirror$' >"$logs/all"
    printf '%s\n' "${accepted_failures[@]}" | sed '/^$/d' >"$logs/accepted"
    ! grep -vxFf "$logs/all" "$logs/accepted" || fail "these tests in accepted_failures do not exist"
    grep -vxFf "$logs/accepted" "$logs/all" >"$logs/names"
    echo "-- $(wc -l <"$logs/names") of $(wc -l <"$logs/all") tests of version $version"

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
    local tests=$1 tree=spinney::internals::tree
    sed -i 's/\.keep_open()//' "$tests"/api/settings/layers/{enums,given_variables,subscriptions}.rs
    sed -i -E '/update\./s/Error::Busy/Error::Contended/' "$tests"/api/tables/calls.rs

    # `defaults` replaces `first_values`. Three modules test only that call, and other tests use the helpers of one of them.
    truncate -s 0 "$tests"/api/settings/{layers/first_values,releases}.rs
    sed -i '/^#\[test\]/,$d' "$tests/api/settings/first_values.rs"
    sed -i 's/\.first_values(/.defaults(/' "$tests"/api/{settings/first_values,settings/layers/defaults,tracing}.rs
    sed -i '/\.defaults(App/s/\.settings(/.settings::<App>(/; /first values/d' "$tests/api/tracing.rs"

    # The models build commands of the log, which are no public API. These commands state nothing, as in a log of 0.11.
    sed -i -E "/^fn /!s/\b(PutCommand|CreateInOrder) \{/& facts: $tree::Facts::UNRECORDED,/
        /^fn /!s/\bPutCommand \{/& omits_value: false,/
        s/\(Transaction \{/& purpose: $tree::Purpose::Unstated,/" \
        "$tests"/api/{locks/model/store,tree_scripts,v3/model/steps,v3/rules}.rs "$tests/support/model/steps.rs"
    sed -i 's/PutMode::KeepLease =>/PutMode::KeepLease | PutMode::Replace =>/' "$tests/support/model/mod.rs"
    sed -i 's/TreeError::TooDeep {/TreeError::HasValue { .. } => unreachable!(), &/' "$tests"/{api/tree_scripts,support/model/comparison}.rs

    # A slow closure no longer makes other writers wait, and these tests block one on purpose. The few others are among today's.
    sed -i '/^mod contention;/d' "$tests/api/settings/live/mod.rs"
    sed -i 's/Expect::Unchanged { .. } =>/Expect::Unchanged { .. } | Expect::Content(_) =>/' "$tests/support/model/mod.rs"

    # The model of the history reads the edit log, which is no public API, and has other calls now.
    sed -i '/^mod model;/d' "$tests/api/history/mod.rs"

    # The model of locks uses the ledger, which is no public API either, and whose commands now state facts.
    sed -i 's/LeaseKind::Contender => return/LeaseKind::Contender | LeaseKind::Worker => return/' "$tests/api/locks/model/mod.rs"
    sed -i 's/VERSION_WITH_BASIC_COMMANDS/VERSION_WITH_ALL_COMMANDS/; s/assert_eq!(command.protocol_version(), /assert!(command.protocol_version() <= /' \
        "$tests/api/locks/model/invariants.rs"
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

# Prints the output of each failed test, and fails if there is one.
report_released_tests() {
    local logs=$1 name
    while read -r name _; do
        cat "$logs/$name.log"
    done <"$logs/failures"
    [ ! -s "$logs/failures" ] ||
        fail "fix the library, or update accepted_failures in .ci/lib/released_tests.sh:"$'\n'"$(cat "$logs/failures")"
}
