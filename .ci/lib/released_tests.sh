# shellcheck shell=bash
# Runs the tests/api of the previous release against today's library. A change of behaviour usually adapts today's tests, but
# cannot adapt those of a release. Start reading at `run_released_tests`.

# The tests that fail by design, and so do not run. Each is a MODULE::TEST below a comment that names its upgrade step in CHANGELOG.md.
accepted_failures=(
    # `revert` no longer restores a directory that has expired.
    history::an_expired_directory_returns_without_its_ttl_if_the_revert_names_it
    # `announce` blocks for one write, and fails if the store refuses the key. It replaces `register`.
    locks::announce::a_refusal_is_visible_until_its_cause_is_fixed
    problems::a_handler_that_blocks_or_panics_delays_nothing_and_hears_of_dropped_lines
    waiting::a_waiter_does_nothing_before_it_is_awaited
    # A directory that was created for a leased key goes with its last key.
    locks::revert::a_revert_leaves_registrations_and_leases_to_their_processes
    # `write` refuses a key that ends in a slash.
    settings::write::values_that_could_not_be_read_again_are_refused
    # A store in memory applies a write inside `submit`.
    store::writes_beyond_the_queue_limit_are_refused
    # Inside `transact` or `update`, a write such as `table.insert` fails.
    tables::expiry::an_entry_that_expires_during_an_update_is_not_brought_back
    tables::order::a_caller_that_waits_for_its_turn_times_out_without_a_write
    tables::transactions::a_caller_that_is_dropped_in_the_queue_writes_nothing_and_holds_up_nobody
    tables::transactions::a_closure_that_has_the_turn_can_wait_for_a_rival
    tables::transactions::a_panic_writes_nothing_and_ends_the_turn
    # A table's `update` keeps unknown fields, and a guard lets it keep a deadline.
    tables::calls::an_update_drops_unknown_fields_unless_the_type_denies_or_carries_them
    tables::expiry::a_guard_refuses_to_set_or_keep_a_deadline
    # `edits` replaces `history`, and reaches the keys outside a mirror's prefixes.
    on_mirror::settings::settings_outside_the_prefixes_are_never_the_defaults
    # `try_leader` replaces `leader`, and returns an error instead of a panic.
    on_mirror::locks::a_lock_outside_the_prefixes_is_never_taken_for_free
    # A starting replica gets no deleted value.
    on_mirror::floor::a_deleted_key_with_a_ttl_counts_as_in_use_once_its_write_has_left_the_watch_history
    # Variables that 0.10 ignored apply, and an indexed variable edits its item.
    settings::layers::prefixes::a_prefix_may_be_lowercase_or_include_its_separator
    settings::layers::warnings::a_variable_that_needs_matching_is_a_warning
    settings::layers::warnings::a_variable_that_replaces_a_list_by_one_field_is_a_warning
    settings::layers::warnings::correct_settings_have_no_warning
    settings::layers::warnings::an_ignored_variable_is_named_without_the_key_of_a_secret_map
    settings::layers::warnings::a_guess_fires_no_alert
    # Free-form values, untagged enums and aliases of variants follow the type.
    settings::layers::warnings::a_lost_type_is_a_warning_until_the_program_keeps_types
    settings::layers::warnings::looking_for_a_lost_type_gives_a_free_form_value_no_other_type
    settings::layers::warnings::a_warning_shows_no_name_inside_a_secret
    settings::layers::warnings::no_message_shows_a_key_of_a_secret_map
    settings::live::read_back::sets_untyped_values_and_changing_defaults_can_be_edited
    settings::layers::upgrade::an_alias_keeps_the_fields_of_0_6_and_never_loses_them_silently
    settings::layers::matched_variables::a_variable_that_leads_into_a_hidden_shape_is_named
    # `start` fails on an ambiguous variable, a broken list, a blank required file, and a `null` for a number.
    settings::layers::files::an_empty_or_missing_file_holds_nothing_back
    settings::layers::files::null_removes_only_an_option
    settings::layers::given_variables::a_broken_list_is_split_with_a_warning
    settings::layers::given_variables::a_variable_that_cannot_reach_into_a_map_is_unknown
    settings::layers::matched_variables::one_underscore_separates_levels_and_the_longest_field_wins
    settings::layers::model::the_highest_layer_wins::quick
    settings::layers::warnings::a_blank_file_is_a_warning_if_it_is_required
    settings::layers::warnings::a_variable_that_hides_those_of_its_items_is_a_warning
    settings::layers::warnings::a_variable_that_respells_the_key_of_a_map_is_a_warning
    settings::layers::warnings::a_warning_about_the_key_of_a_map_shows_no_key_of_a_secret_below_it
    # A stored list keeps its meaning when items are added or deleted, and a new `hosts/0` over a longer list is refused.
    settings::bad_keys::a_guard_lets_no_item_of_the_file_into_a_list_of_the_store
    settings::layers::defaults::the_guard_keeps_a_default_item_out_of_a_stored_list
    settings::files::the_store_replaces_lists_and_merges_maps_of_the_file
    settings::layers::warnings::a_sparse_stored_list_is_a_warning_until_it_is_written_as_json
    settings::layers::warnings::the_guard_does_not_let_a_partial_item_become_a_whole_item
    # `update` stores what reads back equal, or is refused.
    settings::layers::enums::an_update_switches_a_variant_in_a_list_from_variables
    settings::list_items::a_checked_update_refuses_a_wrong_value_of_a_skipped_field
    settings::list_items::a_set_refuses_to_pass_a_password_to_an_unrelated_item
    settings::live::read_back::items_of_a_list_keep_the_keys_of_a_newer_version
    settings::sets::a_list_that_sorts_itself_keeps_its_duplicates_and_its_order
    # An error in a file gives only its position, and a message cuts a name that may be secret.
    settings::file_reloading::a_truncated_file_keeps_its_values_but_a_rename_can_empty_it
    settings::files::a_missing_or_invalid_file_is_an_error_at_the_start
    settings::files::an_error_names_the_file_that_has_the_value
    settings::files::each_replacement_of_the_file_is_one_update
    settings::layers::files::an_invalid_file_holds_back_the_other_files_but_not_the_store
    settings::live::restarts::a_single_process_with_a_bad_file_reads_nothing_about_replicas
    settings::layers::warnings::a_typo_below_a_capitalized_enum_key_gets_a_hint
    settings::layers::warnings::only_a_name_that_is_close_to_a_whole_path_gets_a_hint
    settings::layers::warnings::refused_edits_and_typos_are_printed_once_without_their_values
    # The tests above also run on a mirror.
    on_mirror::the_tests_of_stores_settings_and_locks_pass_on_a_mirror
)

# A test that takes longer counts as hung.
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
    "$binary" --list | sed -n 's/: test$//p' | grep -vE '^(bench_comparison|layers|manual)::|::long$' >"$logs/all"
    printf '%s\n' "${accepted_failures[@]}" >"$logs/accepted"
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

# Changes the tests in the directory `$1` as far as the compiler and the server demand, by the upgrade steps in CHANGELOG.md.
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

    # A server on loopback refuses foreign host names.
    sed -i 's/Host: test/Host: localhost/' "$tests/support/http_client.rs"

    # Two models depend on the commands of the log, which are no public API.
    sed -i 's/protocol_version(), 1)/protocol_version(), spinney::internals::tree::VERSION_WITH_BASIC_COMMANDS)/' \
        "$tests/api/locks/model/invariants.rs"
    sed -i 's/ | Command::EnableGrace =>/ | Command::EnableGrace | Command::EnablePruning =>/' "$tests/support/model/mod.rs"

    # The tests reach the library through `upgraded`, which has the removed names.
    find "$tests" -name '*.rs' | while read -r file; do
        sed -i -E 's/(^|[^"_[:alnum:]])spinney::/\1crate::upgraded::/g' "$file"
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

# Prints the output of each failed test, and fails if there is one.
report_released_tests() {
    local logs=$1 name
    while read -r name _; do
        cat "$logs/$name.log"
    done <"$logs/failures"
    [ ! -s "$logs/failures" ] ||
        fail "fix the library, or update accepted_failures in .ci/lib/released_tests.sh:"$'\n'"$(cat "$logs/failures")"
}
