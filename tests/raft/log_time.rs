//! Log time of replicas whose wall clocks differ, or whose messages are late.

use std::time::Duration;

use crate::replicas::{FIRST, Replicas, three_voters};
use spinney::cluster::MemberId;
use spinney::internals::codec;
use spinney::internals::raft::{Envelope, Message, Role};
use spinney::internals::replica::{CallerResponse, ReplicaConfig, ReplicaInput};
use spinney::internals::tree::Command;

const HOUR: Duration = Duration::from_secs(3600);

/// Ticks after which a member votes again, when it has started or heard a leader.
const UNTIL_VOTES: usize = 300;

/// Lets `member` win an election. Returns the messages that `is_held` selects, without delivering them.
fn elect(replicas: &mut Replicas, member: MemberId, is_held: impl Fn(&Envelope) -> bool) -> Vec<Envelope> {
    replicas.pass_without_network(UNTIL_VOTES);
    replicas.step(member, ReplicaInput::Campaign);
    let held = replicas.deliver_except(is_held);
    assert_eq!(replicas.member(member).replica.raft().role(), Role::Leader);
    held
}

fn is_append(envelope: &Envelope) -> bool {
    matches!(envelope.message, Message::Append { .. })
}

/// Returns how far the log time of `member` is ahead of the true time, in milliseconds.
fn ahead_ms(replicas: &Replicas, member: MemberId) -> i128 {
    let known = replicas.members[&member].replica.known_log_time(replicas.reading(member)).unwrap();
    i128::from(known.get()) - i128::from(replicas.now().get())
}

/// A member that kept this time would make log time jump ahead as the leader, and keys would expire early.
#[test]
fn members_forget_the_time_of_a_leader_that_committed_nothing() {
    let (mut replicas, [second, third]) = three_voters();
    let learner = replicas.add_learner(FIRST);
    replicas.pass(100);
    // After an outage of all members, the first leader starts from its wall clock. Only the learner hears it.
    for member in [FIRST, second, third, learner] {
        replicas.reopen(member);
    }
    replicas.member(FIRST).wall_ahead = HOUR;
    elect(&mut replicas, FIRST, |envelope| is_append(envelope) && envelope.to != learner);
    assert_eq!([FIRST, learner].map(|member| ahead_ms(&replicas, member)), [3_600_000; 2]);

    elect(&mut replicas, second, |envelope| [FIRST, learner].contains(&envelope.to));
    replicas.pass(100);
    // The new leader has recorded a small lag before the restart.
    let ahead = ahead_ms(&replicas, second);
    assert!((-100..=0).contains(&ahead), "{ahead}");
    assert_eq!([FIRST, learner].map(|member| ahead_ms(&replicas, member)), [ahead; 2]);

    elect(&mut replicas, FIRST, |_| false);
    assert_eq!([FIRST, second, third, learner].map(|member| ahead_ms(&replicas, member)), [ahead; 4]);
}

/// Otherwise log time would jump ahead with the next leader, and a lock could have two holders.
#[test]
fn followers_go_back_with_a_leader_whose_clock_has_stopped() {
    let (mut replicas, [second, third]) = three_voters();
    for _ in 0..16 {
        replicas.suspend(FIRST, 250);
        replicas.pass(20);
    }
    assert_eq!([FIRST, second, third].map(|member| ahead_ms(&replicas, member)), [-4_000; 3]);
    elect(&mut replicas, second, |_| false);
    assert_eq!([FIRST, second, third].map(|member| ahead_ms(&replicas, member)), [-4_000; 3]);
}

/// Makes log time lag by 4 s, writes a key with a TTL of 12 s if `has_ttl`, and restarts all members from their
/// snapshots. Returns how far log time is ahead afterwards.
fn ahead_ms_after_restart(has_ttl: bool) -> i128 {
    let (mut replicas, [second, third]) = three_voters();
    replicas.suspend(FIRST, 4_000);
    let key = has_ttl.then(|| replicas.write_with_ttl(FIRST, 12_000));
    replicas.pass(20);
    for member in [FIRST, second, third] {
        replicas.save(member);
        replicas.reopen(member);
    }

    elect(&mut replicas, second, |_| false);
    if let Some(key) = key {
        let exists = |replicas: &Replicas| replicas.members[&second].replica.state().tree().get(&key).is_ok();
        replicas.pass(1_199 - 20 - UNTIL_VOTES);
        assert!(exists(&replicas), "the key has expired early");
        replicas.pass(20);
        assert!(!exists(&replicas), "the outage must count towards the TTL");
    }
    ahead_ms(&replicas, second)
}

#[test]
fn a_restart_of_all_members_keeps_the_lag_of_log_time() {
    assert!((-4_100..=-4_000).contains(&ahead_ms_after_restart(true)));
}

#[test]
fn log_time_catches_up_at_a_restart_if_no_key_has_a_deadline() {
    assert_eq!(ahead_ms_after_restart(false), 0);
}

/// The next leader continues from an earlier time, so a key that it writes would expire early.
#[test]
fn the_time_of_a_truncated_entry_does_not_return_in_a_later_term() {
    let (mut replicas, [second, third]) = three_voters();
    replicas.suspend(second, 60_000);
    // No other member receives this write. The earlier entries of its term stay in the log.
    replicas.write(FIRST, 1);
    elect(&mut replicas, second, |_| false);
    replicas.pass(20);
    assert_eq!([FIRST, second, third].map(|member| ahead_ms(&replicas, member)), [-60_000; 3]);

    elect(&mut replicas, FIRST, |_| false);
    assert_eq!([FIRST, second, third].map(|member| ahead_ms(&replicas, member)), [-60_000; 3]);
}

/// The messages set the member's log time back by more than the timeout of the write.
#[test]
fn a_write_succeeds_at_a_member_that_gets_late_messages_of_a_new_leader() {
    let (mut replicas, [second, _]) = three_voters();
    let late = elect(&mut replicas, second, |envelope| envelope.to == FIRST);
    replicas.skip(100_000);
    late.into_iter().filter(is_append).for_each(|append| replicas.step(FIRST, ReplicaInput::Receive(append)));
    assert_eq!(replicas.member(FIRST).replica.raft().leader(), Some(second));
    assert_eq!(ahead_ms(&replicas, FIRST), -100_000);

    let token = replicas.write_together(FIRST, 1)[0];
    replicas.pass(100);
    assert_eq!(ahead_ms(&replicas, FIRST), 0);
    let response = &replicas.member(FIRST).responses[&token];
    assert!(matches!(response, CallerResponse::Written { .. }), "{response:?}");
}

/// The entry may be one of an earlier leader whose clock was ahead, and the next leader may not have it.
#[test]
fn the_time_of_an_uncommitted_entry_does_not_become_log_time() {
    let mut replicas = Replicas::alone(ReplicaConfig::default());
    let learner = replicas.add_learner(FIRST);
    replicas.pass(20);
    replicas.member(FIRST).stalls = true;
    replicas.write(FIRST, 1);

    let mut append = replicas.wire.pop_front().unwrap();
    let Message::Append { entries, clock, .. } = &mut append.message else { panic!("{append:?}") };
    let (leader_time, entry) = (*clock, entries[0].id);
    entries[0].time = leader_time.after(HOUR);
    replicas.step(learner, ReplicaInput::Receive(append));

    let reading = replicas.reading(learner);
    let replica = &replicas.member(learner).replica;
    assert!(replica.raft().last() == entry && replica.raft().committed() < entry.index);
    assert_eq!(replica.known_log_time(reading), Some(leader_time));
}

/// The process may be killed before its next flush, and the entry survives that.
#[test]
fn the_lag_is_recorded_before_an_entry_is_appended() {
    let mut replicas = Replicas::alone(ReplicaConfig::default());
    replicas.suspend(FIRST, 4_000);
    let reading = replicas.reading(FIRST);
    let command = codec::encode(&Command::Expire).into();
    replicas.member(FIRST).replica.step(
        reading,
        ReplicaInput::Propose { token: 1, command },
        &mut Vec::new(),
    );

    let file = replicas.member(FIRST).disk.content("clock-lag");
    assert!(u64::from_le_bytes(file[8..16].try_into().unwrap()) >= 4_000);
}
