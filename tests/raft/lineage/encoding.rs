//! Profiles and greetings are part of the protocol between members, so their bytes must not change.

use spinney::cluster::{ClusterId, MemberId, Term};
use spinney::internals::entry::LogPosition;
use spinney::internals::lineage::{
    DataSummary, Greeting, KnownMember, Lineage, Phase, Profile, RunningTime, TermHistory,
};
use spinney::internals::raft::BootstrapResponse;
use spinney::internals::{BootId, codec};
use spinney::{Index, Timestamp};

use super::mark;

fn profile() -> Profile {
    let mut terms = TermHistory::default();
    terms.push(mark(13, 14, 12));
    let data = DataSummary {
        cluster: ClusterId::new(5),
        lineage: Lineage::with_incarnation(ClusterId::new(5), 7, Timestamp::new(6)),
        index: Index::new(8),
        term: Term::new(9),
        is_leader: true,
        applied: mark(10, 11, 0).id,
        terms,
        newest_entries: [None, Some(mark(16, 17, 15))],
    };
    let known = KnownMember {
        name: "m".to_owned(),
        addresses: vec!["b".to_owned()],
        is_voter: true,
        is_connected: false,
        was_seen: true,
        boot: BootId::new(23),
    };
    Profile {
        member: MemberId::new(1),
        boot: BootId::new(300),
        name: "n".to_owned(),
        addresses: vec!["a".to_owned()],
        configured: Some((ClusterId::new(3), MemberId::new(4))),
        is_outside_options: true,
        phase: Phase::Serving,
        running_time: RunningTime(24),
        data,
        has_log_diverged: false,
        has_same_token: false,
        successor: Some(Lineage::of_cluster(ClusterId::new(18))),
        bootstrap: Some(BootstrapResponse::Position(LogPosition {
            term: Term::new(19),
            last: mark(20, 21, 0).id,
        })),
        has_membership_changed: true,
        members: [(MemberId::new(22), known)].into(),
    }
}

const PROFILE_BYTES: &[&[u8]] = &[
    &[1, 251, 44, 1, 1, b'n', 1, 1, b'a'], // member, boot, name, addresses
    &[1, 3, 4, 1, 4, 24],                  // options, phase, running time
    &[5, 1, 6, 5, 7, 8, 9, 1, 10, 11],     // data, up to the applied entry
    &[1, 12, 13, 14, 0, 1, 15, 16, 17],    // terms, newest entries
    &[0, 1, 1, 0, 18, 0],                  // dispute, successor
    &[1, 0, 19, 20, 21, 1],                // bootstrap, change of the membership
    &[1, 22, 1, b'm', 1, 1, b'b', 1, 0, 1, 23], // members
];

#[test]
fn profiles_and_greetings_keep_their_bytes() {
    let mut bytes = PROFILE_BYTES.concat();
    assert_eq!(codec::encode(&profile()), bytes);

    let greeting = Greeting { profile: profile(), is_in_conflict: true };
    bytes.push(1);
    assert_eq!(codec::encode(&greeting), bytes);
    assert_eq!(codec::decode::<Greeting>(&bytes).unwrap(), greeting);
}

#[test]
fn phases_and_replies_keep_their_numbers() {
    use BootstrapResponse::{MustRejoin, NoPosition, Unreachable};
    use Phase::{Electing, Empty, Leaderless, Serving, Starting, Stopped};
    assert_eq!(codec::encode(&[Empty, Starting, Leaderless, Electing, Serving, Stopped]), [0, 1, 2, 3, 4, 5]);
    assert_eq!(codec::encode(&[NoPosition, Unreachable, MustRejoin]), [1, 2, 3]);
}
