//! Events for `tracing`, under targets that applications can rely on.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use crate::support::jobs::{JobThread, LONG_TTL, YEARLY};
use crate::support::{directory, in_own_process, wait_until};
use spinney::Store;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// Subscriber that collects the events of stores.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<String>>>);

impl Events {
    /// Returns the events that contain `text`.
    fn with(&self, text: &str) -> Vec<String> {
        self.0.lock().unwrap().iter().filter(|event| event.contains(text)).cloned().collect()
    }
}

impl Subscriber for Events {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        ["spinney::cluster", "spinney::health", "spinney::settings", "spinney::store"]
            .contains(&metadata.target())
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = format!("{}", event.metadata().level());
        event.record(&mut Fields(&mut text));
        self.0.lock().unwrap().push(text);
    }
}

struct Fields<'a>(&'a mut String);

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.push_str(&format!(" {field}={value:?}"));
    }
}

/// Subscribes to all events, in a process that runs only the calling test. Returns `None` in the parent process.
///
/// `tracing` caches for the whole process whether an event has a subscriber, so other tests could disable an event.
fn subscribe_alone() -> Option<Events> {
    in_own_process().then(|| {
        let events = Events::default();
        tracing::subscriber::set_global_default(events.clone()).unwrap();
        events
    })
}

#[test]
fn the_start_and_end_of_a_problem_are_reported() {
    let Some(events) = subscribe_alone() else { return };
    let store = Store::builder().tree_bytes(1).open().unwrap();
    store.set("/a", "1").unwrap();
    store.set("/b", "2").unwrap_err();
    store.delete("/a").unwrap();
    // Closing waits for all threads that might report.
    drop(store);
    let events = events.0.lock().unwrap();
    assert_eq!(events.len(), 2, "{events:?}");
    assert!(events[0].starts_with("WARN") && events[0].contains("the tree is full"), "{events:?}");
    assert!(events[1].starts_with("INFO") && events[1].contains("the tree is full"), "{events:?}");
}

#[test]
fn keys_that_settings_do_not_use_are_reported() {
    #[derive(serde::Deserialize)]
    struct App {}
    let Some(events) = subscribe_alone() else { return };
    let store = Store::in_memory();
    store.set("/app/typo", "1").unwrap();
    let App {} = &*store.settings::<App>("/app").start().wait().unwrap().load();
    let events = events.with("WARN");
    assert!(events.len() == 1 && events[0].contains("key=\"/app/typo\""), "{events:?}");
}

#[cfg(feature = "settings-file")]
#[test]
fn a_typo_in_the_file_is_reported_once_with_its_source_and_a_hint() {
    #[derive(serde::Deserialize)]
    struct App {
        workers: Option<u32>,
    }
    let Some(events) = subscribe_alone() else { return };
    let scratch = directory();
    let path = scratch.path().join("app.json");
    std::fs::write(&path, r#"{"wrokers": 4}"#).unwrap();
    let store = Store::in_memory();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let app = store.settings::<App>("/app").file(&path, parse).start().wait().unwrap();
    store.set("/app/workers", 2).unwrap();
    wait_until("the edit is active", || app.load().workers == Some(2));

    let events = events.with("WARN");
    let fields = format!(r#"file={path:?} key="/app/wrokers" source="file" nearest="/app/workers""#);
    assert!(events.len() == 1 && events[0].ends_with(&fields), "{events:?}");
}

#[test]
fn a_new_store_is_reported_with_its_directory() {
    let Some(events) = subscribe_alone() else { return };
    let scratch = directory();
    let builders = [
        Store::builder,
        #[cfg(feature = "cluster")]
        || Store::builder().member("n1").listen("127.0.0.1:0"),
    ];
    for (number, builder) in builders.into_iter().enumerate() {
        let path = scratch.path().join(format!("data-{number}"));
        for _ in 0..2 {
            builder().dir(&path).open().unwrap().set("/a", "1").unwrap();
        }

        let created = events.with("a new store was created");
        assert_eq!(created.len(), number + 1, "{created:?}");
        assert!(created[number].starts_with("INFO") && created[number].contains(path.to_str().unwrap()));
    }
}

#[test]
fn each_edit_of_settings_is_reported_without_values() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct App {
        workers: u32,
    }
    let Some(events) = subscribe_alone() else { return };
    let store = Store::in_memory();
    let start = || store.settings::<App>("/app").defaults(App { workers: 1234 }).start().wait().unwrap();
    drop(start());
    let app = start();
    assert_eq!(events.with("settings were applied").len(), 2);

    store.set("/app/workers", "many").unwrap();
    wait_until("the edit is refused", || app.problem().is_some());
    assert_eq!((events.with("WARN").len(), events.with("settings were applied").len()), (1, 2));

    let index = store.set("/app/workers", 5678).unwrap().index();
    wait_until("the edit is applied", || app.problem().is_none());
    let applied = events.with("settings were applied");
    let reported: u64 = applied[2]
        .strip_prefix(r#"INFO message=settings were applied directory="/app" index="#)
        .unwrap()
        .parse()
        .unwrap();
    assert!(reported >= index.get());
    assert!(events.with("1234").is_empty() && events.with("5678").is_empty());
}

#[test]
fn a_job_that_keeps_failing_is_reported_once() {
    let Some(events) = subscribe_alone() else { return };
    let store = Store::in_memory();
    let mut runs = 0;
    let job = JobThread::start(&store, YEARLY, LONG_TTL, move |_| {
        runs += 1;
        if runs <= 2 { Err(format!("attempt {runs}").into()) } else { Ok(()) }
    });
    wait_until("the job works", || !events.with("a problem is over").is_empty());
    assert_eq!(
        events.with("job /job"),
        [
            r#"WARN message=a problem has begun problem="job /job has failed: attempt 1""#,
            r#"INFO message=a problem is over problem="job /job has failed: attempt 2""#
        ]
    );
    store.close();
    job.join().unwrap();
}

#[cfg(all(feature = "testing", feature = "connect", feature = "http"))]
mod cluster {
    use std::time::Duration;

    use spinney::Builder;
    use spinney::testing::Cluster;

    use super::*;
    use crate::support::{becomes_true, make_leader, now, with_small_sizes};

    #[test]
    fn a_rolling_restart_gives_no_false_warning() {
        let Some(events) = subscribe_alone() else { return };
        let cluster = Cluster::start(3).unwrap();
        let mirror = cluster.mirror().unwrap();
        for member in 0..3 {
            cluster.stop(member);
            let other = cluster.store((member + 1) % 3);
            let is_missed = |problem: &String| problem.contains("is unreachable");
            wait_until("the member is missed", || other.status().problems.iter().any(is_missed));
            cluster.restart(member, false).unwrap();
            wait_until("the mirror works", || mirror.store().set("/a", "1").is_ok());
        }

        // These warnings can be justified on an overloaded machine, where an election may take many seconds.
        let from_overload = ["disk", "no leader is known", "may be old", "writes make no progress"];
        let mut warnings = events.with("WARN");
        warnings.retain(|warning| !from_overload.iter().any(|text| warning.contains(text)));
        assert_eq!(warnings, [""; 0]);
    }

    /// Waits for a debug event of `member` that contains `text`.
    fn wait_for_event(events: &Events, cluster: &Cluster, member: usize, text: &str) {
        let field = format!("member={:?} term=", cluster.store(member).name());
        let is_found = becomes_true(|| {
            events.with(text).iter().any(|event| event.starts_with("DEBUG") && event.contains(&field))
        });
        assert!(is_found, "no {text:?} with {field}: {:#?}", events.with("DEBUG"));
    }

    #[test]
    #[ignore = "long"]
    fn the_events_explain_an_election_and_a_truncation() {
        let Some(events) = subscribe_alone() else { return };
        let steady = |builder: Builder| {
            builder
                .election_timeout(Duration::from_secs(2), Duration::from_secs(3))
                .request_timeout(Duration::from_secs(60))
        };
        let cluster = Cluster::start_with(3, steady).unwrap();
        make_leader(&cluster.store(0));
        cluster.store(0).set("/a", "1").unwrap();
        for member in 1..3 {
            cluster.store(member).get_latest("/a").unwrap();
        }
        events.0.lock().unwrap().clear();

        let isolated_at = now();
        cluster.isolate(&[0]);
        let _lost = cluster.store(0).put("/hidden-key").value("hidden-value").submit();
        wait_for_event(&events, &cluster, 0, "stepped down: no quorum responded");
        wait_for_event(&events, &cluster, 0, "truncated the uncommitted entries");

        wait_until("another member leads", || cluster.leader().is_some_and(|leader| leader != 0));
        let leader = cluster.leader().unwrap();
        let voter = 3 - leader;

        // The election timeout counts ticks, which a busy machine delays. The followers may then first close their
        // connections to the leader, 5 s after its last message.
        let was_silent = !events.with("was silent for an election timeout").is_empty();
        let has_timed_out =
            isolated_at.elapsed() > Duration::from_secs(4) && !events.with("has disconnected").is_empty();
        assert!(was_silent || has_timed_out, "{:#?}", events.with("DEBUG"));
        for text in ["granted its pre-vote", "requesting votes;", "granted its vote", "became the leader"] {
            wait_for_event(&events, &cluster, leader, text);
        }
        for text in ["granted a pre-vote to", "granted a vote to", "following the leader"] {
            wait_for_event(&events, &cluster, voter, text);
        }

        make_leader(&cluster.store(voter));
        wait_for_event(&events, &cluster, leader, "transferring the leadership to");
        wait_for_event(&events, &cluster, leader, "is in term");
        assert_eq!(events.with("hidden"), [""; 0]);
    }

    #[test]
    #[ignore = "long"]
    fn snapshots_memberships_connections_and_slow_fsyncs_have_events_but_writes_have_none() {
        let Some(events) = subscribe_alone() else { return };
        let cluster = Cluster::start_with(1, with_small_sizes).unwrap();
        for _ in 0..200 {
            cluster.store(0).set("/a", [0; 2000]).unwrap();
        }
        wait_for_event(&events, &cluster, 0, "wrote a snapshot");
        assert!(events.with("DEBUG").len() - events.with(" ms ").len() < 30);

        let learner = cluster.add_learner().unwrap();
        let name = cluster.store(learner).name().to_owned();
        wait_for_event(&events, &cluster, 0, &format!("learners [{name}]"));
        wait_for_event(&events, &cluster, 0, &format!("connected to {name}"));
        wait_for_event(&events, &cluster, 0, "sending a snapshot");
        wait_for_event(&events, &cluster, learner, "installed a snapshot");
        cluster.kill(learner);
        wait_for_event(&events, &cluster, 0, &format!("disconnected from {name}"));

        cluster.slow_disk(0, Duration::from_millis(150));
        cluster.store(0).set("/a", "slow").unwrap();
        wait_for_event(&events, &cluster, 0, "an fsync of the log took");
    }

    #[test]
    fn a_member_reports_a_full_tree() {
        let Some(events) = subscribe_alone() else { return };
        let scratch = directory();
        let builder =
            Store::builder().dir(scratch.path()).member("n1").listen("127.0.0.1:0").tree_bytes(10_000);
        let store = builder.open().unwrap();
        wait_until("the tree is full", || store.put("/jobs").value([0; 1000]).in_order().send().is_err());
        wait_until("that is reported", || events.with("the tree is full").len() == 1);
    }

    #[test]
    #[ignore = "long"]
    fn a_lasting_outage_is_reported_by_members_and_mirrors() {
        let Some(events) = subscribe_alone() else { return };
        let cluster = Cluster::start(3).unwrap();
        let _mirror = cluster.mirror().unwrap();
        cluster.kill(1);
        cluster.kill(2);
        let are_both = |phase: &str| {
            let events = events.with(phase);
            ["no leader is known", "this mirror may be old"]
                .map(|text| events.iter().any(|event| event.contains(text)))
                == [true; 2]
        };
        wait_until("both warn", || are_both("a problem has begun"));

        cluster.restart(1, false).unwrap();
        wait_until("both have recovered", || are_both("a problem is over"));
    }
}
