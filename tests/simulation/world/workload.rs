//! Random commands, on so few keys that they affect each other.

use spinney::Key;
use spinney::internals::Random;
use spinney::internals::tree::v3::{self, Action, Compare, KeyRange, Op, Relation, Target, Txn};
use spinney::internals::tree::{
    Check, Command, Condition, CreateInOrder, Delete, Expect, Facts, Operation, Purpose, PutCommand, PutMode,
    Transaction, Value,
};

use crate::random::RandomExt;

/// The directory in which services register.
pub(crate) const SERVICES: &str = "/services";

const KEYS: &[&str] = &["/a", "/a/x", "/a/y", "/a/x/1", "/b", "/b/_hidden/1", "/c", "/c/1", "/c/2", "/c/3"];

/// Some of [`KEYS`], so that files move below them, and some that only v3 can name.
const V3_KEYS: &[&str] =
    &["/a", "/a/x", "/a/x/1", "/a/", "/c", "/c/1", "/c/1/deep", "relative", "relative/1"];

pub(crate) struct Workload {
    random: Random,
    /// Number of commands so far. Each writes its number, so that it can be recognized in the log.
    count: usize,
    value_bytes_max: usize,
    /// Whether the run enables v3, and registers services.
    has_v3: bool,
}

impl Workload {
    pub(crate) fn new(seed: u64, value_bytes_max: usize) -> Self {
        let mut random = Random::stream(seed, "workload");
        Self { has_v3: random.one_in(4), random, count: 0, value_bytes_max }
    }

    pub(crate) fn command(&mut self) -> Command {
        self.count += 1;
        match self.random.below(if self.has_v3 { 30 } else { 12 }) {
            0 => Command::Transaction(self.transaction()),
            1 => Command::CreateInOrder(CreateInOrder {
                directory: Key::parse("/queue").unwrap(),
                value: value(self.count, 0),
                ttl_ms: Some(self.random.in_range(1..=3_000)),
                dir: false,
                facts: Facts::DATA,
            }),
            2 => {
                let recent = self.count.saturating_sub(self.random.below(8) as usize);
                let condition = Condition { value: Some(value(recent, 0)), index: None };
                Command::Put(PutCommand { mode: PutMode::Swap(condition), dir: false, ..self.put() })
            }
            3 | 4 => Command::Delete(Delete {
                key: self.key(),
                dir: self.random.one_in(2),
                recursive: self.random.one_in(2),
                condition: None,
            }),
            5 => Command::Put(PutCommand { mode: PutMode::Create, ..self.put() }),
            6 => Command::Put(PutCommand {
                mode: PutMode::Update,
                refresh: self.random.one_in(2),
                ..self.put()
            }),
            7 | 8 => {
                let bytes = match self.random.below(30) {
                    0 => self.value_bytes_max,
                    1 => self.random.below(self.value_bytes_max as u64) as usize,
                    _ => self.random.below(2 << 10) as usize,
                };
                Command::Put(PutCommand { value: value(self.count, bytes), ..self.put() })
            }
            9..12 => Command::Put(self.put()),
            12..18 => self.registration(),
            _ => v3_command(self.v3_action()),
        }
    }

    /// Returns a command that registers a service, or replaces it with a plain key.
    fn registration(&mut self) -> Command {
        let key = format!("{SERVICES}/{}", self.random.below(8));
        let put = PutCommand { ttl_ms: Some(self.random.in_range(1..=3_000)), ..put(&key, self.count) };
        if self.random.one_in(5) {
            return Command::Put(put);
        }
        let renewal = PutCommand { mode: PutMode::Update, refresh: true, ..put.clone() };
        Command::Transaction(Transaction {
            checks: Vec::new(),
            operations: vec![Operation::Put(put), Operation::Put(renewal)],
            purpose: Purpose::Registration,
        })
    }

    fn v3_action(&mut self) -> Action {
        let Self { random, count, .. } = self;
        let key = *random.pick(V3_KEYS);
        let id = random.in_range(1..=3) as i64;
        let only = |op| Action::Txn(Txn { success: vec![op], ..Txn::default() });
        let put = |key: &str, lease| {
            Op::Put(v3::Put { key: key.into(), value: Some(value(*count, 0)), lease: Some(lease) })
        };
        match random.below(14) {
            0 | 1 => Action::Enable,
            2 | 3 => Action::Grant { id, ttl_s: random.in_range(1..=3) },
            4 => Action::Renew { id },
            5 => Action::Revoke { id, writable: None },
            6 => Action::Compact { revision: random.below(*count as u64) as i64 },
            7 => only(Op::Delete(KeyRange::single(key))),
            8 if key.starts_with('/') => only(Op::Delete(KeyRange::prefix(key))),
            8 | 9 => Action::Txn(Txn {
                compares: vec![Compare {
                    range: KeyRange::single(key),
                    relation: Relation::Equal,
                    target: Target::Create(0),
                }],
                success: vec![put(key, id), Op::Read { revision: 0 }],
                failure: vec![put(random.pick::<&str>(V3_KEYS), 0)],
            }),
            10 | 11 => only(put(key, id)),
            _ => only(put(key, 0)),
        }
    }

    fn put(&mut self) -> PutCommand {
        let ttl_ms = if self.random.one_in(2) { Some(self.random.in_range(1..=4_000)) } else { None };
        PutCommand { ttl_ms, dir: self.random.one_in(8), ..put(&self.key(), self.count) }
    }

    fn transaction(&mut self) -> Transaction {
        let expect = if self.random.one_in(2) { Expect::Present } else { Expect::Absent };
        let checks = if self.random.one_in(2) { vec![Check { key: self.key(), expect }] } else { Vec::new() };
        let operations = (0..self.random.in_range(1..=3)).map(|_| Operation::Put(self.put())).collect();
        Transaction { checks, operations, purpose: Purpose::Edit }
    }

    fn key(&mut self) -> Key {
        Key::parse(self.random.pick::<&str>(KEYS)).unwrap()
    }
}

/// Whether the command has a number, so that no other call can have the same.
pub(crate) fn is_unique(command: &Command) -> bool {
    let Command::V3(command) = command else { return !matches!(command, Command::Delete(_)) };
    matches!(&command.action, Action::Txn(txn) if txn.writes().any(|write| matches!(write, v3::Write::Put(_))))
}

pub(crate) fn put(key: &str, number: usize) -> PutCommand {
    let key = Key::parse(key).unwrap();
    PutCommand {
        key,
        mode: PutMode::Set,
        value: value(number, 0),
        ttl_ms: None,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::DATA,
    }
}

/// Returns a write of about `bytes` bytes that needs nothing but space to succeed.
pub(crate) fn filler(number: usize, bytes: usize) -> Command {
    Command::Put(PutCommand { value: value(number, bytes), ..put("/filler", 0) })
}

pub(crate) fn v3_command(action: Action) -> Command {
    Command::V3(Box::new(action.into()))
}

pub(crate) fn delete(key: &str) -> Command {
    Command::Delete(Delete { key: Key::parse(key).unwrap(), dir: false, recursive: true, condition: None })
}

/// Returns `number` as text, padded to `bytes` bytes.
fn value(number: usize, bytes: usize) -> Value {
    let mut text = number.to_string().into_bytes();
    text.resize(bytes.max(text.len()), b'.');
    Value::new(text)
}
