//! The first values of settings apply on a mirror even if it cannot write them.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::Store;
use spinney::settings::Origin;

use super::Member;
use super::bad_input::{PASSWORD, member_with_users};
use crate::support::{directory, wait_until};

#[derive(serde::Serialize, serde::Deserialize)]
struct Server {
    port: u16,
    #[serde(default)]
    tls: bool,
}

/// Starts three settings below `dir` on a mirror that cannot write. Only `port` exists, with the value 80.
fn assert_starts_without_writing(mirror: &Store, dir: &str) {
    let port = mirror.settings(format!("{dir}/port")).first_values(1).start().wait().unwrap();
    assert_eq!(*port.load(), 80);

    let optional = mirror.settings(format!("{dir}/optional")).first_values(Some(1)).start().wait().unwrap();
    assert_eq!(*optional.load(), Some(1));

    let required = mirror.settings(format!("{dir}/required")).first_values(1).start().wait().unwrap();
    assert_eq!(*required.load(), 1);
}

#[test]
fn a_mirror_with_first_values_starts_from_its_cache() {
    let member = Member::start();
    let directory = directory();
    let connector = member.connector().mirror("/app").cache(directory.path().join("cache"));
    connector.clone().connect().unwrap().set("/app/port", 80).unwrap();

    member.link.cut();
    let mirror = connector.request_timeout(Duration::from_millis(50)).connect().unwrap();
    assert_starts_without_writing(&mirror, "/app");
}

#[test]
fn a_mirror_writes_first_values_only_if_it_has_the_permission() {
    let member = member_with_users();
    member.store.set("/public/port", 80).unwrap();
    let reader = member.mirror("/public");
    assert_starts_without_writing(&reader, "/public");

    // The directory lacks only its record.
    let all = reader.settings("/public").first_values(BTreeMap::<String, u16>::new()).start().wait().unwrap();
    assert_eq!(all.load()["port"], 80);

    // The mirror's first run must not make the second run take the absence of a key for a choice.
    for _ in 0..2 {
        let server =
            reader.settings("/public").first_values(Server { port: 1, tls: true }).start().wait().unwrap();
        assert_eq!((server.load().port, server.load().tls), (80, true));
        assert_eq!(server.origin("tls"), Origin::FirstValue);
    }

    let writer = member.connector().user("web", PASSWORD).mirror("/app").connect().unwrap();
    let limits = BTreeMap::from([("free".to_owned(), 100)]);
    writer.settings("/app").first_values(limits).start().wait().unwrap();
    assert_eq!(member.store.get("/app/free").unwrap().parse(), Some(100));
}

#[test]
fn the_first_values_of_a_reader_outlast_a_typo_and_the_start_of_a_writer() {
    let member = member_with_users();
    member.store.set("/public/port", 80).unwrap();
    let start = |store: &Store| {
        store.settings("/public").first_values(Server { port: 1, tls: true }).start().wait().unwrap()
    };
    let (reader, restarted) = (member.mirror("/public"), member.mirror("/public"));
    let _running = start(&reader);
    wait_until("the member has stored the report", || member.store.get("/_spinney/applied").is_ok());

    member.store.set("/public/port", "eighty").unwrap();
    let during_typo = start(&restarted);
    assert!(during_typo.problem().is_some() && during_typo.load().tls);

    member.store.set("/public/port", 81).unwrap();
    let writer = member.connector().user("root", "secret").mirror("/public").connect().unwrap();
    assert!(start(&writer).load().tls);
    assert_eq!(member.store.get("/public/tls").unwrap().text(), Some("true"));
}

#[test]
fn a_mirror_with_a_cache_writes_no_first_values_to_an_emptied_server() {
    let directory = directory();
    let database_at = |member: &Member| {
        let mirror = member.connector().cache(directory.path().join("cache")).connect().unwrap();
        let first = BTreeMap::from([("database".to_owned(), "localhost".to_owned())]);
        let app = mirror.settings("/app").first_values(first).start().wait().unwrap().load();
        mirror.close();
        app["database"].clone()
    };
    let lost = Member::start();
    lost.store.set("/app/database", "production").unwrap();
    assert_eq!(database_at(&lost), "production");

    let emptied = Member::start();
    assert_eq!(database_at(&emptied), "production");
    assert!(emptied.store.get("/app").is_err());
}
