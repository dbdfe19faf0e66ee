//! Tests of the parts of the wrappers that need no real processes. The supervisor's state machine and the
//! debounce timer are compared with simple models on random input. The conversion of keys to environment
//! variables is tested with examples.

use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGKILL, SIGTERM};

use super::debounce::Debounce;
use super::supervisor::machine::{
    CommandExit, ControlMessage, DETACH_TIME, Forwarding, ShutdownPhase, SupervisorMachine, SupervisorStep,
    TimeLimits,
};
use super::variables::{self, VariableLayer};
use crate::base::model::random::Random;
use crate::store::Store;

/// The smallest step of simulated time.
const TICK: Duration = Duration::from_millis(100);

const NEVER: Duration = Duration::from_secs(1 << 40);

/// Returns a random duration of fewer than `bound` ticks.
fn ticks_below(random: &mut Random, bound: u64) -> Duration {
    TICK * random.below(bound) as u32
}

/// A simulated process. In a list of processes, the first is the command's main process.
struct Process {
    exits_at: Duration,
    exit_status: CommandExit,
    /// How long the process takes to exit after SIGTERM.
    cleanup: Duration,
}

impl Process {
    /// Makes the process die of `signal` at `exits_at`, unless it exits earlier anyway.
    fn signal(&mut self, exits_at: Duration, signal: i32) {
        if exits_at < self.exits_at {
            self.exits_at = exits_at;
            self.exit_status = CommandExit::Signal(signal);
        }
    }
}

/// Simulates one random run of a supervisor, and checks the timing of each step. The supervisor always sleeps
/// as long as its state machine allows. Returns the command's exit status, and the last signal sent to it.
fn supervise(seed: u64) -> (CommandExit, Option<i32>) {
    let mut random = Random::new(seed);
    let deadline = if random.below(4) > 0 { Some(ticks_below(&mut random, 40)) } else { None };
    let wait_for_all = if random.below(3) == 0 { Some(ticks_below(&mut random, 30)) } else { None };
    let limits = TimeLimits {
        grace: ticks_below(&mut random, 15),
        deadline,
        margin: ticks_below(&mut random, 8),
        wait_for_all,
    };
    let mut processes: Vec<_> = (0..=random.below(3))
        .map(|_| Process {
            exits_at: ticks_below(&mut random, 90),
            exit_status: CommandExit::Code([0, 0, 1, 137][random.below(4) as usize]),
            cleanup: ticks_below(&mut random, 20),
        })
        .collect();

    // Generate the wrapper's control messages. After the last message, the wrapper stays silent, as if it
    // were frozen.
    let mut messages = Vec::new();
    let mut at = Duration::ZERO;
    for _ in 0..random.below(10) {
        at += ticks_below(&mut random, 10) + TICK;
        let message = match random.below(12) {
            0 => ControlMessage::Stop,
            1 | 2 if deadline.is_some() => ControlMessage::Deadline(at),
            3 => ControlMessage::Signal(SIGTERM),
            4.. if deadline.is_some() => ControlMessage::Deadline(at + ticks_below(&mut random, 40)),
            _ => ControlMessage::Signal(SIGHUP),
        };
        messages.insert(0, (at, message));
    }

    let mut machine = SupervisorMachine::new(limits);
    let mut now = Duration::ZERO;
    let mut deadline = deadline;
    let mut has_started = false;
    let mut signal = None;
    let mut stopped_at = NEVER;
    let mut expected = None;
    let mut sigterms = 0;
    let mut has_finished_by_itself = false;
    let mut reports = 0;
    for _ in 0..200 {
        // Report the events that are due to the state machine, and work out independently what it should do.
        if let Some((_, message)) = messages.pop_if(|(at, _)| *at <= now) {
            let forwarding = machine.handle_message(now, message);
            match message {
                ControlMessage::Deadline(new) => deadline = Some(new),
                ControlMessage::Stop => stopped_at = stopped_at.min(now),
                ControlMessage::Signal(SIGTERM) => {
                    sigterms += 1;
                    let wanted = if sigterms == 1 { Forwarding::Stop } else { Forwarding::StopAgain };
                    assert_eq!(forwarding, Some(wanted), "seed {seed}");
                    if expected.is_some() {
                        stopped_at = stopped_at.min(now);
                    }
                }
                ControlMessage::Signal(other) => {
                    assert_eq!(forwarding, Some(Forwarding::ToMainProcess(other)))
                }
            }
        }
        if has_started && processes[0].exits_at <= now {
            machine.record_exit(now, processes[0].exit_status);
            if expected.is_none() {
                expected = Some(processes[0].exit_status);
                has_finished_by_itself = stopped_at == NEVER
                    && sigterms == 0
                    && processes[0].exit_status != CommandExit::Code(137);
                let delay = if has_finished_by_itself { wait_for_all } else { None };
                stopped_at = stopped_at.min(now + delay.unwrap_or(DETACH_TIME));
            }
        }
        if deadline.is_some_and(|deadline| deadline <= now + limits.margin) {
            expected.get_or_insert(CommandExit::Expired);
            stopped_at = stopped_at.min(now);
        }
        let kill_at = deadline.unwrap_or(NEVER).min(stopped_at + limits.grace);
        let is_alive = has_started && processes.iter().any(|process| process.exits_at > now);

        let step = machine.next(now);
        assert_eq!(machine.spares_daemons(), has_finished_by_itself && wait_for_all.is_none(), "seed {seed}");
        let sends_signal = matches!(
            step,
            SupervisorStep::ShutDown { phase: ShutdownPhase::Terminate | ShutdownPhase::Kill, .. }
        );
        if sends_signal && is_alive && machine.record_stopping() {
            reports += 1;
        }

        let until = match step {
            SupervisorStep::Start => {
                assert!(
                    !has_started && expected.is_none(),
                    "seed {seed}: a start without a lock, or a second one"
                );
                has_started = true;
                continue;
            }
            SupervisorStep::Finish(exit_status) => {
                assert!(!is_alive, "seed {seed}: a process is left");
                let has_lost_work = has_finished_by_itself && signal.is_some();
                assert_eq!(reports, u32::from(has_lost_work), "seed {seed}: lost work is reported once");
                if has_lost_work && expected == Some(CommandExit::Code(0)) {
                    expected = Some(CommandExit::Code(125));
                }
                assert_eq!(Some(exit_status), expected, "seed {seed}");
                return (exit_status, signal);
            }
            SupervisorStep::ShutDown { .. } if !is_alive => {
                machine.mark_all_gone();
                continue;
            }
            SupervisorStep::ShutDown { phase: ShutdownPhase::Linger, until } => {
                let stop_at = deadline.map_or(NEVER, |deadline| deadline - limits.margin).min(stopped_at);
                assert!(now < until && until <= stop_at, "seed {seed}: SIGTERM is late");
                Some(until)
            }
            SupervisorStep::ShutDown { phase: ShutdownPhase::Kill, .. } => {
                assert!(kill_at <= now, "seed {seed}: SIGKILL is early");
                for process in &mut processes {
                    process.signal(now, SIGKILL);
                }
                signal = Some(SIGKILL);
                continue;
            }
            SupervisorStep::ShutDown { phase: ShutdownPhase::Terminate, until } => {
                assert!(stopped_at <= now, "seed {seed}: SIGTERM without a reason");
                assert!(now < until && until <= kill_at, "seed {seed}: SIGKILL is late");
                for process in &mut processes {
                    process.signal(now + process.cleanup, SIGTERM);
                }
                signal = Some(SIGTERM);
                Some(until)
            }
            SupervisorStep::Wait(until) => {
                assert!(stopped_at == NEVER, "seed {seed}: the command has to end");
                assert_eq!(
                    until,
                    deadline.map(|deadline| deadline - limits.margin),
                    "seed {seed}: SIGTERM is late"
                );
                until
            }
        };

        // Advance the clock to the next process exit, timeout or control message.
        let ends = processes.iter().map(|process| process.exits_at);
        let ends =
            ends.filter(|at| *at > now || (*at == now && expected.is_none() && *at == processes[0].exits_at));
        now = ends.chain(until).chain(messages.last().map(|(at, _)| *at)).min().unwrap();
    }
    panic!("seed {seed}: the supervisor does not finish");
}

#[test]
fn a_supervisor_signals_neither_early_nor_late_and_finishes_last() {
    let first = std::env::var("SPINNEY_SEED").map_or(0, |seed| seed.parse().unwrap());
    let results: Vec<_> = (first..first + 20_000).map(supervise).collect();
    for exit_status in [CommandExit::Code(0), CommandExit::Expired] {
        for signal in [None, Some(SIGTERM), Some(SIGKILL)] {
            assert!(results.contains(&(exit_status, signal)), "no seed has {exit_status:?} after {signal:?}");
        }
    }
    assert!(results.contains(&(CommandExit::Code(125), Some(SIGTERM))), "no seed has lost work");
}

#[test]
fn each_change_gets_one_reaction_after_a_quiet_period_or_the_maximum_wait() {
    for seed in 0..2_000 {
        let mut random = Random::new(seed);
        let quiet = ticks_below(&mut random, 8);
        let max = ticks_below(&mut random, 20);
        let rarity = random.below(12) + 1;
        let mut debounce = Debounce::new(quiet, max);
        let mut waiting = Vec::new();
        for now in (0..100).map(|ticks| TICK * ticks) {
            if random.below(rarity) == 0 {
                debounce.change(now);
                waiting.push(now);
            }
            let is_due = waiting.iter().any(|at| now - *at >= max)
                || waiting.last().is_some_and(|at| now - *at >= quiet);
            assert_eq!(debounce.take(now), is_due, "seed {seed} at {now:?}");
            if is_due {
                waiting.clear();
            }
            assert_eq!(debounce.deadline().is_some(), !waiting.is_empty(), "seed {seed} at {now:?}");
        }
    }
}

/// Stores `files` below `/a/app`, and returns the resulting environment variables as `NAME=value;…`. Of the
/// dangerous variables, only `PYTHONPATH` is allowed.
fn variables_of(prefix: &str, files: &[(&str, &str)]) -> Result<String, String> {
    let store = Store::in_memory();
    for (name, value) in files {
        store.set(format!("/a/app/{name}"), *value).unwrap();
    }

    let directory = store.get("/a/app").unwrap();
    let files = directory.descendants().filter(|node| !node.is_dir()).cloned().collect();
    let layer = VariableLayer { directory: directory.key(), prefix, files };
    let variables = variables::read(&[layer], &["PYTHONPATH".to_owned()])?;
    Ok(variables.iter().map(|(name, value)| format!("{name}={};", value.display())).collect())
}

#[test]
fn keys_become_the_variables_that_the_library_reads() {
    let files =
        [("db/maxConns", "5"), ("log-level", "$(x)"), ("empty", ""), ("_hidden", "1"), ("pythonpath", "/p")];
    let expected = "APP__DB__MAXCONNS=5;APP__EMPTY=;APP__LOG_LEVEL=$(x);APP__PYTHONPATH=/p;";
    assert_eq!(variables_of("APP", &files).unwrap(), expected);
    assert!(variables_of("", &files).unwrap().starts_with(&expected.replace("APP__", "")));
}

#[test]
fn without_a_prefix_a_name_is_also_passed_as_it_was_written() {
    let files = [("PORT", "1"), ("TF_VAR_region", "2"), ("db/url", "3")];
    assert_eq!(variables_of("", &files).unwrap(), "DB__URL=3;PORT=1;TF_VAR_REGION=2;TF_VAR_region=2;");
}

#[test]
fn one_error_names_all_dangerous_variables_and_no_ordinary_ones() {
    let dangerous = ["CLASSPATH", "GCONV_PATH", "GIT_SSH_COMMAND", "LD_DATA_PATH", "NODE_PATH", "PATH"];
    let ordinary = ["DB_PATH", "db/path", "APP_LOG_PATH", "GIT_SHA", "SSH_PORT"];
    let files: Vec<_> = dangerous.iter().chain(&ordinary).map(|name| (*name, "1")).collect();
    let error = variables_of("", &files).unwrap_err();
    assert_eq!(error.lines().filter_map(|line| line.rsplit(' ').next()).collect::<Vec<_>>(), dangerous);
}

#[test]
fn a_refused_key_is_named_without_its_value() {
    let long = "secret".repeat(22_000);
    for (prefix, files, problem) in [
        (
            "APP",
            &[("a-b", "secret"), ("a_b", "secret")][..],
            "/a/app/a_b gives APP__A_B, but so does /a/app/a-b",
        ),
        ("", &[("a/b", "secret"), ("a__b", "secret")], "/a/app/a__b gives A__B, but so does /a/app/a/b"),
        ("APP", &[("a__b", "secret")], "/a/app/a__b gives APP__A__B, but programs cannot read"),
        ("", &[("größe", "secret")], "/a/app/größe gives GRößE, but programs cannot read"),
        ("APP", &[("a", "secret\0")], "/a/app/a gives APP__A, but its value has a NUL"),
        ("APP", &[("a", &long)], "/a/app/a gives APP__A, but the limit is 128 KiB"),
    ] {
        let error = variables_of(prefix, files).unwrap_err();
        assert!(error.starts_with(problem) && !error.contains("secret"), "{error}");
    }
    let many: Vec<_> = "a b c d e f g h i".split(' ').map(|name| (name, &long[..120_000])).collect();
    assert!(variables_of("APP", &many).unwrap_err().starts_with("/a/app/i gives APP__I, but the limit"));
    for name in ["path", "ld-preload", "Bash_Env", "ifs", "node_options", "https_proxy", "spinney_lock_token"]
    {
        let error = variables_of("", &[(name, "1")]).unwrap_err();
        assert!(error.contains("--allow"), "{error}");
    }
}
