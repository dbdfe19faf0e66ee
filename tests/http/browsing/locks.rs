//! `/spinney/v1/locks`.

use std::time::Duration;

use serde_json::json;

use super::{Site, keys};
use crate::harness::call_as;
use crate::support::wait_until;

/// Longer than any stall of the machine.
const TTL: Duration = Duration::from_secs(600);

#[test]
fn deleting_the_key_of_the_holder_passes_the_lock_on() {
    let site = Site::with(&["/jobs/last"]);
    let acquire = |name| site.store.lock("/jobs/nightly").value(name).ttl(TTL).acquire();
    let holder = acquire("web-1").wait().unwrap();
    let waiter = acquire("web-2");
    let waiter = std::thread::spawn(move || waiter.wait().unwrap());
    let contenders = || site.get("locks")["locks"][0]["contenders"].take();
    wait_until("both are in the queue", || keys(&contenders()).len() == 2);

    let (all, first, second) = (site.get("locks/jobs"), contenders()[0].take(), contenders()[1].take());
    assert_eq!((keys(&all["locks"]), &all["registrations"]), (vec!["/jobs/nightly"], &json!([])));
    let shown = json!([first["token"], first["mode"], first["holds"], first["value"], second["holds"]]);
    assert_eq!(shown, json!([holder.token().get(), "exclusive", true, "web-1", false]));
    assert!(first["since"].is_u64() && first["expires"].as_u64() > all["now"].as_u64(), "{first}");

    let key = first["key"].as_str().unwrap();
    assert_eq!(call_as(site.address, "", "DELETE", &format!("/v2/keys{key}"), None).0, 200);
    assert_eq!(waiter.join().unwrap().token().get(), second["token"]);
}

#[test]
fn the_list_has_only_readable_keys_up_to_the_limit() {
    let mut site = Site::with(&[]);
    let register = |key| crate::support::register(&site.store, key, "host", TTL);
    let _registered = ["/app/1", "/app/2", "/other/1"].map(register);
    let _locks =
        ["/app/lock", "/other/lock"].map(|key| site.store.lock(key).ttl(TTL).acquire().wait().unwrap());
    site.restrict(&["/app/*"]);
    let all = site.get("locks?limit=3");
    assert_eq!(
        (keys(&all["locks"]), keys(&all["registrations"])),
        (vec!["/app/lock"], vec!["/app/1", "/app/2"])
    );
    assert_eq!((&all["stopped"], &site.get("locks?limit=2")["stopped"]), (&json!(null), &json!("matches")));
    assert_eq!(site.call("locks/other").0, 401);
}

#[test]
fn the_workers_of_a_queue_are_no_locks() {
    let site = Site::with(&[]);
    let queue = site.store.queue::<u32>("/app/mail").unwrap().with_claim_ttl(TTL);
    queue.push(&1).wait().unwrap();
    let _claim = queue.claim().wait().unwrap();
    let _locks =
        ["/app/mail/mine", "/app/workers"].map(|key| site.store.lock(key).ttl(TTL).acquire().wait().unwrap());

    let worker = site.store.list("/app/mail/workers").unwrap().remove(0);
    for (dir, locks) in [
        ("/", vec!["/app/mail/mine", "/app/workers"]),
        ("/app/mail", vec!["/app/mail/mine"]),
        ("/app/mail/workers", vec![]),
        (worker.key().as_str(), vec![]),
    ] {
        let all = site.get(&format!("locks{dir}"));
        assert_eq!((keys(&all["locks"]), &all["registrations"]), (locks, &json!([])), "{dir}");
    }

    let seen = json!({"index": site.store.index().get(), "modified": site.get("nodes/app/mail/workers")["node"]["modified"]});
    let removal =
        json!({"intent": {"drafts": [{"key": "/app/mail/workers", "kind": "remove", "seen": seen}]}});
    let (_, review) = call_as(site.address, "", "POST", "/spinney/v1/review", Some(removal));
    assert_eq!(review["ending"], json!([{"key": "/app/mail", "state": "works"}]), "{review}");
}
