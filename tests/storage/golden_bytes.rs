//! Golden bytes of all encoded types: later versions must be able to read them.
//!
//! `src/consensus/wal` has golden bytes for segments, records and snapshot files. If a test here fails, the format has
//! changed. It then needs a new version number and a reader for the old version.

use std::fmt::Debug;
use std::fs;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::cluster::{LogIndex, MemberId, Term};
use spinney::internals::BootId;
use spinney::internals::codec::{decode, encode};
use spinney::internals::dedup::AppliedProposals;
use spinney::internals::entry::{
    Entry, EntryId, HardState, LogAppend, LogPosition, MemberAddresses, Membership, Payload, ProposalId,
};
use spinney::internals::raft::{
    self, AppendOutcome, Envelope, LeaderError, LeaderResponse, Message, Request,
};
use spinney::internals::replica::ClockReading;
use spinney::internals::replica::wire::{self, Extras, SpaceReport};
use spinney::internals::tree::{
    AdvanceIndex, AttributedTransaction, Attribution, Check, Command, Condition, CreateInOrder, Delete,
    Expect, Facts, NodeImages, Operation, Purpose, PutCommand, PutMode, Role, Transaction, Tree, Value,
};
use spinney::{Index, Store, Timestamp};

use crate::support::{backup_of, directory, hex, key, register, small_builder, wait_until};

/// Checks that `value` has this encoding, and that it can be decoded.
fn assert_golden<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, bytes: &str) {
    assert_eq!(hex(&encode(value)), bytes.replace(' ', ""), "{value:?}");
    assert_eq!(&decode::<T>(&encode(value)).unwrap(), value);
}

fn put(mode: PutMode) -> PutCommand {
    PutCommand {
        key: key("/a"),
        mode,
        value: Value::new(*b"v"),
        ttl_ms: None,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::UNRECORDED,
    }
}

#[test]
fn commands() {
    assert_golden(&Command::Put(put(PutMode::Set)), "00022f61000176000000");
    assert_golden(
        &Command::Put(PutCommand { ttl_ms: Some(30_000), dir: true, ..put(PutMode::Create) }),
        "00022f6101017601fb30750100",
    );
    assert_golden(
        &Command::Put(PutCommand { ttl_ms: Some(1), refresh: true, ..put(PutMode::Update) }),
        "00022f6102017601010001",
    );
    let condition = Condition { value: Some(Value::new(*b"w")), index: Some(Index::new(300)) };
    assert_golden(&Command::Put(put(PutMode::KeepLease)), "00022f61040176000000");
    assert_golden(&Command::Put(put(PutMode::Swap(condition.clone()))), "00022f610301017701fb2c010176000000");
    let delete = Delete { key: key("/a/b"), dir: true, recursive: false, condition: None };
    assert_golden(&Command::Delete(delete.clone()), "01042f612f62010000");
    assert_golden(
        &Command::Delete(Delete { condition: Some(condition), ..delete.clone() }),
        "01042f612f6201000101017701fb2c01",
    );
    let create = CreateInOrder {
        directory: key("/q"),
        value: Value::default(),
        ttl_ms: None,
        dir: false,
        facts: Facts::UNRECORDED,
    };
    assert_golden(&Command::CreateInOrder(create.clone()), "02022f71000000");
    let check = |expect| Check { key: key("/c"), expect };
    let unchanged = check(Expect::Unchanged { since: Index::new(300), nodes: 5 });
    assert_golden(
        &Command::Transaction(Transaction {
            checks: vec![unchanged],
            operations: Vec::new(),
            purpose: Purpose::Unstated,
        }),
        "0301022f6304fb2c010500",
    );
    let store = spinney::Store::in_memory();
    let image = spinney::internals::tree::ContentImage::of(&store.set("/c", "x").unwrap().node, 99).unwrap();
    assert_golden(&check(Expect::Content(image)), "022f63050b0001000000630100000078");
    let checks =
        [Expect::Present, Expect::Absent, Expect::Value(Value::new(*b"x")), Expect::Index(Index::new(7))];
    let transaction = Transaction {
        checks: checks.map(check).into(),
        operations: vec![
            Operation::Put(put(PutMode::Set)),
            Operation::Delete(delete),
            Operation::CreateInOrder(create.clone()),
        ],
        purpose: Purpose::Unstated,
    };
    assert_golden(
        &Command::Transaction(transaction),
        "0304022f6300022f6301022f63020178022f6303070300022f6100017600000001042f612f6201000002022f71000000",
    );
    assert_golden(&Command::Expire, "04");
    assert_golden(&Command::EnableGrace, "09");
    assert_golden(&Command::EnablePruning, "0a");
    let renewal =
        PutCommand { ttl_ms: Some(1), refresh: true, value: Value::new([0xff]), ..put(PutMode::Update) };
    assert_golden(&Command::Put(renewal), "00022f610201ff01010001");
    let operations = vec![Operation::CreateInOrder(create)];
    let transaction = Transaction { purpose: Purpose::Unstated, ..Transaction::of(operations) };
    assert_golden(
        &Command::AdvanceIndex(AdvanceIndex { transaction, to: Index::new(300) }),
        "05000102022f71000000fb2c01",
    );
    let attribution =
        Attribution { author: Some(spinney::Author::User("u".to_owned())), note: Some("n".to_owned()) };
    assert_golden(
        &Command::from(AttributedTransaction { attribution, ..AttributedTransaction::default() })
            .without_statements(|_| None),
        "060000000100017501016e",
    );
}

#[test]
fn commands_with_facts_and_purposes() {
    for (role, flags) in [(Role::Data, 2), (Role::KeptAlive, 4), (Role::QueuePart, 6), (Role::InQueue, 8)] {
        let file = PutCommand { facts: Facts::of(role), ..put(PutMode::Replace) };
        assert_golden(&Command::Put(file.clone()), &format!("00022f61 06 0176 00 {flags:02x} 00"));
        let secret_dir = PutCommand { facts: file.facts.secret_if(true), dir: true, ..file };
        assert_golden(&Command::Put(secret_dir), &format!("00022f61 06 0176 00 {:02x} 00", flags + 0x11));
    }
    assert!(decode::<Command>(b"\x00\x02/a\x00\x01v\x00\x0a\x00").is_err(), "an unknown role");
    let omitting = PutCommand { omits_value: true, ..PutCommand::set(key("/a"), Value::default()) };
    assert_golden(&Command::Put(omitting), "00022f61 00 00 00 82 00");

    let create = CreateInOrder {
        directory: key("/q"),
        value: Value::default(),
        ttl_ms: None,
        dir: false,
        facts: Facts::DATA,
    };
    let purposes = [
        Purpose::Edit,
        Purpose::Entries,
        Purpose::Push,
        Purpose::Claim,
        Purpose::Registration,
        Purpose::Cleanup,
    ];
    for (purpose, number) in purposes.into_iter().zip(1..) {
        let transaction =
            Transaction { purpose, ..Transaction::of(vec![Operation::CreateInOrder(create.clone())]) };
        assert_golden(&Command::Transaction(transaction), &format!("03 00 02 03{number:02x} 02022f71000002"));
    }
}

#[test]
fn a_renewal_for_a_member_of_0_11_has_the_marker_of_a_registration() {
    let renewal = PutCommand {
        ttl_ms: Some(1),
        refresh: true,
        facts: Facts::of(Role::KeptAlive),
        ..put(PutMode::Update)
    };
    let transaction =
        Transaction { purpose: Purpose::Registration, ..Transaction::of(vec![Operation::Put(renewal)]) };
    assert_golden(
        &Command::Transaction(transaction).without_statements(|_| None),
        "03 00 01 00022f610201ff01010001",
    );
}

#[test]
fn log_appends() {
    let id = EntryId { term: Term::new(2), index: LogIndex::new(1000) };
    let proposal_id = ProposalId { member: MemberId::new(3), boot: BootId::new(300), sequence: 5 };
    let entry =
        |proposal_id, payload| Entry { id, time: Timestamp::new(1_700_000_000_000), proposal_id, payload };
    let entries = vec![
        entry(None, Payload::Noop),
        entry(None, Payload::Membership(Box::new(membership()))),
        entry(None, Payload::Command(b"command".as_slice().into())),
        entry(Some(proposal_id), Payload::Command(b"command".as_slice().into())),
    ];
    let floor = LogPosition { term: Term::new(3), last: id };
    let hard_state = Some(HardState {
        term: Term::new(2),
        vote: Some(MemberId::new(1)),
        boot: BootId::new(7),
        min_log_position: floor,
    });
    let write = LogAppend {
        hard_state,
        truncate_from: Some(LogIndex::new(9)),
        entries,
        snapshot: Some(id),
        committed: LogIndex::new(999),
    };
    assert_golden(
        &write,
        "01020101070302fbe80301090402fbe803fd0068e5cf8b010000000002fbe803fd0068e5cf8b01000000010101010201fd00000000010000000101026e310103613a310103623a320102fbe803fd0068e5cf8b010000000207636f6d6d616e6402fbe803fd0068e5cf8b0100000103fb2c01050207636f6d6d616e640102fbe803fbe703",
    );
    assert_golden(&LogAppend::default(), "0000000000");
}

/// Checks the messages between members. A change needs a new version of the protocol, and the old form for members with an
/// earlier version.
#[test]
fn messages() {
    let last = EntryId { term: Term::new(2), index: LogIndex::new(1000) };
    let (boot, log_index, clock) = (BootId::new(300), LogIndex::new(999), Timestamp::new(7));
    let entries = vec![Entry { id: last, time: clock, proposal_id: None, payload: Payload::Noop }];
    let matched = AppendOutcome::Matched(log_index);
    let missing = AppendOutcome::Missing { prev: log_index, hint: last };
    let append_response =
        |outcome| Message::AppendResponse { outcome, round: 4, lease_until: clock, space: 5 };
    let commands = vec![raft::Command(b"command".as_slice().into())];
    let change = Request::Change { changes: vec![raft::Change::Promote(MemberId::new(3))], expected: None };
    let changed = LeaderResponse::Change { entry: last, added: Some(MemberId::new(4)) };
    let bytes = b"part".as_slice().into();
    for (message, expected) in [
        (Message::PreVote { term: Term::new(6), last }, "000602fbe803"),
        (Message::PreVoteResponse { term: Term::new(6), granted: true }, "010601"),
        (Message::Vote { boot, last, is_transfer: true }, "02fb2c0102fbe80301"),
        (Message::VoteResponse { boot, granted: true }, "03fb2c0101"),
        (
            Message::Append {
                prev: last,
                entries,
                committed: log_index,
                matched: log_index,
                round: 4,
                clock,
            },
            "0402fbe8030102fbe803070000fbe703fbe7030407",
        ),
        (append_response(matched), "0500fbe703040705"),
        (append_response(missing), "0501fbe70302fbe803040705"),
        (
            Message::Forward { boot, first: 1, applied_sequence: 2, commands, deadline: None },
            "06fb2c0101020107636f6d6d616e64",
        ),
        (Message::ForwardResponse { boot, next: Some(3) }, "07fb2c010103"),
        (Message::ReadIndex { boot, number: 8 }, "08fb2c0108"),
        (Message::ReadIndexResponse { boot, number: 8, index: log_index }, "09fb2c0108fbe703"),
        (Message::SnapshotOffer { snapshot: last }, "0a02fbe803"),
        (Message::SnapshotRequest { snapshot: last, offset: 9 }, "0b02fbe80309"),
        (
            Message::SnapshotChunk { snapshot: last, offset: 9, bytes, is_last: true },
            "0c02fbe80309047061727401",
        ),
        (Message::TimeoutNow { last }, "0d02fbe803"),
        (Message::LeaderRequest { token: 1, request: change }, "0e010001010300"),
        (
            Message::LeaderRequest { token: 1, request: Request::Transfer(Some(MemberId::new(3))) },
            "0e01010103",
        ),
        (Message::LeaderResponse { token: 1, result: Ok(changed) }, "0f01000002fbe8030104"),
        (
            Message::LeaderResponse {
                token: 1,
                result: Ok(LeaderResponse::Transfer { to: MemberId::new(3) }),
            },
            "0f01000103",
        ),
        (Message::LeaderResponse { token: 1, result: Err(LeaderError::Unanswered) }, "0f010108"),
        (Message::Removed { committed: log_index }, "10fbe703"),
        (Message::Committed { upto: last }, "1102fbe803"),
    ] {
        let envelope = Envelope { from: MemberId::new(1), to: MemberId::new(2), term: Term::new(5), message };
        assert_golden(&envelope, &format!("010205 {expected}"));
    }

    let message = Message::ReadIndex { boot, number: 8 };
    let envelope = Envelope { from: MemberId::new(1), to: MemberId::new(2), term: Term::new(5), message };
    let reading = ClockReading { wall: Timestamp::new(6), running: Duration::ZERO };
    let space = SpaceReport { full: Some("disk".to_owned()), is_waiting: true, ..SpaceReport::default() };
    let stall = wire::StallReport { is_disk_unhealthy: true, why_no_commit: Some("n2".to_owned()) };
    let stalled = SpaceReport { stall, ..space.clone() };
    for (space, expected) in
        [(space, "0601070001046469736b0100"), (stalled, "0601070001046469736b01000101026e32")]
    {
        let extras = Some(Extras::new(reading, Some(clock), space));
        let bytes = wire::encode(&envelope, extras.clone());
        assert_eq!(hex(&bytes), format!("{}{expected}", hex(&encode(&envelope))));
        assert_eq!(wire::decode(&bytes).unwrap(), (envelope.clone(), extras));
    }
}

fn membership() -> Membership {
    let contact = MemberAddresses {
        name: "n1".to_owned(),
        peer_addresses: vec!["a:1".to_owned()],
        client_addresses: vec!["b:2".to_owned()],
        stays_learner: false,
    };
    Membership {
        voters: [MemberId::new(1)].into(),
        outgoing: [MemberId::new(2)].into(),
        learners: [MemberId::new(1 << 32)].into(),
        contacts: [(MemberId::new(1), contact)].into(),
        was_changed: true,
    }
}

#[test]
fn sessions() {
    let mut sessions = AppliedProposals::default();
    sessions.set_membership(&membership());
    sessions.admit(Some(ProposalId { member: MemberId::new(2), boot: BootId::new(300), sequence: 1 }));
    assert_golden(&sessions, "0301000002fb2c0101fd00000000010000000000");
}

#[test]
fn images_of_trees() {
    let mut tree = Tree::new();
    let mut effects = Vec::new();
    let dir = PutCommand { ttl_ms: Some(5), dir: true, key: key("/d"), ..put(PutMode::Set) };
    for put in [dir, PutCommand { key: key("/d/f"), ..put(PutMode::Set) }, put(PutMode::Set)] {
        tree.apply(Timestamp::new(1000), Command::Put(put), &mut effects).unwrap();
    }
    let chunks: Vec<_> = NodeImages::new(tree.root(), 2).collect();
    assert_eq!(
        chunks.iter().map(|chunk| hex(chunk)).collect::<Vec<_>>(),
        ["02010161030300010176010164010101fbed0300020166020200010176"]
    );
}

/// Checks the body of a backup: edits, history, then nodes. The header contains random ids.
#[test]
fn backups() {
    let store = Store::in_memory();
    store.set("/a", "1").unwrap();
    store.set("/a", "2").unwrap();
    let backup = backup_of(&store);
    // The store's first command adds some changes.
    let times = [("/_spinney", 1), ("/a", 4), ("/a", 5)].map(|(key, index)| {
        let watch = store.watch(key).since(index).start().unwrap();
        let time = watch.recv().unwrap().change().unwrap().time.get();
        hex(&[&[253][..], &time.to_le_bytes()].concat())
    });
    // The body follows a prefix of 24 bytes, the header, and a chunk prefix of 8 bytes. 28 bytes of end
    // follow.
    let header = u32::from_le_bytes(backup[16..20].try_into().unwrap()) as usize;
    let body = hex(&backup[24 + header + 8..backup.len() - 28]);
    let body = times.iter().fold(body, |body, time| body.replace(time.as_str(), " time "));
    assert_eq!(
        body,
        "7c0000000100112f5f7370696e6e65792f65646974732f32fdfffffffffffffffffdffffffffffffffff0001500000000000\
         020000011800022f6104040004010101310000 time 00000000012400022f6105050004010101320001022f610404000401\
         01013100 time 000000000000000000a70000000101092f5f7370696e6e65790101000000 time 0002092f5f7370696e6e\
         65790102000001092f5f7370696e6e657901010000 time 0003092f5f7370696e6e65790103000001092f5f7370696e6e65\
         7901010000 time 0000022f6104040004010101310000 time 0000022f6105050004010101320001022f61040400040101\
         013100 time 000d00000002010161050500040101013200"
    );
}

/// A snapshot lists the keys that get a grace period. A backup does not.
#[test]
fn grace_periods() {
    let hour = Duration::from_secs(3_600);
    let directory = directory();
    let store = small_builder().dir(directory.path()).open().unwrap();
    let _announced = store.announce("/b", "", hour).unwrap();
    wait_until("the announced key is written", || store.get("/b").is_ok());
    let _registered = register(&store, "/a", "", hour);
    store.snapshot().unwrap();

    let paths = fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
    let newest = paths.filter(|path| path.extension().is_some_and(|extension| extension == "snap")).max();
    let snapshot = fs::read(newest.unwrap()).unwrap();
    assert_eq!(snapshot[8], 7, "the number of the format");

    // Each key is followed by its TTL, the grace periods that it has received, and the checks that are left.
    let keys = "02 022f61 fc80ee3600 00 02 022f62 fc80ee3600 00 02";
    let name = hex(b"/_spinney/grace/1");
    let block = format!("{name} fdffffffffffffffff fdffffffffffffffff 00 01 15 {keys}");
    assert!(hex(&snapshot).contains(&block.replace(' ', "")), "{}", hex(&snapshot));

    let backup = backup_of(&store);
    assert_eq!(backup[8], 7, "the number of the format");
    assert!(!hex(&backup).contains(&name));
}
