//! A member takes reports about settings only within its limits.

use spinney::Index;
use spinney::internals::codec;
use spinney::internals::mirror::{Ask, MemberState, Reply, Report, ReportedSettings, ToMember};

use super::wire::Wire;
use super::{Member, key};
use crate::support::wait_until;

fn report(wire: &mut Wire, directory: &str, state: Option<ReportedSettings>) {
    wire.send(&ToMember::Report(Report { directory: key(directory), state }));
}

/// Returns the row that sums up the mirrors of `directory`.
fn summary(wire: &mut Wire, directory: &str) -> Option<MemberState> {
    let Ok(Reply::Members(rows)) = wire.ask(Ask::Members(key(directory))) else { panic!("no rows") };
    rows.into_iter().find(|row| row.mirrors > 0)
}

/// Follows `directory`, and waits for its summary. Directories take turns in the order of their keys.
fn follow(wire: &mut Wire, directory: &str, state: ReportedSettings) -> MemberState {
    report(wire, directory, Some(state));
    wait_until(format_args!("{directory} has a summary"), || summary(wire, directory).is_some());
    summary(wire, directory).unwrap()
}

#[test]
fn a_report_outside_the_prefixes_or_about_a_65th_directory_is_ignored() {
    let member = Member::start();
    let mut wire = Wire::mirror(member.address, &["/b"]);
    let directories: Vec<_> = (10..74).map(|number| format!("/b/{number}")).collect();
    report(&mut wire, "/a", Some(ReportedSettings::default()));
    directories.iter().for_each(|directory| report(&mut wire, directory, Some(ReportedSettings::default())));
    report(&mut wire, "/b/0", Some(ReportedSettings::default()));

    // One that ends makes room.
    report(&mut wire, &directories[0], None);
    follow(&mut wire, "/b/9", ReportedSettings::default());
    assert!(directories[1..].iter().all(|directory| summary(&mut wire, directory).is_some()));
    assert_eq!([summary(&mut wire, "/a"), summary(&mut wire, "/b/0")], [None, None]);

    // At the limit, known ones still change.
    let index = Index::new(7);
    report(&mut wire, "/b/9", Some(ReportedSettings { index, ..ReportedSettings::default() }));
    wait_until("the summary changes", || summary(&mut wire, "/b/9").unwrap().state.index == index);
}

#[test]
fn a_long_problem_is_cut_between_characters() {
    let member = Member::start();
    let mut wire = Wire::mirror(member.address, &["/app"]);
    let problem = (key(&format!("/app/{}", "k".repeat(2_000))), Index::new(1), "€".repeat(2_000));
    let problem = Some(codec::decode(&codec::encode(&problem)).unwrap());
    let problem = follow(&mut wire, "/app", ReportedSettings { problem, ..ReportedSettings::default() })
        .state
        .problem
        .unwrap();
    assert_eq!((problem.key, problem.reason.matches('€').count()), (key("/app"), 1_024 / 3));
}

#[test]
fn a_report_of_an_index_that_the_store_has_not_reached_raises_no_mark() {
    let member = Member::start();
    let first = member.store.set("/app/port", 80).unwrap().index();
    member.store.set("/app/port", 81).unwrap();
    let mut wire = Wire::mirror(member.address, &["/app"]);
    report(
        &mut wire,
        "/app",
        Some(ReportedSettings { index: Index::new(u64::MAX), ..ReportedSettings::default() }),
    );
    follow(&mut wire, "/app", ReportedSettings { index: first, ..ReportedSettings::default() });
    assert_eq!(member.store.get("/_spinney/applied/%2Fapp").unwrap().parse(), Some(first.get()));
}
