//! Events for `tracing`, under targets that programs can rely on.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use crate::support::is_alone;
use spinney::Store;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// Subscriber that collects the events of stores.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<Vec<String>>>);

impl Subscriber for Events {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        ["spinney::health", "spinney::settings"].contains(&metadata.target())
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
    is_alone().then(|| {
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
    let events = events.0.lock().unwrap();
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
    let scratch = crate::support::directory();
    let path = scratch.path().join("app.json");
    std::fs::write(&path, r#"{"wrokers": 4}"#).unwrap();
    let store = Store::in_memory();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let app = store.settings::<App>("/app").file(path, parse).start().wait().unwrap();
    store.set("/app/workers", 2).unwrap();
    crate::support::wait_until("the edit is active", || app.load().workers == Some(2));

    let events = events.0.lock().unwrap();
    let fields = r#"key="/app/wrokers" source="file" nearest="/app/workers""#;
    assert!(events.len() == 1 && events[0].ends_with(fields), "{events:?}");
}
