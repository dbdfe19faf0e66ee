//! The gate withholds votes from candidates that can win only with old copies of disks.

use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::entry::EntryId;
use spinney::internals::lineage::{Gate, Greeting, JoinConfig, Phase, Profile};
use spinney::internals::raft::{Envelope, Message, RaftConfig};

use super::mark;
use crate::replicas::{FIRST, Replicas, three_voters};

/// Whether `voter`, which has run for long and has just met all others, considers a candidate whose log ends
/// at `last`.
fn considers(replicas: &Replicas, voter: MemberId, candidate: MemberId, last: EntryId) -> bool {
    let own = &replicas.members[&voter].replica;
    let mut gate = Gate::new(&RaftConfig::default());
    (0..10_000).for_each(|_| gate.tick());
    for (&member, peer) in replicas.members.iter().filter(|(member, _)| **member != voter) {
        let profile = Profile::of(&peer.replica, &JoinConfig::default(), Phase::Serving, |_| true);
        gate.connected(member);
        gate.receive(own, member, Greeting { profile, is_in_conflict: false });
    }
    let term = Term::new(10);
    gate.allows(own, &Envelope { from: candidate, to: voter, term, message: Message::PreVote { term, last } })
}

#[test]
fn a_candidate_that_lacks_applied_entries_gets_no_vote() {
    let (replicas, [second, third]) = three_voters();
    let applied = replicas.members[&FIRST].replica.applied();
    assert!(considers(&replicas, second, third, applied));

    // A connected voter has more.
    let index = LogIndex::new(1);
    assert!(!considers(&replicas, second, third, EntryId { index, ..applied }));
    // With a later term it would win, be refused as the leader, and win again.
    assert!(!considers(&replicas, second, third, EntryId { index, term: Term::new(9) }));
}

#[test]
fn a_candidate_whose_uncommitted_entry_contradicts_an_applied_entry_gets_no_vote() {
    let (replicas, [voter, candidate]) = three_voters();
    let own = &replicas.members[&voter].replica;
    let contradicting = mark(8, own.applied().index.get(), 0);
    let mut profile =
        Profile::of(&replicas.members[&candidate].replica, &JoinConfig::default(), Phase::Serving, |_| true);
    profile.data.applied.index = contradicting.id.index.previous();
    profile.data.terms.push(contradicting);
    profile.data.newest_entries = [None, Some(contradicting)];

    let mut gate = Gate::new(&RaftConfig::default());
    gate.connected(candidate);
    gate.receive(own, candidate, Greeting { profile, is_in_conflict: false });
    let mut considers = |last| {
        let term = Term::new(10);
        gate.allows(
            own,
            &Envelope { from: candidate, to: voter, term, message: Message::PreVote { term, last } },
        )
    };
    assert!(!considers(contradicting.id));
    // A later leader may have replaced that entry since the greeting.
    assert!(considers(EntryId { index: contradicting.id.index.next(), term: Term::new(9) }));
}
