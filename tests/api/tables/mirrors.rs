//! A table on a mirror with few prefixes or permissions, or whose member has lower limits.

use std::time::Duration;

use serde_json::json;
use spinney::http::{Running, Server};
use spinney::{Connector, Error, Store};

use super::{Counter, DIR, Format, HOUR, counter, deadline, increment};
use crate::support::addresses::listener;
use crate::support::http_client::Client;

fn serve(member: &Store) -> (Running, Connector) {
    let server = Server::new(member.clone()).listen(listener()).start().unwrap();
    let connector = Store::connector([format!("http://{}", server.addresses()[0])]);
    (server, connector.request_timeout(Duration::from_secs(60)))
}

/// Returns a mirror of [`DIR`], whose user may write only what the patterns in `writable` match.
fn mirror_as_user(member: &Store, writable: &[&str]) -> (Running, Store) {
    let (server, connector) = serve(member);
    let mut client = Client::new(server.addresses()[0]).unwrap();
    let permissions = json!({"kv": {"read": ["/routes/*"], "write": writable}});
    for (path, body) in [
        ("roles/web", json!({"role": "web", "permissions": permissions})),
        ("users/web", json!({"user": "web", "password": "word", "roles": ["web"]})),
        ("users/root", json!({"user": "root", "password": "secret"})),
        ("enable", json!({})),
    ] {
        client.send("PUT", &format!("/v2/auth/{path}"), &[], Some(body.to_string().as_bytes())).unwrap();
        let response = client.read_response("PUT").unwrap();
        assert!(response.head.status < 300, "{path}: {}", response.text());
    }
    (server, connector.mirror(DIR).user("web", "word").connect().unwrap())
}

#[test]
fn a_user_writes_only_the_entries_that_its_patterns_match() {
    let member = Store::in_memory();
    let (_server, mirror) = mirror_as_user(&member, &["/routes/own/*", "/routes/%2Fapi*", "/routes/exact"]);

    for format in Format::ALL {
        let table = format.open(&mirror, DIR);
        for name in ["own", "/api/v1"] {
            table.insert(name, &counter(1)).wait().unwrap();
            table.insert(name, &counter(2)).wait().unwrap();
            assert_eq!(table.update(name, increment).wait().unwrap(), 3);
            assert!(table.remove(name).wait().unwrap());
        }

        for name in ["other", "", "own/../other", "%2Fapi"] {
            format.open(&member, DIR).insert(name, &counter(1)).wait().unwrap();
            let key = table.key(name).unwrap();
            for error in [
                table.insert(name, &counter(2)).wait().unwrap_err(),
                table.update(name, increment).wait().unwrap_err(),
                table.remove(name).wait().unwrap_err(),
            ] {
                assert!(
                    matches!(&error, Error::Unauthorized { reason } if reason.contains(key.as_str())),
                    "{error}"
                );
            }
            mirror.latest().wait().unwrap();
            assert_eq!(table.get(name).unwrap(), Some(counter(1)));
        }
    }

    // A removal is recursive, so it needs a pattern with `*`.
    let table = Format::Json.open(&mirror, DIR);
    table.insert("exact", &counter(1)).wait().unwrap();
    assert_eq!(table.update("exact", increment).wait().unwrap(), 2);
    assert!(matches!(table.remove("exact").wait(), Err(Error::Unauthorized { .. })));
}

#[test]
fn a_mirror_must_copy_the_whole_directory() {
    let (_server, connector) = serve(&Store::in_memory());
    let mirror = connector.mirror("/routes/a").connect().unwrap();
    assert!(matches!(mirror.table::<Counter>(DIR), Err(Error::NotMirrored { key }) if key == DIR));
}

#[test]
fn the_limit_of_the_member_applies_to_a_name() {
    let member = Store::builder().key_bytes(128).open().unwrap();
    let (_server, connector) = serve(&member);
    let table = connector.connect().unwrap().table(DIR).unwrap();

    let error = table.insert(&"n".repeat(128), &counter(1)).wait().unwrap_err();
    assert!(matches!(error, Error::TooLarge { setting: "key_bytes", .. }), "{error}");
    assert!(member.get(DIR).is_err());
}

/// A mirror does not receive renewals, but they count as changes for the condition of an update.
#[test]
fn an_update_removes_an_entry_that_was_renewed() {
    let member = Store::in_memory();
    let (_server, connector) = serve(&member);
    let table = connector.mirror(DIR).connect().unwrap().table::<u32>(DIR).unwrap();

    let ttl = Duration::from_secs(3600);
    member.put("/routes/a").value(1).ttl(ttl).send().unwrap();
    let mut renewer = Some(member);
    let update = table.update("a", move |entry| {
        if let Some(member) = renewer.take() {
            member.put("/routes/a").ttl(ttl).refresh().send().unwrap();
        }
        entry.take()
    });
    assert_eq!(update.wait().unwrap(), Some(1));
}

#[test]
fn an_update_keeps_a_renewal_that_the_mirror_has_not_received() {
    let member = Store::in_memory();
    let (_server, connector) = serve(&member);
    let mirror = connector.mirror(DIR).connect().unwrap();

    for format in Format::ALL {
        let table = format.open(&mirror, DIR).with_ttl(HOUR);
        table.insert("a", &counter(1)).wait().unwrap();
        let renewed = member.put("/routes/a").ttl(2 * HOUR).refresh().send().unwrap();
        assert_eq!(table.update("a", increment).wait().unwrap(), 2);
        assert_eq!(deadline(&member, &table, "a"), renewed.node.deadline());
    }
}

#[test]
fn a_transaction_may_read_what_its_user_cannot_write() {
    let member = Store::in_memory();
    let (_server, mirror) = mirror_as_user(&member, &["/routes/own/*"]);
    Format::Fields.open(&member, DIR).insert("other", &counter(7)).wait().unwrap();
    let table = Format::Fields.open::<Counter>(&mirror, DIR).with_ttl(HOUR);

    let add_to = |names: &[&str]| {
        let add = mirror.transact(|txn| {
            let other = txn.get(&table, "other")?.unwrap().count + txn.range(&table, "z"..)?.count() as u32;
            names.iter().try_for_each(|name| {
                txn.update(&table, name, |entry| entry.get_or_insert_default().count += other)
            })
        });
        add.wait()
    };
    add_to(&["own"]).unwrap();
    add_to(&["own"]).unwrap();
    assert!(matches!(add_to(&["own", "other"]), Err(Error::Unauthorized { .. })));
    assert_eq!(table.get("own").unwrap(), Some(counter(14)));
}

#[test]
fn an_update_keeps_a_ttl_that_the_mirror_has_not_received() {
    let store = spinney::Store::in_memory();
    let server = spinney::http::Server::new(store.clone())
        .listen(crate::support::addresses::listener())
        .start()
        .unwrap();
    store.set("/routes/a", 1).unwrap();
    let mirror = spinney::Store::connect([crate::support::addresses::url(server.addresses()[0])]).unwrap();
    store.put("/routes/a").ttl(super::HOUR).refresh().send().unwrap();

    mirror.table::<u32>(DIR).unwrap().update("a", |count| *count = Some(2)).wait().unwrap();
    assert!(store.get("/routes/a").unwrap().deadline().is_some());
}
