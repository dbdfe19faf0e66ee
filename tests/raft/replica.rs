//! Faults of a replica beside the core: on the disk of a running member, and during snapshot transfers.

use std::sync::Arc;
use std::time::Duration;

use crate::replicas::{Replicas, VALUE_BYTES, key_of, three_voters};
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::codec;
use spinney::internals::raft::{self, Change, Envelope, Message, ProposalError, Request};
use spinney::internals::replica::{
    BackgroundJob, CallerResponse, JobResult, Replica, ReplicaConfig, ReplicaInput, StartMode, WriteResult,
};
use spinney::internals::tree::Command;
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk, SnapshotReader, WalConfig, WalError};

const LEADER: MemberId = MemberId::new(1);

/// Small log segments, and snapshots in many chunks.
fn options() -> ReplicaConfig {
    ReplicaConfig {
        wal: WalConfig { segment_bytes: 16 << 10, ..WalConfig::default() },
        raft: raft::RaftConfig { chunk_bytes: 10_000, ..raft::RaftConfig::default() },
        ..ReplicaConfig::default()
    }
}

/// Creates a leader whose log begins with a snapshot, and a learner that needs the snapshot.
fn far_behind() -> (Replicas, MemberId) {
    let mut replicas = Replicas::alone(options());
    replicas.write(LEADER, 30);
    replicas.save(LEADER);
    let learner = replicas.add_learner(LEADER);
    replicas.write(LEADER, 3);
    (replicas, learner)
}

/// Like [`far_behind`], but the learner has received the whole snapshot and not checked it yet. A caller
/// there waits for a linearizable read with the returned token.
fn with_waiting_read() -> (Replicas, MemberId, u64) {
    let (mut replicas, learner) = far_behind();
    // This snapshot covers the whole log. So the core calls the read ready when it is installed.
    replicas.save(LEADER);
    replicas.member(learner).held = Some("check a snapshot");
    replicas.pass(20);
    let token = replicas.token();
    replicas.step(learner, ReplicaInput::Read { token });
    replicas.deliver(|_| false);
    assert!(
        !replicas.member(learner).responses.contains_key(&token),
        "the read is served without the snapshot"
    );
    (replicas, learner, token)
}

/// Delivers the next `count` chunks of a snapshot, and returns their offsets. All later messages stay in
/// flight.
fn chunks(replicas: &mut Replicas, count: usize) -> Vec<u64> {
    let mut chunks = Vec::new();
    for _ in 0..count {
        replicas.deliver(|envelope| matches!(envelope.message, Message::SnapshotChunk { .. }));
        let Some(envelope) = replicas.wire.pop_front() else { break };
        let Message::SnapshotChunk { offset, .. } = envelope.message else { break };
        chunks.push(offset);
        replicas.step(envelope.to, ReplicaInput::Receive(envelope));
    }
    chunks
}

/// Number of fsyncs during the check of a snapshot, before it gets its final name.
const SYNCS_OF_A_CHECK: u64 = 2;

#[test]
fn a_snapshot_that_cannot_be_renamed_is_sent_again_and_a_read_waits_for_it() {
    let (mut replicas, learner, token) = with_waiting_read();
    // The snapshot is valid, but the disk fails to rename it.
    let it = replicas.member(learner);
    it.held = None;
    it.disk.fail_sync(SYNCS_OF_A_CHECK);
    let checked = it.jobs.pop_front().unwrap().run();
    assert!(
        it.disk.names().unwrap().iter().any(|name| name.ends_with(".snap")),
        "the check failed too early"
    );
    replicas.step(learner, ReplicaInput::JobDone(checked));
    let it = replicas.member(learner);
    assert_eq!(it.replica.applied().index, LogIndex::default());
    assert!(!it.responses.contains_key(&token), "the read is served from an empty tree");
    replicas.pass(400);
    assert_eq!(replicas.applied(learner), replicas.applied(LEADER));
    let response = replicas.member(learner).responses.get(&token);
    assert!(matches!(response, Some(CallerResponse::Readable)), "{response:?}");
}

#[test]
fn a_read_that_waits_for_a_snapshot_is_refused_when_nothing_can_be_written() {
    let (mut replicas, learner, token) = with_waiting_read();
    replicas.step(learner, ReplicaInput::Synced(Err(WalError::Poisoned)));
    let checked = replicas.member(learner).jobs.pop_front().unwrap().run();
    replicas.step(learner, ReplicaInput::JobDone(checked));
    let it = replicas.member(learner);
    assert!(it.failure.is_some(), "the disk did not fail");
    assert_eq!(it.replica.applied().index, LogIndex::default());
    let response = it.responses.get(&token);
    assert!(
        matches!(response, Some(CallerResponse::Refused(ProposalError::Stopped))),
        "the response is {response:?} from an empty tree"
    );
}

#[test]
fn a_read_that_waits_for_an_unreadable_entry_is_refused() {
    let mut replicas = Replicas::alone(options());
    let learner = replicas.add_learner(LEADER);
    replicas.pass(20);
    // The learner has the entry on its disk and no longer in memory before it is committed.
    replicas.member(LEADER).stalls = true;
    let written = replicas.write(LEADER, 1)[0];
    replicas.deliver(|_| false);
    replicas.reopen(learner);
    replicas.pass(20);
    replicas.resume_syncs(LEADER);
    replicas.wire.clear();
    let token = replicas.token();
    replicas.step(learner, ReplicaInput::Read { token });
    replicas.deliver(|_| false);
    assert!(replicas.applied(learner) < replicas.applied(LEADER), "the learner knows of the commit");
    assert!(
        !replicas.member(learner).responses.contains_key(&token),
        "the read is served before the entry is applied"
    );

    let (segment, offset) = value_on(&replicas.member(learner).disk, written);
    replicas.member(learner).disk.flip_bit(&segment, offset * 8);
    replicas.pass(20);
    let it = replicas.member(learner);
    assert!(matches!(it.failure.as_deref(), Some(WalError::Damaged { .. })), "{:?}", it.failure);
    let response = it.responses.get(&token);
    assert!(
        matches!(response, Some(CallerResponse::Refused(ProposalError::Stopped))),
        "the response is {response:?} without the entry"
    );
}

/// Returns the segment, and the offset in it, of the value that the call with this token has written.
fn value_on(disk: &SimulatedDisk, token: u64) -> (String, usize) {
    let is_it = |bytes: &[u8]| bytes.iter().all(|byte| *byte == token as u8);
    let find = |name: String| Some((disk.content(&name).windows(VALUE_BYTES).position(is_it)?, name));
    let (offset, segment) =
        disk.names().unwrap().into_iter().find_map(find).expect("the value is in the log");
    (segment, offset)
}

#[test]
fn a_member_warns_if_the_leaders_snapshot_drops_its_edit_history() {
    // The log is too short to be kept for the learner.
    let mut replicas = Replicas::alone(ReplicaConfig { log_bytes: 64 << 10, log_grows: false, ..options() });
    let learner = replicas.add_learner(LEADER);
    replicas.write(LEADER, 1);
    replicas.pass(20);
    replicas.step(LEADER, ReplicaInput::Disconnected(learner));
    replicas.write(LEADER, 100);
    replicas.wire.clear();

    // The leader has space for the values, but not for their history.
    let disk = &replicas.member(LEADER).disk;
    disk.set_capacity(Some(disk.bytes() + 150 * VALUE_BYTES as u64));
    replicas.save(LEADER);
    assert!(replicas.member(LEADER).replica.history_warning().unwrap().contains("the disk is full"));

    replicas.step(LEADER, ReplicaInput::Connected(learner));
    replicas.pass(400);
    assert_eq!(replicas.applied(learner), replicas.applied(LEADER));
    assert!(replicas.member(learner).replica.history_warning().unwrap().contains("the leader's snapshot"));
}

#[test]
fn a_snapshot_transfer_continues_on_another_connection() {
    let (mut replicas, learner) = far_behind();
    let before = chunks(&mut replicas, 5);
    assert_eq!(before, [0, 10_000, 20_000, 30_000, 40_000]);

    // The connection breaks while a chunk is in flight.
    replicas.wire.clear();
    replicas.step(LEADER, ReplicaInput::Disconnected(learner));
    replicas.step(learner, ReplicaInput::Disconnected(LEADER));
    replicas.step(learner, ReplicaInput::Connected(LEADER));
    replicas.step(LEADER, ReplicaInput::Connected(learner));
    for _ in 0..10 {
        replicas.step(LEADER, ReplicaInput::Tick);
    }
    let after = chunks(&mut replicas, 100);
    assert_eq!(after.first(), Some(&50_000), "a chunk was sent twice");
    assert!(after.iter().all(|offset| *offset >= 50_000) && after.len() > 5, "{after:?}");
    replicas.pass(10);
    assert_eq!(replicas.applied(learner), replicas.applied(LEADER));
}

#[test]
fn a_snapshot_of_another_leader_does_not_overwrite_one_that_is_being_checked() {
    for is_checked_before in [true, false] {
        let (mut replicas, learner) = far_behind();
        replicas.member(learner).held = Some("check a snapshot");
        replicas.pass(20);
        let check = replicas.member(learner).jobs.pop_front().unwrap();
        // In one case the check is over, and the core does not know the result yet.
        let check: Result<JobResult, BackgroundJob> =
            if is_checked_before { Ok(check.run()) } else { Err(check) };

        // The next leader has a snapshot of the same entry.
        let snapshot = replicas.member(LEADER).replica.last_snapshot();
        let name = snapshot_of(&mut replicas, LEADER);
        let saved = replicas.member(LEADER).disk.content(&name);
        let term = Term::new(snapshot.term.get() + 1);
        let bytes = saved[..10_000].into();
        let chunk = Message::SnapshotChunk { snapshot, offset: 0, bytes, is_last: false };
        for message in [Message::SnapshotOffer { snapshot }, chunk] {
            let envelope = Envelope { from: MemberId::new(2), to: learner, term, message };
            replicas.step(learner, ReplicaInput::Receive(envelope));
        }
        replicas.step(learner, ReplicaInput::JobDone(check.unwrap_or_else(BackgroundJob::run)));

        assert_eq!(replicas.applied(learner), snapshot.index, "{is_checked_before}");
        let installed = replicas.member(learner).disk.content(&name);
        SnapshotReader::new(&installed[..], &name).unwrap().verify().unwrap();
    }
}

/// Returns the file name of the member's newest snapshot.
fn snapshot_of(replicas: &mut Replicas, member: MemberId) -> String {
    let names = replicas.member(member).disk.names().unwrap();
    names.into_iter().rfind(|name| name.ends_with(".snap")).expect("there is a snapshot")
}

#[test]
fn a_corrupt_snapshot_of_a_leader_is_saved_again() {
    let (mut replicas, learner) = far_behind();
    let name = snapshot_of(&mut replicas, LEADER);
    let before = replicas.member(LEADER).disk.content(&name);
    replicas.member(LEADER).disk.flip_bit(&name, before.len() * 4);
    replicas.pass(100);
    assert_eq!(
        replicas.applied(learner),
        LogIndex::default(),
        "the learner has installed a corrupt snapshot"
    );
    replicas.pass(300);
    assert_eq!(replicas.applied(learner), replicas.applied(LEADER));
    // The leader's own snapshot is valid again.
    let name = snapshot_of(&mut replicas, LEADER);
    let saved = replicas.member(LEADER).disk.content(&name);
    SnapshotReader::new(&saved[..], name).unwrap().verify().unwrap();
}

#[test]
fn a_missing_snapshot_is_saved_again_and_not_requested_all_the_time() {
    let (mut replicas, learner) = far_behind();
    let name = snapshot_of(&mut replicas, LEADER);
    replicas.member(LEADER).disk.remove(&name).unwrap();
    replicas.member(LEADER).held = Some("save a snapshot");
    replicas.pass(200);
    assert_eq!(replicas.applied(learner), LogIndex::default());
    replicas.member(LEADER).held = None;
    let saved = replicas.member(LEADER).jobs.pop_front().expect("the snapshot is saved again").run();
    replicas.step(LEADER, ReplicaInput::JobDone(saved));
    replicas.pass(200);
    assert_eq!(replicas.applied(learner), replicas.applied(LEADER));
}

#[test]
fn a_leader_with_a_corrupt_log_fails_and_sends_no_corrupt_entry() {
    // The cache is small, so entries for other members are read from the disk.
    let mut options = options();
    options.raft.cache_bytes = 1_000;
    let mut replicas = Replicas::alone(options);
    let learner = replicas.add_learner(LEADER);
    replicas.pass(20);
    let before = replicas.applied(learner);
    assert_eq!(before, replicas.applied(LEADER));

    replicas.write(LEADER, 30);
    replicas.wire.clear();
    let segments: Vec<_> = replicas
        .member(LEADER)
        .disk
        .names()
        .unwrap()
        .into_iter()
        .filter(|name| name.ends_with(".wal"))
        .collect();
    assert!(segments.len() > 5, "{segments:?}");
    // A bit of a value in the third segment.
    replicas.member(LEADER).disk.flip_bit(&segments[2], 6_000 * 8);
    replicas.pass(100);
    let failure = replicas.member(LEADER).failure.clone();
    assert!(matches!(failure.as_deref(), Some(WalError::Damaged { .. })), "{failure:?}");
    assert!(replicas.applied(learner) > before, "entries before the corruption are sent");
    assert!(replicas.applied(learner) < replicas.applied(LEADER));
}

#[test]
fn the_only_member_that_is_left_responds_to_each_caller_with_its_own_write() {
    let mut options = options();
    options.raft.uncommitted_bytes = 13_000;
    let mut replicas = Replicas::alone(options);
    let learner = replicas.add_learner(LEADER);
    replicas.pass(20);

    // Nothing becomes durable or committed. So the forwarded writes of the learner leave space for only one
    // more.
    replicas.member(LEADER).stalls = true;
    replicas.write(learner, 3);
    replicas.deliver(|_| false);
    let mut tokens = replicas.write(LEADER, 2);
    let changes = vec![Change::Remove(learner)];
    let token = replicas.token();
    replicas.step(
        LEADER,
        ReplicaInput::LeaderRequest { token, request: Request::Change { changes, expected: None } },
    );
    assert!(replicas.member(LEADER).replica.raft().membership().is_alone(LEADER), "there are other members");
    tokens.extend(replicas.write(LEADER, 1));
    replicas.resume_syncs(LEADER);
    tokens.extend(replicas.write(LEADER, 1));
    // Writes that found no space are forwarded again.
    replicas.pass(100);

    for token in tokens {
        let response = replicas.member(LEADER).responses.get(&token);
        let Some(CallerResponse::Written { result: Ok(WriteResult::One(change)) }) = response else {
            panic!("{token}: {response:?}")
        };
        assert_eq!(change.key(), &key_of(token), "the response to {token}");
    }
}

#[test]
fn a_batch_of_proposals_may_be_larger_than_a_log_record() {
    let mut replicas = Replicas::alone(options());
    let followers = [(); 2].map(|()| replicas.add_voter(LEADER));
    let leader = replicas.member(LEADER).replica.raft();
    assert!(leader.membership().voters.len() == 3 && leader.has_healthy_peer_quorum());

    for member in [LEADER, followers[0]] {
        let tokens = replicas.write_together(member, 3 * options().wal.segment_bytes as usize / VALUE_BYTES);
        replicas.pass(100);
        for token in tokens {
            let response = replicas.member(member).responses.get(&token);
            assert!(
                matches!(response, Some(CallerResponse::Written { result: Ok(_) })),
                "{member}: {response:?}"
            );
        }
    }
}

#[test]
fn a_member_that_loses_power_while_it_rejoins_is_the_old_one_or_the_new_one_with_its_data() {
    let new_id = MemberId::new(1 << 40);
    for operations in 0..1_000 {
        let mut replicas = Replicas::alone(options());
        replicas.write(LEADER, 10);
        replicas.save(LEADER);
        replicas.write(LEADER, 10);
        replicas.step(LEADER, ReplicaInput::Retire);
        let it = replicas.member(LEADER);
        let applied = it.replica.applied();
        it.disk.stop_after(operations);
        it.replica.rejoin(new_id, operations, &mut Vec::new());
        let disk: Arc<dyn Disk> = Arc::new(it.disk.power_loss(operations));
        let identity = Recovery::scan(Arc::clone(&disk)).unwrap().identity().unwrap();
        let reopened = Replica::open(disk, options(), identity, StartMode::Join, 1).unwrap();
        assert_eq!(reopened.raft().last(), applied, "after {operations} operations");
        if identity.member == new_id {
            assert_eq!(reopened.state().tree().file_count(), 20);
        }
        if !it.disk.has_stopped() {
            return assert!(identity.member == new_id && operations > 5);
        }
    }
    panic!("the member never rejoins");
}

/// Peers learn the boot id as soon as the member has rejoined, and then refuse a lower one.
#[test]
fn a_member_that_loses_power_right_after_it_rejoins_starts_with_a_higher_boot_id() {
    for seed in 0..20 {
        let mut replicas = Replicas::alone(options());
        replicas.write(LEADER, 1);
        replicas.step(LEADER, ReplicaInput::Retire);
        let it = replicas.member(LEADER);
        it.replica.rejoin(MemberId::new(1 << 40), seed, &mut Vec::new());

        let disk = Arc::new(it.disk.durable());
        let reopened = Replica::open(disk, options(), it.replica.identity(), StartMode::Join, !seed).unwrap();
        assert!(reopened.raft().boot() > it.replica.raft().boot(), "seed {seed}");
    }
}

#[test]
fn an_old_copy_stops_when_it_applies_a_write_of_a_later_start() {
    let (mut replicas, [second, _]) = three_voters();
    let old = replicas.member(second).disk.copy();
    for _ in 0..2 {
        replicas.reopen(second);
        replicas.pass(20);
        replicas.write(second, 1);
        replicas.pass(20);
    }

    // The next leader does not know what the member has acknowledged.
    replicas.member(second).disk = old;
    replicas.reopen(second);
    replicas.reopen(LEADER);
    replicas.pass(200);
    assert!(replicas.member(second).replica.raft().is_stopped());
}

#[test]
fn a_no_op_in_place_of_a_command_means_no_space_only_before_the_deadline() {
    let (mut replicas, [follower, _]) = three_voters();
    let mut response_after = |delay_ms| {
        let token = replicas.write_within(follower, 1, Duration::from_millis(100))[0];
        let mut forward = replicas.wire.pop_front().unwrap();
        let Message::Forward { commands, .. } = &mut forward.message else { panic!("{forward:?}") };
        commands[0].0 = codec::encode(&Command::Expire).into();
        replicas.step(LEADER, ReplicaInput::Receive(forward));
        replicas.skip(delay_ms);
        replicas.deliver(|_| false);
        replicas.pass(20);
        replicas.member(follower).responses[&token].clone()
    };

    let early = response_after(0);
    assert!(matches!(&early, CallerResponse::NoSpace(why) if why.contains("tree_bytes")), "{early:?}");
    let late = response_after(101);
    assert!(matches!(late, CallerResponse::Refused(ProposalError::Late)), "{late:?}");
}

#[test]
fn the_caller_of_an_undecodable_command_gets_a_response() {
    let (mut replicas, _) = three_voters();
    let token = replicas.token();
    replicas.step(LEADER, ReplicaInput::Propose { token, command: Arc::from([0xff; 4]) });
    replicas.deliver(|_| false);
    let leader = replicas.member(LEADER);
    assert!(leader.failure.is_some() && matches!(leader.responses[&token], CallerResponse::Unknown));
}
