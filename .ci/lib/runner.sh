# shellcheck shell=bash
# Runs steps, also in the background, and reports what has failed or was skipped. Start reading at `main`.

keep_going='' failed=()
# The names of the steps of each process in the background, by its ID.
background=()

main() {
    local is_release='' steps=() argument
    for argument in "$@"; do
        if [ "$argument" = --keep-going ]; then
            keep_going=yes
        elif [ "$argument" = --release ]; then
            is_release=yes
        elif declare -F "step_$argument" >/dev/null; then
            steps+=("$argument")
        elif [ "$argument" = --help ]; then
            printf 'Usage: .ci/run [--keep-going] [--release | STEP…]\n\n%s\n' "$(list_steps)"
            exit
        else
            printf 'There is no step "%s". The steps are:\n\n%s\n' "$argument" "$(list_steps)" >&2
            exit 2
        fi
    done

    create_temporary_directory
    if [ "${#steps[@]}" -gt 0 ]; then
        run "${steps[@]}"
    elif [ -n "$is_release" ]; then
        before_release
    else
        for_each_change
    fi
    finish
}

# Runs each step in a subshell, up to its first failing command.
run() {
    local step status TIMEFORMAT='-- took %0R s, and of CPU time %0U s in programs and %0S s in the kernel'
    for step in "$@"; do
        heading "$step"
        # Not `(…) || …`: in a condition, bash ignores `set -e` in all functions that it calls.
        set +e
        time (
            set -e
            "step_$step"
        )
        status=$?
        set -e
        [ "$status" -eq 0 ] || record_failure "$step"
    done
}

# Starts steps with the niceness `$1`, in a process group of their own, so that their compilers can be stopped.
start_background() {
    set -m
    nice -n "$1" bash .ci/run ${keep_going:+--keep-going} "${@:2}" </dev/null >"$TMPDIR/$2.log" 2>&1 &
    background[$!]=${*:2}
    set +m
}

# Waits for all steps in the background, and prints their output.
finish_background() {
    local process steps log status
    for process in "${!background[@]}"; do
        steps=${background[process]} status=0
        log=$TMPDIR/${steps%% *}.log
        heading "in the background: $steps"
        wait "$process" || status=$?
        unset 'background[process]'
        sed 's/^/    /' "$log"
        [ "$status" -eq 0 ] || record_failure "$(sed -n 's/^failed: //p' "$log" | grep . || echo "$steps")"
    done
}

# Records that `$1` has failed, and ends the run unless it is to keep going.
record_failure() {
    failed+=("$1")
    [ -n "$keep_going" ] || finish
}

finish() {
    heading "done"
    [ ! -f "$TMPDIR/skipped" ] || cat "$TMPDIR/skipped"
    [ "${#failed[@]}" -eq 0 ] || fail "failed: ${failed[*]}"
}

fail() {
    echo "$1" >&2
    exit 1
}

# Reports a check that this machine cannot run, now and at the end.
skip() {
    echo "skipped: $1" | tee -a "$TMPDIR/skipped"
}

# Like `skip`, but fails if the variable CI is true, because nobody reads what a green run has skipped.
require_in_ci() {
    [ "${CI:-}" != true ] || fail "$1"
    skip "$1"
}

# Runs a script, and adds the checks that it has skipped to the list at the end.
collect_skips() {
    "$@" | tee "$TMPDIR/script.log"
    sed -n '/^skipped: /p' "$TMPDIR/script.log" >>"$TMPDIR/skipped"
}

heading() {
    printf '\n== %s (%ds, %s free)\n' "$1" "$SECONDS" "$(df -h --output=avail . | tail -n 1 | tr -d ' ')"
}

# Prints the name and the comment of each step.
list_steps() {
    awk '/^step_[a-z_]*\(\)/ { printf "  %-20s %s\n", substr($1, 6, length($1) - 7), substr(above, 3) } { above = $0 }' \
        .ci/lib/steps.sh .ci/lib/release_steps.sh
}

# Tests create and remove gigabytes of logs. A shared disk then stalls for seconds, and requests of other tests time
# out. So temporary files are in memory if it has 4 GiB for them. Tests of storage and of crashes always use the disk.
create_temporary_directory() {
    local memory_kib
    memory_kib=$(df -k --output=avail /dev/shm 2>/dev/null | tail -n 1 || true)
    if [ "${memory_kib:-0}" -ge $((4 << 20)) ] && ! grep -q ' /dev/shm .*noexec' /proc/mounts; then
        TMPDIR=$(mktemp -d -p /dev/shm)
    else
        TMPDIR=$(mktemp -d)
    fi
    export TMPDIR
    trap clean_up EXIT
}

clean_up() {
    local process
    for process in "${!background[@]}"; do
        kill -- "-$process" 2>/dev/null || true
    done
    rm -rf "$TMPDIR"
}
