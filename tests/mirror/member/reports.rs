//! A member takes reports about settings only within its limits.

use spinney::Index;
use spinney::internals::codec;
use spinney::internals::mirror::{
    CallOutput, MemberSettingsState, MirrorCall, Report, ReportedSettings, ToMember,
};

use super::wire::Wire;
use super::{Member, key};
use crate::support::wait_until;

fn report(wire: &mut Wire, directory: &str, state: Option<ReportedSettings>) {
    wire.send(&ToMember::Report(Report { directory: key(directory), state }));
}

/// Returns the row that sums up the mirrors of `directory`.
fn summary(wire: &mut Wire, directory: &str) -> Option<MemberSettingsState> {
    let Ok(CallOutput::Members(rows)) = wire.call(MirrorCall::Members(key(directory))) else {
        panic!("no rows")
    };
    rows.into_iter().find(|row| row.mirrors > 0)
}

/// Follows `directory`, and waits for its summary. Directories take turns in the order of their keys.
fn follow(wire: &mut Wire, directory: &str, state: ReportedSettings) -> MemberSettingsState {
    report(wire, directory, Some(state));
    wait_until(format_args!("{directory} has a summary"), || summary(wire, directory).is_some());
    summary(wire, directory).unwrap()
}

#[test]
fn a_report_outside_the_prefixes_is_ignored() {
    let member = Member::start();
    let mut wire = Wire::mirror(member.address, &["/b"]);
    report(&mut wire, "/a", Some(ReportedSettings::default()));
    follow(&mut wire, "/b", ReportedSettings::default());
    assert_eq!(summary(&mut wire, "/a"), None);
}

#[test]
#[ignore = "long"]
fn a_report_about_a_257th_directory_is_a_problem_until_there_is_space() {
    let member = Member::start();
    let mut wire = Wire::mirror(member.address, &["/b"]);
    for number in 100..356 {
        report(&mut wire, &format!("/b/{number}"), Some(ReportedSettings::default()));
    }
    wait_until("the last one has a summary", || summary(&mut wire, "/b/355").is_some());
    let is_reported = || member.store.status().problems.iter().any(|text| text.contains("more than 256"));
    assert!(!is_reported());

    report(&mut wire, "/b/0", Some(ReportedSettings::default()));
    wait_until("the limit is reported", is_reported);
    report(&mut wire, "/b/100", None);
    wait_until("the problem ends", || !is_reported());
    follow(&mut wire, "/b/0", ReportedSettings::default());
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
