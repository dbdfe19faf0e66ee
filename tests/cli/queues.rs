//! `queue`, and how `locks` and the listener for metrics treat queues.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;
use spinney::queue::{Claim, Queue};
use spinney::settings::Secret;

use crate::own::{good, on};
use crate::servers::Server;
use crate::support::addresses::{free_address, unique_host, url};
use crate::support::http_client::Client;

/// Longer than any stall of the machine.
const LONG: Duration = Duration::from_secs(3_600);

/// An id that would clear the screen and forge a line.
const ODD_ID: &str = "a/b &c=+%\u{1b}[2J\nd";

#[derive(PartialEq, Serialize, Deserialize)]
struct Mail {
    to: String,
    token: Secret<String>,
}

fn mail() -> Mail {
    Mail { to: "ann\r".to_owned(), token: Secret::new("hunter2".to_owned()) }
}

fn connect(server: &Server) -> Store {
    Store::connector([&server.url]).request_timeout(Duration::from_secs(60)).connect().unwrap()
}

/// Fills `/app/mail` with a failed, a running, a delayed and a ready task.
fn fill(store: &Store) -> (Queue<Mail>, Claim<Mail>) {
    let queue = store.queue("/app/mail").unwrap().with_claim_ttl(LONG);
    queue.task(&mail()).id(ODD_ID).group("g\u{202e}").push().wait().unwrap();
    let claim = queue.claim().wait().unwrap();
    store.transact(|txn| txn.fail(&claim, "no\nway")).wait().unwrap();

    queue.task(&mail()).id("running").push().wait().unwrap();
    let claim = queue.claim().wait().unwrap();
    queue.task(&mail()).id("delayed").after(LONG).push().wait().unwrap();
    queue.task(&mail()).id("ready").push().wait().unwrap();
    (queue, claim)
}

fn listed(server: &Server, words: &[&str]) -> Value {
    serde_json::from_str(&good(server, &[&["-o", "json", "queue", "list"], words].concat())).unwrap()
}

#[test]
fn the_list_has_the_counts_and_one_masked_line_for_each_task() {
    let server = Server::spinney(&[]);
    assert_eq!(good(&server, &["queue", "list"]), "");
    let store = connect(&server);
    let _filled = fill(&store);

    let text = good(&server, &["queue", "list", "/app/mail"]);
    let lines = Vec::from_iter(text.lines());
    let counts = "/app/mail: 1 ready, 1 delayed, 1 running, 1 failed; the oldest has been ready for ";
    let worker = format!(":{}  ", std::process::id());
    let expected = [
        (counts, " s"),
        (
            r#""a/b &c=+%\x1b[2J\nd"  failed  attempts 1  age "#,
            r#" s  group "g\u202e"  reason "no\nway"  to="ann\r" token="#,
        ),
        ("running  running  attempts 1  age ", &worker),
        ("delayed  delayed  attempts 0  age ", " s  due 20"),
        ("ready  ready  attempts 0  age ", " s  to="),
    ];
    assert_eq!(lines.len(), expected.len(), "{text}");
    for (line, (start, part)) in lines.into_iter().zip(expected) {
        assert!(line.starts_with(start) && line.contains(part), "{line}");
    }

    let all = listed(&server, &["/app/mail"]);
    assert_eq!((&all["queues"][0]["failed"], &all["tasks"][0]["id"]), (&json!(1), &json!(ODD_ID)));
    assert!(!text.contains("hunter2") && !all.to_string().contains("hunter2"), "{text}{all}");
    assert!(good(&server, &["--reveal", "queue", "list", "/app/mail"]).contains(r#"token="hunter2""#));
    assert_eq!(listed(&server, &["/app/mail", "--state", "failed"])["tasks"], json!([all["tasks"][0]]));

    for words in [&["queue", "list"][..], &["queue", "list", "app"]] {
        let text = good(&server, words);
        assert!(text.starts_with(counts) && text.lines().count() == 1, "{text}");
    }
}

#[test]
fn the_list_is_complete_beyond_one_page() {
    let server = Server::spinney(&[]);
    let store = connect(&server);
    let queue = store.queue::<u32>("/numbers").unwrap();
    // On a busy machine, one large write can delay the heartbeats of an unoptimised server until the mirror leaves it.
    for numbers in Vec::from_iter(0..1_001).chunks(50) {
        store.transact(|txn| numbers.iter().try_for_each(|number| txn.push(&queue, number))).wait().unwrap();
    }

    let all = listed(&server, &["/numbers"]);
    let values =
        all["tasks"].as_array().unwrap().iter().map(|task| task["fields"][0]["value"].as_str().unwrap());
    assert!(values.eq((0..1_001).map(|number| number.to_string())));
}

#[test]
fn cancel_and_retry_change_tasks_or_say_why_not() {
    let server = Server::spinney(&[]);
    let store = connect(&server);
    let (_queue, claim) = fill(&store);

    for (words, code, message) in [
        (&["cancel", "/app/mail", "x\u{7}"][..], 4, r#"/app/mail has no task "x\x07""#),
        (&["retry", "/app/mail", "x"], 4, "/app/mail has no task x"),
        (&["retry", "/app/mail", "running"], 4, "the task running is ready or running"),
        (&["cancel", "/app", "ready"], 4, "/app is not a queue"),
        (&["list", "/app/nail"], 4, "/app/nail is not a queue"),
        (&["list", "/app", "--state", "failed"], 4, "/app is not a queue"),
        (&["retry", "/app/mail"], 1, "give the directory of the queue, and either the id"),
        (
            &["retry", "/app/mail", "delayed", "--failed"],
            1,
            "give the directory of the queue, and either the id",
        ),
    ] {
        let outcome = on(&server, &[&["queue"], words].concat());
        assert!(
            outcome.0 == code && outcome.1.is_empty() && outcome.2.starts_with(message),
            "{words:?}: {outcome:?}"
        );
    }

    assert_eq!(good(&server, &["queue", "retry", "/app/mail", "--failed"]), "1 failed task is ready\n");
    assert_eq!(good(&server, &["queue", "retry", "/app/mail", "delayed"]), "delayed is ready\n");
    assert_eq!(good(&server, &["-o", "json", "queue", "cancel", "/app/mail", ODD_ID]), "{\"changed\":1}\n");
    assert_eq!(
        good(&server, &["-m", "it hangs", "queue", "cancel", "/app/mail", "running"]),
        "cancelled running\n"
    );
    assert!(claim.lost().wait_timeout(Duration::from_secs(60)).unwrap().is_some());
    assert!(
        good(&server, &["queue", "list"]).starts_with("/app/mail: 2 ready, 0 delayed, 0 running, 0 failed")
    );
    assert!(good(&server, &["history", "/app/mail"]).contains("it hangs"));
}

#[test]
fn locks_leaves_out_the_workers_of_a_queue() {
    let server = Server::spinney(&[]);
    let store = connect(&server);
    let _filled = fill(&store);
    let _lock = store.lock("/app/workers").ttl(LONG).acquire().wait().unwrap();

    let worker = store.list("/app/mail/workers").unwrap().remove(0);
    for dir in ["/app/mail", "/app/mail/workers", "app/mail/workers/", worker.key().as_str()] {
        assert_eq!(good(&server, &["locks", dir]), "", "{dir}");
    }
    let shows_the_lock = |words: &[&str]| {
        let text = good(&server, words);
        assert!(text.starts_with("/app/workers  holds") && text.lines().count() == 1, "{words:?}: {text}");
    };
    shows_the_lock(&["locks"]);
    shows_the_lock(&["locks", "/app/workers"]);

    server.enable_authentication("amy", "/app/workers/*");
    shows_the_lock(&["-u", "amy:amy", "locks", "/app/workers"]);
}

#[test]
fn the_listener_for_metrics_names_no_queue() {
    let metrics = free_address(&unique_host());
    let server = Server::spinney(&["--listen-metrics-urls", &url(metrics)]);
    let store = connect(&server);
    let _filled = fill(&store);

    let scrape = |address| Client::new(address).unwrap().call("GET", "/metrics", None).unwrap().text();
    assert!(
        scrape(server.address()).contains("spinney_queue_tasks{queue=\"/app/mail\",state=\"failed\"} 1\n")
    );
    let text = scrape(metrics);
    assert!(
        text.contains("spinney_queue_tasks{queue=\"other\",state=\"failed\"} 1\n") && !text.contains("/app"),
        "{text}"
    );
}
