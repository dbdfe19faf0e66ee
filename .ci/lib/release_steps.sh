# shellcheck shell=bash
# The steps that are too slow for each change. `before_release` in .ci/run has the order of those that a release needs.

# The largest tests of `tests/raft`. They visit the same states in each run, so only a change of Raft can break them.
raft_searches=(
    exhaustive::a_crash_and_a_duplicated_message_during_a_write
    exhaustive::a_member_is_removed_and_one_loses_unsynced_appends
    exhaustive::a_disk_is_lost_with_a_vote
    exhaustive::a_disk_is_lost_with_what_was_written
)

# All targets compile without features, and the library with each feature alone, without warnings.
step_features() {
    # In the directory of the tests, this step would hold the lock that they wait for.
    local check=(cargo check --quiet --locked --no-default-features --target-dir "$CARGO_TARGET_DIR/features") features feature
    export CARGO_BUILD_WARNINGS=deny
    "${check[@]}" --all-targets
    features=$(sed -n '/^\[features\]/,/^\[dependencies\]/s/^\([a-z0-9-]*\) = .*/\1/p' Cargo.toml | grep -vx default)
    for feature in $features; do
        echo "-- $feature"
        "${check[@]}" --features "$feature"
    done
}

# The crate compiles with the oldest dependencies that Cargo.toml allows.
step_oldest() {
    .ci/oldest
}

# All features compile for macOS, and the library for Windows and for 32 bits.
step_systems() {
    collect_skips .ci/systems mac windows linux_32
}

# Every seeded test passes with seeds that no earlier run has used, in rounds, for SPINNEY_MINUTES: 3 by default.
step_fresh_seeds() {
    step_build_tests
    step_build_long_tests

    # A round is small, so that the step ends on time, and a slow machine leaves no test out.
    local seed=${SPINNEY_SEED:-$(date +%s)00000} deadline=$((SECONDS + ${SPINNEY_MINUTES:-3} * 60))
    while true; do
        echo "-- to repeat this round: SPINNEY_SEED=$seed SPINNEY_MINUTES=0 .ci/run fresh_seeds"
        SPINNEY_SEED=$seed run_round
        [ "$SECONDS" -lt "$deadline" ] || return 0
        seed=$((seed + 10000))
    done
}

# Runs the quick form of each seeded test, one seed of those that have only a long form, and more in the simulator.
run_round() {
    local unit_modules modules test=(timeout 20m cargo test --quiet --no-fail-fast)
    mapfile -t unit_modules < <(seeded_modules src)
    mapfile -t modules < <(seeded_modules 'tests/[a-z_]*')
    export RUST_TEST_THREADS=8
    "${test[@]}" --locked --all-features --lib -- "${unit_modules[@]}"
    "${test[@]}" "${sweep[@]}" --test '*' -- "${modules[@]}"
    SPINNEY_SEEDS=1 "${test[@]}" "${sweep[@]}" --test '*' -- --ignored --skip=::long "${modules[@]}"
    SPINNEY_SEEDS=15 "${test[@]}" "${sweep[@]}" --test simulation -- --ignored --skip=::long seeds::
}

# Prints the modules that take seeds. `$1` is a pattern for the directories of their crates.
seeded_modules() {
    git grep -lE '\bseeds\(|SPINNEY_SEED' -- '*.rs' | sed -n "s|/mod\.rs$|.rs|; s|^$1/\(.*\)\.rs$|\1/|p" | sed 's|/|::|g'
}

# The simulator finds each of the known bugs when it is put back. Run this after you have changed the simulator.
step_known_bugs() {
    tests/known_bugs/run --check
    KNOWN_BUGS_DIR=$CARGO_TARGET_DIR/known_bugs timeout 90m tests/known_bugs/run
}

# The quick tests pass under the limits of a Mac: not as root, with 256 open files and one loopback address.
step_laptop() {
    command -v ip >/dev/null || apt_install iproute2
    step_build_tests
    # The tests may run as another user.
    chmod 1777 "$TMPDIR" "$CARGO_TARGET_DIR/tmp"
    timeout 20m cargo test --locked --all-features --tests ${keep_going:+--no-fail-fast} \
        --config "target.'cfg(unix)'.runner='$PWD/.ci/laptop'"
}

# The tests of the API, of storage and of crashes pass for Linux on ARM, with the default features, under qemu.
step_qemu() {
    # The models are slow to emulate, and make the same decisions on each processor.
    timeout 60m .ci/emulate linux_arm --test api --test storage --test crash ${keep_going:+--no-fail-fast} -- \
        --skip=model:: --skip=invariants:: --skip=law:: </dev/null
}

# The same tests and the unit tests pass for Windows, under Wine.
step_wine() {
    timeout 60m .ci/emulate windows --lib --test api --test storage --test crash ${keep_going:+--no-fail-fast} </dev/null
}

# The tests of HTTP and of settings pass with the newest dependencies, which users get without `--locked`.
step_newest() {
    # A package of links, so that the repository keeps its Cargo.lock.
    local package=$CARGO_TARGET_DIR/newest entry
    rm -rf "$package"
    mkdir -p "$package"
    for entry in .cargo Cargo.toml README.md benches docs examples src tests; do
        ln -s "$PWD/$entry" "$package"
    done
    cp Cargo.lock "$package"
    (cd "$package" && cargo update)
    if cmp -s Cargo.lock "$package/Cargo.lock"; then
        echo "Cargo.lock has the newest versions, which the other steps test"
        return
    fi
    cd "$package"
    cargo test --locked --quiet --all-features --lib --test api --test http --no-run
    # These tests reach most dependencies. Cargo builds the CLI with them.
    timeout 20m cargo test --locked --quiet --all-features --test http
    # Settings recognise some of serde's errors by their wording.
    timeout 20m cargo test --locked --quiet --all-features --lib --test api -- settings:: typed::
    try_program "$CARGO_TARGET_DIR/debug/spinney"
}

# Client libraries of etcd's v2 API work with the server.
step_clients() {
    share_versions tests/clients
    cargo test --quiet --manifest-path tests/clients/Cargo.toml --no-run
    timeout 20m cargo test --manifest-path tests/clients/Cargo.toml ${keep_going:+--no-fail-fast}
}

# The web page works in Chromium.
step_page() {
    install_page_tools || return 0
    if ! command -v "${CHROMIUM:-chromium-headless-shell}" >/dev/null && ! apt_install chromium-headless-shell &&
        ! command -v chromium >/dev/null && ! apt_install chromium; then
        require_in_ci "chromium is not installed, so the web page is not tested"
        return
    fi
    step_build_long_tests
    SPINNEY_PROGRAM=$built/spinney timeout 20m npm --prefix tests/ui test
}

# Members of the release before the previous one are refused with advice, and following that advice loses nothing.
step_refusal() {
    has_history || return 0
    test_with_version "${earlier_versions[-2]}" "$refusal_tests"
}

# Each fixture of each release opens whole, takes further writes, and opens again.
step_stored_data() {
    RUST_TEST_THREADS=8 timeout 20m cargo test "${sweep[@]}" --test cli -- --include-ignored "$stored_data_tests" --skip=::quick
}

# The largest exhaustive searches of Raft find no fault.
step_raft_searches() {
    timeout 20m cargo test "${sweep[@]}" --test raft -- --ignored "${raft_searches[@]}" | tee "$TMPDIR/searches.log"
    grep -q "ok\. ${#raft_searches[@]} passed" "$TMPDIR/searches.log" ||
        fail "raft_searches in .ci/lib/release_steps.sh names other tests than tests/raft has"
}

# The programs that the step `machine` needs are installed.
step_machine_tools() {
    { command -v debootstrap && command -v qemu-system-x86_64; } >/dev/null || apt_install debootstrap e2fsprogs qemu-system-x86
}

# The example units run under systemd, fit their memory limit, and keep their writes through power cuts, in qemu.
step_machine() {
    if [ "$(id -u)" -ne 0 ] || [ "$(uname -m)" != x86_64 ]; then
        require_in_ci "the emulated machine needs root on x86-64"
        return
    fi
    step_machine_tools
    step_build_long_tests
    SPINNEY_BUILT=$built timeout 45m tests/machine/run </dev/null
}

# Three members of a service run for 6 minutes through restarts and kills, and their use of resources stays flat.
step_soak() {
    step_build_long_tests
    share_versions tests/soak
    cargo test --quiet --manifest-path tests/soak/Cargo.toml
    SPINNEY_BUILT=$built timeout 20m tests/soak/run 6
}

# The CLI installs from the package and from a git URL, outside the checkout, and works.
step_install() {
    local repository=$PWD outside
    outside=$(mktemp -d)
    rm -rf "$CARGO_TARGET_DIR/package"
    cargo package --quiet --locked --no-verify
    cd "$outside"
    tar -xzf "$CARGO_TARGET_DIR"/package/spinney-*.crate
    # The profile of the tests reuses their dependencies.
    local install=(cargo install --quiet --locked --profile test --features cli)
    "${install[@]}" --root from_package --path spinney-*
    try_program from_package/bin/spinney
    "${install[@]}" --root from_git --git "file://$repository" spinney
    try_program from_git/bin/spinney
}
