//! Tests of a leader that is a quorum by itself. Clusters are tested by the scripts in `tests/raft/scripts`.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::base::model::entry::{Entry, MemberAddresses, Payload};
use crate::base::model::ids::Term;

const ME: MemberId = MemberId::new(1);

fn alone(initial: InitialState) -> Raft {
    Raft::new(ME, RaftConfig::default(), initial, 1)
}

fn only_member() -> InitialState {
    InitialState::new_cluster(Membership::alone(ME))
}

fn step(raft: &mut Raft, now: u64, input: Input) -> Vec<Output> {
    let mut outputs = Vec::new();
    raft.step(Timestamp::new(now), input, &mut outputs);
    let is_to_self = |output: &Output| matches!(output, Output::Send { envelope, .. } if envelope.to == ME);
    if let Some(position) = outputs.iter().position(is_to_self)
        && let Output::Send { envelope, .. } = outputs.remove(position)
    {
        outputs.extend(step(raft, now, Input::Receive(envelope)));
    }
    outputs
}

fn leader() -> Raft {
    let mut raft = alone(only_member());
    step(&mut raft, 10, Input::Campaign);
    step(&mut raft, 10, Input::Persisted(1));
    step(&mut raft, 10, Input::Persisted(2));
    assert_eq!(raft.role(), Role::Leader);
    raft
}

fn command(text: &str) -> Arc<[u8]> {
    text.as_bytes().into()
}

#[test]
fn becomes_leader_when_its_own_vote_is_durable() {
    let mut raft = alone(only_member());
    let outputs = step(&mut raft, 10, Input::Campaign);
    let hard_state = HardState { term: Term::new(1), vote: Some(ME), ..raft.hard_state() };
    let write = LogAppend { hard_state: Some(hard_state), ..LogAppend::default() };
    assert_eq!(outputs, [Output::Persist { sequence: 1, write }]);
    assert_eq!(raft.role(), Role::Candidate);
    let refused = step(&mut raft, 10, Input::Propose(vec![command("a").into()]));
    assert_eq!(refused, [Output::Refuse { commands: vec![command("a")], reason: ProposalError::NoLeader }]);
    step(&mut raft, 10, Input::Persisted(1));
    assert_eq!(raft.role(), Role::Leader);
}

#[test]
fn a_new_log_begins_with_the_membership() {
    let mut raft = alone(only_member());
    step(&mut raft, 10, Input::Campaign);
    let outputs = step(&mut raft, 10, Input::Persisted(1));
    let [Output::Persist { write, .. }] = &outputs[..] else { panic!("{outputs:?}") };
    assert!(matches!(&write.entries[..], [Entry { payload: Payload::Membership(_), .. }]));
}

#[test]
fn commits_only_durable_entries() {
    let mut raft = leader();
    assert!(matches!(
        step(&mut raft, 20, Input::Propose(vec![command("a").into()]))[..],
        [Output::Persist { sequence: 3, .. }]
    ));
    step(&mut raft, 21, Input::Propose(vec![command("b").into(), command("c").into()]));
    let outputs = step(&mut raft, 22, Input::Persisted(3));
    let [Output::Apply(entries)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(
        entries.iter().map(|entry| &entry.payload).collect::<Vec<_>>(),
        [&Payload::Command(command("a"))]
    );
    let outputs = step(&mut raft, 23, Input::Persisted(4));
    let [Output::Apply(entries)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(entries.len(), 2);
    assert_eq!(raft.applied().index, LogIndex::new(4));
}

#[test]
fn log_time_never_goes_back() {
    let mut raft = leader();
    step(&mut raft, 50, Input::Propose(vec![command("a").into()]));
    let outputs = step(&mut raft, 40, Input::Propose(vec![command("b").into()]));
    let [Output::Persist { write, .. }] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(write.entries[0].time, Timestamp::new(50));
}

#[test]
fn the_first_entry_of_a_term_commits_those_of_earlier_terms() {
    let last = EntryId { term: Term::new(3), index: LogIndex::new(7) };
    let mut initial = InitialState::from_snapshot(last, Timestamp::default(), Membership::alone(ME));
    initial.hard_state.term = Term::new(3);
    let mut raft = alone(initial);
    step(&mut raft, 10, Input::Campaign);
    let outputs = step(&mut raft, 10, Input::Persisted(1));
    let [Output::Persist { write, .. }] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(write.entries[0].id, EntryId { term: Term::new(4), index: LogIndex::new(8) });
    assert_eq!(write.entries[0].payload, Payload::Noop);
}

#[test]
fn a_leader_with_a_failed_disk_steps_down() {
    let mut raft = leader();
    step(&mut raft, 20, Input::Propose(vec![command("a").into()]));
    assert_eq!(step(&mut raft, 20, Input::PersistFailed), []);
    let refused = step(&mut raft, 20, Input::Propose(vec![command("b").into()]));
    assert_eq!(refused, [Output::Refuse { commands: vec![command("b")], reason: ProposalError::Stopped }]);
}

#[test]
fn one_vote_of_three_is_no_quorum() {
    let voters = [1, 2, 3].map(MemberId::new).into();
    let mut raft = alone(InitialState::new_cluster(Membership { voters, ..Membership::default() }));
    step(&mut raft, 10, Input::Campaign);
    assert_eq!(step(&mut raft, 10, Input::Persisted(1)), []);
    assert_eq!(raft.role(), Role::Candidate);
}

/// Vote requests are sent as soon as the candidate's own vote is durable, so the responses may arrive before
/// the candidate receives `Input::Persisted`.
#[test]
fn votes_of_others_do_not_replace_its_own_durable_vote() {
    let voters = [1, 2, 3].map(MemberId::new);
    let mut raft =
        alone(InitialState::new_cluster(Membership { voters: voters.into(), ..Membership::default() }));
    step(&mut raft, 10, Input::Campaign);
    let boot = raft.boot();
    for from in &voters[1..] {
        let message = Message::VoteResponse { boot, granted: true };
        let vote = Envelope { from: *from, to: ME, term: Term::new(1), message };
        assert_eq!(step(&mut raft, 10, Input::Receive(vote)), []);
    }
    assert_eq!(raft.role(), Role::Candidate);
    step(&mut raft, 10, Input::Persisted(1));
    assert_eq!(raft.role(), Role::Leader);
}

const OTHER: MemberId = MemberId::new(2);

/// Creates a leader that is the only voter, and has a learner.
fn leader_of_another() -> Raft {
    let membership = Membership {
        learners: [OTHER].into(),
        contacts: [ME, OTHER].map(|member| (member, MemberAddresses::default())).into(),
        ..Membership::alone(ME)
    };
    let mut raft = alone(InitialState::new_cluster(membership));
    step(&mut raft, 10, Input::Campaign);
    step(&mut raft, 10, Input::Persisted(1));
    step(&mut raft, 10, Input::Persisted(2));
    assert_eq!(raft.role(), Role::Leader);
    raft
}

fn from_other(message: Message) -> Input {
    Input::Receive(Envelope { from: OTHER, to: ME, term: Term::new(1), message })
}

fn matched(index: u64) -> Input {
    let outcome = AppendOutcome::Matched(LogIndex::new(index));
    let lease_until = Timestamp::default();
    from_other(Message::AppendResponse { outcome, round: 0, lease_until, space: u64::MAX })
}

#[test]
fn the_commit_index_goes_with_the_next_entries_or_with_a_flush() {
    let mut raft = leader_of_another();
    step(&mut raft, 20, matched(1));
    let sent = |outputs: &[Output]| {
        let sent = outputs.iter().filter_map(|output| match output {
            Output::Send { envelope, .. } => Some(envelope.message.clone()),
            _ => None,
        });
        sent.collect::<Vec<_>>()
    };
    let upto = |index| EntryId { term: Term::new(1), index: LogIndex::new(index) };
    assert_eq!(sent(&step(&mut raft, 20, Input::Flush)), [Message::Committed { upto: upto(1) }]);

    step(&mut raft, 21, Input::Propose(vec![command("a").into()]));
    step(&mut raft, 21, Input::Persisted(3));
    assert_eq!(sent(&step(&mut raft, 21, matched(2))), []);
    let next = sent(&step(&mut raft, 22, Input::Propose(vec![command("b").into()])));
    assert!(matches!(&next[..], [Message::Append { committed, .. }] if committed.get() == 2), "{next:?}");
    assert_eq!(sent(&step(&mut raft, 22, Input::Flush)), []);

    step(&mut raft, 23, Input::Persisted(4));
    assert_eq!(sent(&step(&mut raft, 23, Input::Flush)), [], "the follower lacks the committed entry");
    step(&mut raft, 23, matched(3));
    assert_eq!(sent(&step(&mut raft, 23, Input::Flush)), [Message::Committed { upto: upto(3) }]);
    assert_eq!(sent(&step(&mut raft, 23, Input::Flush)), []);
}

#[test]
fn a_leader_does_not_wait_for_proposals_that_an_earlier_leader_accepted() {
    let mut raft = leader_of_another();
    let forward = |first, applied_sequence, commands: &[&str]| {
        let commands = commands.iter().map(|text| Command(command(text))).collect();
        from_other(Message::Forward {
            boot: BootId::new(5),
            first,
            applied_sequence,
            commands,
            deadline: None,
        })
    };
    let taken = |outputs: &[Output]| {
        let entries = outputs.iter().filter_map(|output| match output {
            Output::Persist { write, .. } => Some(write.entries.len()),
            _ => None,
        });
        entries.sum::<usize>()
    };
    assert_eq!(taken(&step(&mut raft, 20, forward(1, 0, &["a"]))), 1);
    assert_eq!(taken(&step(&mut raft, 21, forward(3, 0, &["c"]))), 0, "the second proposal is missing");
    // An earlier leader has accepted `b`, and it is applied by now.
    assert_eq!(taken(&step(&mut raft, 22, forward(3, 2, &["c"]))), 1);
}

proptest! {
    /// Whatever inputs came before, `commit_at_once` must leave the same state as `Propose` followed by
    /// `Persisted`.
    #[test]
    fn a_commit_at_once_is_a_proposal_that_is_durable_at_once(
        steps in proptest::collection::vec((0..8, 0_u64..100), 1..40),
    ) {
        let mut raft = alone(only_member());
        for (kind, now) in steps {
            let next = raft.writes.next_sequence();
            let proposal = Input::Propose(vec![command("a").into()]);
            let other = match kind {
                0 => Input::Campaign,
                1 => Input::Tick,
                2 => Input::Read { token: now },
                3 => proposal,
                4 | 5 => Input::Persisted(next - 1),
                _ => {
                    let mut stepped = raft.clone();
                    if let Ok((sequence, entry)) = raft.commit_at_once(Timestamp::new(now), command("a")) {
                        prop_assert_eq!(sequence, next);
                        step(&mut stepped, now, proposal);
                        prop_assert_eq!(step(&mut stepped, now, Input::Persisted(next)), [Output::Apply(vec![entry])]);
                    }
                    prop_assert_eq!(&raft, &stepped);
                    continue;
                }
            };
            step(&mut raft, now, other);
        }
    }
}

#[test]
fn commits_at_once_only_while_it_is_idle() {
    let mut raft = leader();
    let (_, entry) = raft.commit_at_once(Timestamp::new(20), command("a")).unwrap();
    assert_eq!(entry.id, raft.applied());
    step(&mut raft, 21, Input::Propose(vec![command("b").into()]));
    assert_eq!(raft.commit_at_once(Timestamp::new(22), command("c")), Err(command("c")));
}

#[test]
fn an_acknowledgement_of_entries_that_were_never_sent_is_a_fault() {
    let mut raft = leader_of_another();
    let outputs = step(&mut raft, 20, matched(7));
    assert!(matches!(outputs[..], [Output::Fault { member: OTHER, .. }]), "{outputs:?}");
    assert_eq!(raft.matched(OTHER), Some(LogIndex::default()));
}

#[test]
fn no_leader_can_overwrite_a_committed_entry() {
    let mut raft = leader_of_another();
    let committed = raft.last();
    assert_eq!(raft.committed(), committed.index);

    let id = EntryId { term: Term::new(2), ..committed };
    let message = Message::Append {
        prev: EntryId::default(),
        entries: vec![Entry { id, time: Timestamp::new(20), proposal_id: None, payload: Payload::Noop }],
        committed: id.index,
        matched: LogIndex::default(),
        round: 0,
        clock: Timestamp::new(20),
    };
    let outputs =
        step(&mut raft, 20, Input::Receive(Envelope { from: OTHER, to: ME, term: id.term, message }));
    assert!(
        outputs.iter().any(|output| matches!(output, Output::Fault { member: OTHER, .. })),
        "{outputs:?}"
    );
    assert_eq!(raft.last(), committed);
}
