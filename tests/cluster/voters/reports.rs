//! Knowledge that members pass on in their reports, without threads and clock.

use spinney::internals::entry::{MemberAddresses, Membership};
use spinney::internals::raft::{InitialState, Input, Output, Raft, RaftConfig};
use spinney::internals::voters::{Intent, Report, Voters, VotersConfig};
use spinney::{MemberId, Timestamp};

const CONFIG: VotersConfig = VotersConfig { count: 1, replace_ticks: 10, forget_ticks: 100 };
const LEADER: MemberId = MemberId::new(1);
const PEER: MemberId = MemberId::new(2);
const ABSENT: MemberId = MemberId::new(3);

/// Returns a sole voter, whose learners have the ids from 2 to `last`.
fn leader(last: u64) -> Raft {
    let contacts = (1..=last).map(|id| (MemberId::new(id), MemberAddresses::default())).collect();
    let learners = (2..=last).map(MemberId::new).collect();
    let membership = Membership { learners, contacts, ..Membership::alone(LEADER) };
    let mut raft = Raft::new(LEADER, RaftConfig::default(), InitialState::found(membership), 1);
    step(&mut raft, Input::Campaign);
    raft
}

/// Runs a step, and completes its syncs.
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
