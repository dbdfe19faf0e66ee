//! Mirrors that start while they cannot read their settings: after a typo, in a deploy, and in a rollback.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use spinney::settings::Live;
use spinney::{Error, Store};

use super::Member;
use crate::support::http_client::Client;
use crate::support::{directory, wait_until};

#[derive(Debug, Default, Deserialize)]
#[serde(default, bound = "Timeout: Default + DeserializeOwned")]
struct App<Timeout> {
    database: String,
    timeout: Timeout,
}

type Old = App<u32>;
type New = App<Duration>;

/// Settings with the mirror that they run on.
#[derive(Debug)]
struct Replica<T> {
    app: Live<T>,
    _mirror: Store,
}

fn start_on<T: DeserializeOwned + Send + Sync + 'static>(mirror: Store) -> Result<Replica<T>, Error> {
    Ok(Replica { app: mirror.settings("/app").start().wait()?, _mirror: mirror })
}

fn start<T: DeserializeOwned + Send + Sync + 'static>(member: &Member) -> Result<Replica<T>, Error> {
    start_on(member.mirror("/app"))
}

impl<T: Send + Sync + 'static> Replica<T> {
    /// Waits until the store shows that many mirrors, and whether one of them has a problem.
    fn wait_for_reports(&self, mirrors: u64, has_problem: bool) {
        wait_until("the reports are written", || {
            let rows = self.app.members().unwrap();
            rows.iter().any(|row| row.mirrors == mirrors && row.problem.is_some() == has_problem)
        });
    }
}

/// Starts a member that forgets its edits after [`forget_edits`].
fn forgetful_member() -> Member {
    let member = Member::serve(Store::builder().edits(5).history(5).open().unwrap());
    member.store.set("/app/database", "retired").unwrap();
    member.store.txn().set("/app/database", "current").set("/app/timeout", 30).commit().unwrap();
    member
}

fn forget_edits(member: &Member) {
    for n in 0..10 {
        member.store.set("/other", n).unwrap();
    }
}

fn wait_until_no_mirror_runs(member: &Member) {
    wait_until("the summary is deleted", || member.store.list("/_spinney/settings").unwrap().is_empty());
}

#[test]
fn a_new_version_fails_to_start_even_after_all_old_mirrors_have_stopped() {
    let member = forgetful_member();
    let edit = member.store.index();
    let old = start::<Old>(&member).unwrap();
    old.wait_for_reports(1, false);
    assert!(matches!(start::<New>(&member), Err(Error::Unreadable { key, .. }) if key == "/app/timeout"));

    drop(old);
    wait_until_no_mirror_runs(&member);
    let error = start::<New>(&member).unwrap_err().to_string();
    assert!(error.contains(&format!("index {edit},")) && error.contains("correct /app/timeout"), "{error}");
}

#[test]
fn a_mirror_starts_from_the_copy_when_the_edits_are_gone_and_the_repair_lets_it_expire() {
    let member = forgetful_member();
    let running = start::<Old>(&member).unwrap();
    forget_edits(&member);
    member.store.set("/app/timeout", "3O").unwrap();
    running.wait_for_reports(1, true);
    forget_edits(&member);

    let late = start::<Old>(&member).unwrap();
    assert_eq!((late.app.load().database.as_str(), late.app.load().timeout), ("current", 30));
    assert_eq!(late.app.problem().unwrap().key, "/app/timeout");

    member.store.set("/app/timeout", 31).unwrap();
    let copies = || member.store.list("/_spinney/copies/%2Fapp").unwrap();
    wait_until("the copy has a TTL", || copies().iter().all(|copy| copy.deadline().is_some()));
}

#[test]
fn a_mirror_starts_from_the_record_of_a_member() {
    let member = forgetful_member();
    drop(start_on::<Old>(member.store.clone()).unwrap());
    member.store.set("/app/timeout", "3O").unwrap();
    forget_edits(&member);
    assert_eq!(start::<Old>(&member).unwrap().app.load().timeout, 30);
}

#[test]
fn the_state_at_the_floor_is_found_behind_any_number_of_edits() {
    let member = Member::start();
    member.store.set("/app/timeout", 30).unwrap();
    start::<Old>(&member).unwrap().wait_for_reports(1, false);
    wait_until_no_mirror_runs(&member);

    member.store.set("/app/timeout", "3O").unwrap();
    for n in 0..120 {
        member.store.set("/app/database", n).unwrap();
    }
    assert_eq!(start::<Old>(&member).unwrap().app.load().timeout, 30);
}

#[test]
fn a_tool_that_accepts_a_typo_stops_only_the_mirrors_that_know_of_no_refusal() {
    let (member, directory) = (forgetful_member(), directory());
    let with_cache = || start_on::<Old>(member.connector().cache(directory.path().join("cache")).connect()?);
    let running = with_cache().unwrap();
    member.store.set("/app/timeout", "3O").unwrap();
    let tool = start::<BTreeMap<String, String>>(&member).unwrap();
    tool.wait_for_reports(2, true);
    let joined = start::<Old>(&member).unwrap();
    assert_eq!(joined.app.load().timeout, 30);
    tool.wait_for_reports(3, true);

    drop((running, joined));
    tool.wait_for_reports(1, false);
    forget_edits(&member);
    assert!(matches!(start::<Old>(&member), Err(Error::Unreadable { .. })));
    assert_eq!(with_cache().unwrap().app.load().timeout, 30);
}

#[test]
fn a_bad_value_with_a_ttl_is_undone_although_it_is_no_edit() {
    let member = Member::start();
    let good = member.store.set("/app/database", "current").unwrap();
    wait_until("the time has advanced", || member.store.now() > good.time);
    member.store.put("/app/timeout").value("3O").ttl(10 * super::TIMEOUT).send().unwrap();
    assert_eq!(start::<Old>(&member).unwrap().app.load().database, "current");
}

#[test]
fn without_a_floor_a_mirror_undoes_no_edit_of_another_key() {
    let member = forgetful_member();
    member.store.set("/app/timeout", "3O").unwrap();
    member.store.set("/app/database", "next").unwrap();
    assert!(matches!(start::<Old>(&member), Err(Error::Unreadable { .. })));
}

#[test]
fn a_member_restarts_after_a_typo_although_a_mirror_has_read_the_good_values_later() {
    let member = Member::serve(Store::builder().edits(0).history(20).open().unwrap());
    member.store.set("/app/timeout", 30).unwrap();
    let start_on_member = || member.store.settings::<Old>("/app").start().wait().unwrap();
    let on_member = start_on_member();
    member.store.set("/other", 0).unwrap();
    let mirror = start::<Old>(&member).unwrap();

    member.store.set("/app/timeout", "3O").unwrap();
    mirror.wait_for_reports(1, true);
    mirror.wait_for_reports(0, true);
    (0..3).for_each(|_| forget_edits(&member));
    drop(on_member);
    assert_eq!(start_on_member().load().timeout, 30);
}

#[test]
fn a_mirror_starts_long_after_a_replica_has_announced_a_bad_address() {
    type Addresses = BTreeMap<String, SocketAddr>;
    let member = Member::serve(Store::builder().history(20).open().unwrap());
    let register =
        |key, address| crate::support::register(&member.store, key, address, Duration::from_secs(600));
    let _good = register("/app/web-1", "10.0.0.1:80");
    let running = start::<Addresses>(&member).unwrap();
    running.wait_for_reports(1, false);
    let before = member.store.now();
    wait_until("the time has advanced", || member.store.now() > before);

    let _bad = register("/app/web-2", "web-2:80");
    running.wait_for_reports(1, true);
    (0..30).for_each(|n| drop(member.store.set("/other", n).unwrap()));
    assert_eq!(*start::<Addresses>(&member).unwrap().app.load(), *running.app.load());
}

/// A length of the watch history that the reports of two mirrors do not fill.
const WATCHED_CHANGES: usize = 100;

/// Settings that a missing directory does not satisfy.
#[derive(Deserialize)]
struct Tenant<Number> {
    database: String,
    surge: Option<Number>,
}

/// Separates two writes, because the watch history takes those of the same millisecond for one transaction.
fn let_time_pass(member: &Member) {
    let before = member.store.now();
    wait_until("the time has advanced", || member.store.now() > before);
}

/// What happens to a key with a TTL after a running mirror has applied its value 1. That mirror refuses -1.
#[derive(PartialEq)]
enum Surge {
    Renewed,
    SetToMinusOne,
    UpdatedToMinusOne,
}

/// Writes the key with a TTL, makes `other_writes`, and recreates the directory with invalid content. Then starts a
/// mirror whose type accepts -1, and returns the value that it gets for the key.
fn surge_after_recreation(surge: Surge, other_writes: usize) -> Option<i32> {
    let member = Member::serve(Store::builder().history(WATCHED_CHANGES).open().unwrap());
    let put_surge = || member.store.put("/app/surge").ttl(10 * super::TIMEOUT);
    member.store.set("/app/database", "deleted").unwrap();
    put_surge().value("1").send().unwrap();
    let running = start::<Tenant<u32>>(&member).unwrap();
    running.wait_for_reports(1, false);

    let_time_pass(&member);
    let write = match surge {
        Surge::Renewed => put_surge().refresh(),
        Surge::SetToMinusOne => put_surge().value("-1"),
        Surge::UpdatedToMinusOne => put_surge().value("-1").if_exists(),
    };
    write.send().unwrap();
    running.wait_for_reports(1, surge != Surge::Renewed);
    for n in 0..other_writes {
        member.store.set("/other", n.to_string()).unwrap();
    }

    let_time_pass(&member);
    member.store.remove("/app").recursive().send().unwrap();
    member.store.set("/app/comment", "recreated").unwrap();

    let late = start::<Tenant<i32>>(&member).unwrap();
    assert_eq!(running.app.load().surge, Some(1));
    assert_eq!(late.app.load().database, "deleted");
    late.app.load().surge
}

#[test]
fn a_mirror_starts_with_only_those_deleted_values_that_are_in_use() {
    assert_eq!(surge_after_recreation(Surge::SetToMinusOne, 0), Some(1));
    assert_eq!(surge_after_recreation(Surge::UpdatedToMinusOne, 0), Some(1));
}

#[test]
fn a_deleted_value_with_a_ttl_is_not_in_use_although_its_write_has_left_the_watch_history() {
    assert_eq!(surge_after_recreation(Surge::SetToMinusOne, 3 * WATCHED_CHANGES), Some(1));
    assert_eq!(surge_after_recreation(Surge::UpdatedToMinusOne, 3 * WATCHED_CHANGES), Some(1));
}

#[test]
fn deleted_values_stay_in_use_after_a_renewal() {
    assert_eq!(surge_after_recreation(Surge::Renewed, 3 * WATCHED_CHANGES), Some(1));
}

/// Without `prevExist`, a renewal through the v2 API replaces the node, and so looks like a write that the mirror has missed.
#[test]
fn a_mirror_starts_from_the_copy_although_the_running_mirror_seems_to_have_missed_a_write() {
    let member = Member::serve(Store::builder().history(WATCHED_CHANGES).open().unwrap());
    let forget_changes = || (0..WATCHED_CHANGES).for_each(|n| drop(member.store.set("/other", n).unwrap()));
    member.store.set("/app/database", "current").unwrap();
    member.store.put("/app/surge").value("1").ttl(10 * super::TIMEOUT).send().unwrap();
    let running = start::<Tenant<u32>>(&member).unwrap();
    running.wait_for_reports(1, false);

    let mut client = Client::new(member.server.addresses()[0]).unwrap();
    let renewal = client.call("PUT", "/v2/keys/app/surge?refresh=true&ttl=600", None).unwrap();
    assert_eq!(renewal.head.status, 200);
    forget_changes();

    let_time_pass(&member);
    member.store.remove("/app/database").send().unwrap();
    running.wait_for_reports(1, true);
    forget_changes();

    let late = start::<Tenant<u32>>(&member).unwrap();
    assert_eq!((late.app.load().database.as_str(), late.app.load().surge), ("current", Some(1)));
}
