//! Registrations and v3 leases get time to be renewed after each kind of outage, and other keys do not.

use spinney::Key;
use spinney::cluster::MemberId;
use spinney::internals::codec;
use spinney::internals::raft::Role;
use spinney::internals::replica::{ReplicaConfig, ReplicaInput};
use spinney::internals::tree::v3::Action;
use spinney::internals::tree::{Command, Facts, Operation, Purpose, PutCommand, PutMode, Transaction, Value};

use crate::replicas::Replicas;
use crate::support::v3;

const FIRST: MemberId = MemberId::new(1);
const TTL_MS: u64 = 4_000;
const GRACE_MS: u64 = TTL_MS + 10_000;
const LONG_OUTAGE_MS: u64 = 60_000;

/// The keys that [`write_keys`] writes, and those among them that outlast an outage.
const ALL: [&str; 3] = ["/leased", "/plain", "/registered"];
const PROTECTED: [&str; 2] = ["/leased", "/registered"];

/// Creates a cluster in which grace periods are enabled, and writes [`ALL`] keys.
fn start(members: usize) -> Replicas {
    let mut replicas = Replicas::alone(ReplicaConfig::default());
    for _ in 1..members {
        replicas.add_voter(FIRST);
    }
    run(&mut replicas, &Command::EnableGrace);
    write_keys(&mut replicas);
    replicas
}

fn write_keys(replicas: &mut Replicas) {
    let grant = Action::Grant { id: 1, ttl_s: TTL_MS / 1_000 };
    for action in [Action::Enable, grant, v3::txn_of([v3::put_with_lease("/leased", "", 1)])] {
        run(replicas, &Command::V3(Box::new(action.into())));
    }
    for put in [set("/plain"), refresh("/plain"), set("/registered")] {
        run(replicas, &Command::Put(put));
    }
    run(replicas, &registering([refresh("/registered")]));
}

fn set(key: &str) -> PutCommand {
    let key = Key::parse(key).unwrap();
    PutCommand {
        key,
        mode: PutMode::Set,
        value: Value::default(),
        ttl_ms: Some(TTL_MS),
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    }
}

fn refresh(key: &str) -> PutCommand {
    PutCommand { mode: PutMode::Update, refresh: true, ..set(key) }
}

fn registering<const N: usize>(puts: [PutCommand; N]) -> Command {
    Command::Transaction(Transaction {
        purpose: Purpose::Registration,
        ..Transaction::of(puts.map(Operation::Put).into())
    })
}

fn run(replicas: &mut Replicas, command: &Command) {
    let token = replicas.token();
    replicas.step(FIRST, ReplicaInput::Propose { token, command: codec::encode(command).into() });
    replicas.deliver(|_| false);
}

fn work_for(replicas: &mut Replicas, ms: u64) {
    replicas.pass(ms as usize / 10);
}

/// Runs the cluster until it has a leader, and for a tenth of a second more.
fn recover(replicas: &mut Replicas) {
    for _ in 0..1_000 {
        if replicas.members.values().any(|member| member.replica.raft().role() == Role::Leader) {
            return work_for(replicas, 100);
        }
        replicas.pass(1);
    }
    panic!("no leader is elected");
}

fn freeze_all(replicas: &mut Replicas, ms: u64) {
    replicas.skip(ms);
    recover(replicas);
}

fn lose_quorum(replicas: &mut Replicas, ms: u64) {
    replicas.pass_without_network(ms as usize / 10);
    recover(replicas);
}

/// Restarts the first member from a snapshot, and the others from their logs.
fn restart_all(replicas: &mut Replicas, ms: u64) {
    replicas.save(FIRST);
    replicas.skip(ms);
    let members: Vec<MemberId> = replicas.members.keys().copied().collect();
    for member in members {
        replicas.reopen(member);
    }
    recover(replicas);
}

/// Checks that all members have the same tree, and that it contains exactly the `expected` keys.
#[track_caller]
fn assert_keys(replicas: &Replicas, expected: &[&str]) {
    let root = replicas.members[&FIRST].replica.state().tree().root().clone();
    let keys: Vec<&str> = root.children().map(|node| node.key().as_str()).collect();
    assert_eq!(keys, expected);
    for member in replicas.members.values() {
        assert_eq!(*member.replica.state().tree().root(), root);
    }
}

#[test]
fn each_kind_of_outage_is_followed_by_one_grace_period() {
    for outage in [freeze_all, lose_quorum, restart_all] {
        // The shorter outage ends before the deadline, but too late for a holder that has to reconnect.
        for outage_ms in [TTL_MS - 1_000, 2 * TTL_MS] {
            let replicas = &mut start(3);
            outage(replicas, outage_ms);
            work_for(replicas, GRACE_MS - 200);
            assert_keys(replicas, &PROTECTED);
            work_for(replicas, 200);
            assert_keys(replicas, &[]);
        }
    }
}

#[test]
fn without_an_outage_all_keys_expire_at_their_deadline() {
    let replicas = &mut start(3);
    work_for(replicas, TTL_MS - 10);
    assert_keys(replicas, &ALL);
    work_for(replicas, 10);
    assert_keys(replicas, &[]);
}

#[test]
fn a_write_that_a_waking_leader_handles_before_its_tick_expires_no_registration() {
    let replicas = &mut start(3);
    replicas.skip(LONG_OUTAGE_MS);
    run(replicas, &Command::Put(refresh("/plain")));
    assert_keys(replicas, &PROTECTED);
}

#[test]
fn writes_to_a_leader_that_has_lost_its_quorum_do_not_hide_the_outage() {
    let replicas = &mut start(3);
    let command = codec::encode(&Command::Put(refresh("/missing")));
    for _ in 0..2 * TTL_MS / 100 {
        let token = replicas.token();
        replicas.step(FIRST, ReplicaInput::Propose { token, command: command.clone().into() });
        replicas.pass_without_network(10);
    }
    recover(replicas);
    assert_keys(replicas, &PROTECTED);
}

/// The second case is a limit that the manual states: the leader appends each write, so its log shows no gap.
#[test]
fn a_stalled_disk_counts_as_an_outage_unless_writes_keep_arriving() {
    for (has_writes, expected) in [(false, &PROTECTED[..]), (true, &[][..])] {
        let replicas = &mut start(1);
        replicas.member(FIRST).stalls = true;
        for _ in 0..2 * TTL_MS / 100 {
            if has_writes {
                run(replicas, &Command::Put(refresh("/missing")));
            }
            work_for(replicas, 100);
        }
        replicas.resume_syncs(FIRST);
        recover(replicas);
        assert_keys(replicas, expected);
    }
}

/// A member that forgot which checks have passed would repeat one too late, and take that for an outage.
#[test]
fn a_member_that_loads_a_snapshot_between_two_checks_agrees_with_the_others() {
    let replicas = &mut start(3);
    let follower = *replicas.members.keys().next_back().unwrap();
    work_for(replicas, TTL_MS * 7 / 10);
    replicas.save(follower);
    replicas.reopen(follower);

    work_for(replicas, TTL_MS * 2 / 10);
    assert_keys(replicas, &ALL);
    work_for(replicas, TTL_MS * 2 / 10);
    assert_keys(replicas, &[]);
}

#[test]
fn only_a_renewal_lets_a_key_outlast_more_than_three_outages() {
    for members in [1, 3] {
        let replicas = &mut start(members);
        for _ in 0..3 {
            restart_all(replicas, LONG_OUTAGE_MS);
            assert_keys(replicas, &PROTECTED);
        }
        run(replicas, &registering([refresh("/registered")]));
        restart_all(replicas, LONG_OUTAGE_MS);
        assert_keys(replicas, &["/registered"]);
    }
}

#[test]
fn a_log_without_the_enabling_command_runs_as_in_earlier_versions() {
    let replicas = &mut Replicas::alone(ReplicaConfig::default());
    write_keys(replicas);
    restart_all(replicas, LONG_OUTAGE_MS);
    assert_keys(replicas, &[]);
}

#[test]
fn a_key_that_replaces_a_registration_has_a_plain_ttl() {
    let replicas = &mut start(1);
    run(replicas, &Command::Put(set("/registered")));
    work_for(replicas, TTL_MS * 3 / 5);
    assert_keys(replicas, &ALL);
    freeze_all(replicas, LONG_OUTAGE_MS);
    assert_keys(replicas, &["/leased"]);
}

#[test]
fn a_refused_transaction_neither_begins_nor_ends_a_protection() {
    let replicas = &mut start(1);
    run(replicas, &registering([refresh("/plain"), set("/registered"), refresh("/missing")]));
    freeze_all(replicas, LONG_OUTAGE_MS);
    assert_keys(replicas, &PROTECTED);
}
