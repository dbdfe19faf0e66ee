//! Knowledge that members pass on in their reports, without threads and clock.

use spinney::Timestamp;
use spinney::cluster::MemberId;
use spinney::internals::entry::{MemberAddresses, Membership};
use spinney::internals::raft::{Change, InitialState, Input, Output, Raft, RaftConfig, Request};
use spinney::internals::voters::{Intent, REMOVALS_MAX, Report, Voters, VotersConfig};

const CONFIG: VotersConfig = VotersConfig { count: 1, replace_ticks: 10, forget_ticks: 100 };
const LEADER: MemberId = MemberId::new(1);
const PEER: MemberId = MemberId::new(2);
const ABSENT: MemberId = MemberId::new(3);

/// Returns a sole voter, whose learners have the ids from 2 to `last`.
fn leader(last: u64) -> Raft {
    let contacts = (1..=last).map(|id| (MemberId::new(id), MemberAddresses::default())).collect();
    let learners = (2..=last).map(MemberId::new).collect();
    let membership = Membership { learners, contacts, ..Membership::alone(LEADER) };
    let mut raft = Raft::new(LEADER, RaftConfig::default(), InitialState::new_cluster(membership), 1);
    step(&mut raft, Input::Campaign);
    raft
}

/// Runs a step, and completes its fsyncs.
fn step(raft: &mut Raft, input: Input) {
    let mut outputs = Vec::new();
    raft.step(Timestamp::default(), input, &mut outputs);
    for output in outputs {
        if let Output::Persist { sequence, .. } = output {
            step(raft, Input::Persisted(sequence));
        }
    }
}

/// On a busy machine, a member can join and take over from its predecessor between two of its ticks.
#[test]
fn a_count_of_absence_outlasts_a_peer_that_closes_before_the_next_tick() {
    let mut voters = Voters::new(CONFIG, Intent::Vote);
    voters.connected(PEER);
    voters.receive(PEER, Report { absent: [(ABSENT, 50), (LEADER, 50)].into(), ..Report::default() });
    voters.disconnected(PEER);
    voters.tick(&leader(3), 1);
    assert_eq!(voters.report().absent, [(PEER, 1), (ABSENT, 51)].into());
}

/// Lets the leader run a request. Returns whether it has to report.
fn run_request(raft: &mut Raft, voters: &mut Voters, request: Request) -> bool {
    voters.note_membership(raft);
    step(raft, Input::LeaderRequest { token: 0, request });
    voters.note_membership(raft)
}

fn removal(member: MemberId) -> Request {
    Request::Change { changes: vec![Change::Remove(member)], expected: None }
}

#[test]
fn a_requested_removal_is_reported_and_passed_on_but_not_one_for_absence() {
    let (mut raft, mut voters) = (leader(3), Voters::new(CONFIG, Intent::Vote));
    assert!(run_request(&mut raft, &mut voters, removal(PEER)));
    let removed = [(PEER, raft.membership_index())].into();
    let forget = voters.tick(&raft, CONFIG.forget_ticks).unwrap();
    assert!(!run_request(&mut raft, &mut voters, forget) && raft.is_removed(ABSENT));

    let mut successor = Voters::new(CONFIG, Intent::Vote);
    successor.receive(LEADER, voters.report());
    successor.tick(&raft, 1);
    assert_eq!(successor.report().removed, removed);
    assert!(successor.note_membership(&raft), "as the leader, it tells peers that have missed the report");
}

#[test]
fn a_removal_that_was_not_committed_is_dropped() {
    let (raft, mut voters) = (leader(3), Voters::new(CONFIG, Intent::Vote));
    let (applied, next) = (raft.applied().index, raft.applied().index.next());
    voters.receive(PEER, Report { removed: [(PEER, next), (ABSENT, applied)].into(), ..Report::default() });
    voters.tick(&raft, 1);
    assert_eq!(voters.report().removed, [(PEER, next)].into());
}

#[test]
fn only_the_newest_removals_are_remembered() {
    let last = REMOVALS_MAX as u64 + 2;
    let (mut raft, mut voters) = (leader(last), Voters::new(CONFIG, Intent::Vote));
    assert!((2..=last).rev().all(|id| run_request(&mut raft, &mut voters, removal(MemberId::new(id)))));
    assert!(voters.report().removed.keys().copied().eq((2..last).map(MemberId::new)));
}
