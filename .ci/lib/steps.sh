# shellcheck shell=bash
# The steps for each change. `for_each_change` in .ci/run has their order.

sweep=(--locked --profile sweep --all-features --config "build.rustc-workspace-wrapper='$PWD/.ci/optimise-library'")
built=$CARGO_TARGET_DIR/sweep

# All packages are formatted.
step_format() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    local package
    for package in . benches/peers fuzz tests/clients tests/etcd_suites/etcd_client tests/machine tests/soak; do
        cargo fmt --manifest-path "$package/Cargo.toml" --check
    done
    if command -v gofmt >/dev/null; then
        [ -z "$(gofmt -l tests/etcd_suites)" ] || fail "run gofmt -w tests/etcd_suites"
    fi
}

# The constants fit 32 bits, and lock files name no registry.
step_sources() {
    forbid "a usize of 4 GiB or more is 0 on 32-bit machines, without a warning" \
        -E 'usize = (([4-9]|[0-9]{2,}) << 30|[0-9]{4,} << 20)' src
    forbid "a lock file names no registry: run npm with --omit-lockfile-registry-resolved" \
        -F '"resolved"' tests/ui/package-lock.json
}

# The shell scripts pass shellcheck.
step_scripts() {
    if ! find_or_install shellcheck; then
        skip "shellcheck is not installed"
        return
    fi
    git grep -lzE '^#!(/usr/bin/env |/bin/)(ba)?sh$' -- ':!*.md' ':!*.rs' ':!fuzz' |
        xargs -0 shellcheck --severity=warning --external-sources --check-sourced
}

# Cargo.lock is up to date, and its crates are those that deny.toml allows.
step_deny() {
    cargo fetch --locked --quiet
    find_or_install cargo-deny || cargo install --quiet --locked --root "$CARGO_TARGET_DIR/tools/cargo-deny" cargo-deny
    cargo-deny --locked check --hide-inclusion-graph bans licenses sources
    if timeout 60 cargo-deny fetch db 2>/dev/null; then
        cargo-deny --locked check --disable-fetch advisories
    else
        skip "the database of security advisories cannot be fetched"
    fi
}

# Clippy passes on all targets with all features, and on the library with none.
step_lints() {
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
    cargo clippy --locked --all-targets --all-features -- -D warnings
    cargo clippy --locked --no-default-features -- -D warnings
}

# The documentation builds without warnings, and shows the API that tests/surface/api.txt lists.
step_docs() {
    cargo doc --locked --no-deps --all-features
    compare_public_api "$CARGO_TARGET_DIR/doc"
}

# The quick tests compile.
step_build_tests() {
    cargo test --locked --quiet --all-features --tests --no-run
}

# The quick tests pass, with the command of README.md.
step_tests() {
    readme_has 'cargo test --all-features --tests'
    # Nothing in it takes that long; a test that never ends is to fail.
    timeout 20m cargo test --locked --all-features --tests ${keep_going:+--no-fail-fast}
}

# The tests/api of the previous version pass with this library, after its upgrade steps.
step_released_tests() {
    has_history || return 0
    run_released_tests "${earlier_versions[-1]}"
}

# The long unit tests pass, in the build of the quick tests: that is faster than to optimise the library a second time.
step_long_unit_tests() {
    RUST_TEST_THREADS=8 timeout 30m cargo test --locked --all-features --lib -- --ignored
}

# The long tests, the examples and the CLI compile: optimised, and with all assertions.
step_build_long_tests() {
    cargo build --quiet "${sweep[@]}" --test '*' --examples --bins
}

# The tests in tests/ that no other step runs pass, and so does the code in the documentation.
step_long_tests() {
    step_build_long_tests
    command -v etcdctl >/dev/null || apt_install etcd-server etcd-client ||
        require_in_ci "etcd is not installed, so no test compares with it"
    { [ -x /usr/sbin/nginx ] && command -v curl >/dev/null; } || apt_install nginx curl ||
        skip "nginx is not installed, so examples/nginx is not tested"
    # Each test `NAME::quick` is a part of `NAME::long`.
    local skipped=(::quick "$stored_data_tests" "$refusal_tests" "${rolling_tests[@]}" "${raft_searches[@]}")
    # Faults and deadlines need CPU time, so fewer run at a time than of the quick ones.
    RUST_TEST_THREADS=8 timeout 40m cargo test "${sweep[@]}" --test '*' ${keep_going:+--no-fail-fast} -- \
        --include-ignored "${skipped[@]/#/--skip=}"
    timeout 20m cargo test "${sweep[@]}" --doc
}

# The CLI and the test programs of the previous version compile.
step_build_previous() {
    build_version "${earlier_versions[-1]}"
}

# Clusters and services of the previous version are upgraded while clients write.
step_upgrades() {
    has_history || return 0
    test_with_version "${earlier_versions[-1]}" "${rolling_tests[@]}"
}

# The examples run.
step_examples() {
    step_build_long_tests
    local example
    for example in cluster quickstart watch register lock election farm crash grow http_server settings testing; do
        echo "-- $example"
        timeout 120 "$built/examples/$example"
    done
    echo "-- member, in three terminals"
    timeout 120 .ci/member "$built/examples/member"
    echo "-- daemon, for a few seconds"
    (cd "$(mktemp -d)" && timeout 3 "$built/examples/daemon" --port 0 2>&1 || true) | grep "pool: 2 workers"
    echo "-- service, for a few seconds"
    SPINNEY_STORE=memory: timeout --preserve-status --kill-after 30 3 "$built/examples/service" 2>&1 | grep "runs the job"
    echo "-- tenants, with curl"
    timeout 120 .ci/tenants "$built/examples/tenants"
}

# The CLI serves, and its commands work.
step_program() {
    step_build_long_tests
    try_program "$built/spinney"
}

# The scripts of the web page, and its tests, pass `tsc --checkJs` and ESLint.
step_page_lints() {
    install_page_tools || return 0
    npm --prefix tests/ui run types
    npm --prefix tests/ui run lint
}

# The demo that README.md names compiles with the default features.
step_build_demo() {
    readme_has 'cargo run --manifest-path examples/demo/Cargo.toml'
    share_versions examples/demo
    # Without assertions, as in a release, because no other step compiles the library that way.
    cargo build --quiet --manifest-path examples/demo/Cargo.toml --config profile.dev.package.spinney.debug-assertions=false
}

# The demo ends by itself, within 20 s.
step_demo() {
    step_build_demo
    timeout 20 "$CARGO_TARGET_DIR/debug/demo"
}

# Clippy passes on the other packages: the benches beside other databases, the fuzz targets, and the tests of a release.
step_packages() {
    share_versions benches/peers
    cargo clippy --quiet --manifest-path benches/peers/Cargo.toml -- -D warnings
    share_versions fuzz
    # Lints link nothing, so libFuzzer need not be compiled. tests/fuzz_corpora.rs replays the corpora.
    CUSTOM_LIBFUZZER_PATH=/none/libfuzzer.a cargo clippy --quiet --manifest-path fuzz/Cargo.toml -- -D warnings
    local package
    for package in tests/machine tests/soak; do
        share_versions "$package"
        cargo clippy --quiet --manifest-path "$package/Cargo.toml" --all-targets -- -D warnings
    done
}

# Starts the CLI `$1` as a server, runs two commands, and stops it.
try_program() {
    # The log exists before the server starts, because the loop below may run first.
    local log url
    log=$(mktemp)
    "$1" serve --data-dir "$(mktemp -d)/data" --listen-client-urls http://127.0.0.1:0 2>"$log" &
    server=$!
    trap 'kill "$server" 2>/dev/null || true' EXIT
    for _ in {1..300}; do
        url=$(sed -n 's/.*serves clients on //p' "$log")
        [ -z "$url" ] || break
        sleep 0.1
    done
    [ -n "$url" ] || fail "the server has not started: $(cat "$log")"
    "$1" --endpoints "$url" set /message Hello
    "$1" --endpoints "$url" tree
    kill -TERM "$server"
    trap - EXIT
    wait "$server"
    cat "$log"
}

# Makes the package in `$1` prefer the versions of Cargo.lock. Cargo adds the crates that only that package needs.
share_versions() {
    cp Cargo.lock "$1"
}

readme_has() {
    grep -qF -- "$1" README.md || fail "README.md does not have the command \`$1\`"
}

# Fails with the message `$1` unless grep, with the other arguments, reads all files and finds nothing.
forbid() {
    local status=0
    grep -rn "${@:2}" || status=$?
    [ "$status" -ne 0 ] || fail "$1"
    [ "$status" -eq 1 ]
}
