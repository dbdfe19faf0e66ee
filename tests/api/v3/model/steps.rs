//! Random keys, ranges and commands.

use spinney::Key;
use spinney::internals::tree::v3::{self, Action, Compare, KeyRange, Op, Relation, Target, Txn};
use spinney::internals::tree::{
    Command, CreateInOrder, Delete, Facts, Operation, PutCommand, PutMode, Transaction, Value,
};

use super::flat::{Flat, encode};
use crate::support::Random;

/// Each kind of odd part, and parts on both sides of a slash and of the escaped names.
const PARTS: &[&[u8]] = &[
    b"a",
    b"a-b",
    b"a0",
    b"a-",
    b"a-b.c",
    b"",
    b".",
    b"..",
    b"\xff",
    b"a\xff",
    b"\0",
    b"a\0",
    b"_%",
    b"_%value",
    b"_%61",
    b"~",
    b"_spinney",
    b"leases",
    b"_",
    b"_&",
    b"%",
    b"-",
    b"\xc3\xa4",
    b"\xc3",
];

/// Names that only the library can write.
const NAMES: &[&str] = &["_%value", "_%value", "_%61", "_%2f", "_%FF", "_%f", "_%", "~"];

pub(super) const LEASES: &[i64] = &[1, 2, -1, i64::MAX];

pub(super) struct Steps {
    pub(super) random: Random,
    /// The key parts of this run. With few parts, keys collide often.
    parts: Vec<&'static [u8]>,
}

impl Steps {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut parts = random.shuffled(PARTS);
        parts.truncate(1 + random.below(6) as usize);
        parts.extend(&PARTS[..random.below(4) as usize]);
        Self { random, parts }
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize].clone()
    }

    fn several<T>(&mut self, max: u64, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.random.below(max + 1)).map(|_| make(self)).collect()
    }

    pub(super) fn key(&mut self) -> Vec<u8> {
        let all = self.parts.clone();
        let mut parts = if self.random.one_in(3) { Vec::new() } else { vec![&b""[..]] };
        parts.push(self.pick(&all));
        parts.extend(self.several(2, |steps| steps.pick(&all)));
        Some(parts.join(&b'/')).filter(|key| !key.is_empty()).unwrap_or(b"/".to_vec())
    }

    /// Returns a key, or something just beside one.
    fn bound(&mut self) -> Vec<u8> {
        let mut bound = self.key();
        match self.random.below(4) {
            0 => bound.truncate(1 + self.random.below(bound.len() as u64) as usize),
            1 => bound.push(self.pick(b"\0-/0\xff")),
            _ => {}
        }
        bound
    }

    pub(super) fn range(&mut self) -> KeyRange {
        match self.random.below(12) {
            0 => KeyRange::new(self.bound(), [0]),
            1..4 => KeyRange::prefix(self.bound()),
            4..7 => KeyRange::new(self.bound(), self.bound()),
            _ => KeyRange::single(self.key()),
        }
    }

    fn value(&mut self) -> Value {
        Value::new(self.pick(&["", "x", "y"]).as_bytes())
    }

    pub(super) fn action(&mut self, flat: &Flat) -> Action {
        let id = self.pick(LEASES);
        match self.random.below(24) {
            0 => Action::Enable,
            1..4 => Action::Grant {
                id: if self.random.one_in(20) { 0 } else { id },
                ttl_s: 1 + self.random.below(4),
            },
            4 => Action::Renew { id },
            5 => Action::Revoke { id, writable: self.random.one_in(2).then(|| self.several(3, Self::range)) },
            6 => Action::Compact { revision: self.revision(flat) },
            7..16 => Action::Txn(Txn { success: vec![self.put()], ..Txn::default() }),
            _ => Action::Txn(self.txn(flat, 2)),
        }
    }

    fn revision(&mut self, flat: &Flat) -> i64 {
        (flat.revision + 1 - self.random.below(6) as i64).max(0)
    }

    fn txn(&mut self, flat: &Flat, depth: u32) -> Txn {
        let op = |steps: &mut Self| match steps.random.below(12) {
            0 if steps.random.one_in(2) => Op::Read { revision: steps.revision(flat) },
            0 | 1 => Op::Read { revision: 0 },
            2..6 => Op::Delete(steps.range()),
            6 | 7 if depth > 0 => Op::Txn(steps.txn(flat, depth - 1)),
            _ => steps.put(),
        };
        let compares = self.several(2, |steps| steps.compare(flat));
        Txn { compares, success: self.several(3, op), failure: self.several(3, op) }
    }

    fn compare(&mut self, flat: &Flat) -> Compare {
        let (small, recent) = (self.random.below(3) as i64, self.revision(flat));
        let revision = self.pick(&[0, recent, recent]);
        let value = Target::Value(self.value());
        let targets = [
            Target::Version(small),
            Target::Create(revision),
            Target::Mod(revision),
            Target::Lease(small),
            value,
        ];
        let relation = self.pick(&[Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual]);
        Compare { range: self.range(), relation, target: self.pick(&targets) }
    }

    fn put(&mut self) -> Op {
        let lease = if self.random.one_in(3) { self.pick(LEASES) } else { 0 };
        let value = (!self.random.one_in(12)).then(|| self.value());
        Op::Put(v3::Put { key: self.key(), value, lease: (!self.random.one_in(12)).then_some(lease) })
    }

    /// Returns the path of a key, a path above one, or a path that v3 does not write.
    pub(super) fn path(&mut self) -> Key {
        let path = Key::parse(&encode(&self.key())).unwrap();
        match self.random.below(8) {
            0 => path.parent().unwrap().join(self.pick(NAMES)).unwrap(),
            1 => path.join(self.pick(NAMES)).unwrap(),
            2 => path.parent().unwrap(),
            _ => path,
        }
    }

    /// Returns a command of the library or v2.
    pub(super) fn command(&mut self) -> Command {
        if self.random.one_in(40) {
            let lease = format!("{}/{:016x}", v3::LEASES_DIR, self.pick(LEASES));
            let key = Key::parse(self.pick(&["/_spinney", v3::LEASES_DIR, &lease])).unwrap();
            return Command::Delete(Delete { key, dir: true, recursive: true, condition: None });
        }
        let path = self.path();
        if self.random.one_in(3) {
            // Most operations have the same path, that of the same key, or the one above.
            let operations = self.several(4, |steps| {
                let paths = [
                    path.clone(),
                    path.clone(),
                    path.join("_%value").unwrap(),
                    path.parent().unwrap_or(path.clone()),
                    steps.path(),
                ];
                let path = steps.pick(&paths);
                steps.operation(path)
            });
            return Command::Transaction(Transaction::of(operations));
        }
        match self.operation(path) {
            Operation::Put(put) => Command::Put(put),
            Operation::Delete(delete) => Command::Delete(delete),
            Operation::CreateInOrder(create) => Command::CreateInOrder(create),
        }
    }

    fn operation(&mut self, key: Key) -> Operation {
        // Whole seconds, so that deadlines are often equal.
        let ttl_ms = self.random.one_in(3).then(|| 1000 * (1 + self.random.below(4)));
        let (dir, value) = (self.random.one_in(6), self.value());
        match self.random.below(12) {
            0 => Operation::CreateInOrder(CreateInOrder {
                directory: key,
                value,
                ttl_ms,
                dir,
                facts: Facts::DATA,
            }),
            1..5 => {
                Operation::Delete(Delete { key, dir, recursive: !self.random.one_in(4), condition: None })
            }
            _ => {
                let swap = PutMode::Swap(Default::default());
                let mode = self.pick(&[
                    PutMode::Set,
                    PutMode::Set,
                    PutMode::Set,
                    PutMode::Create,
                    PutMode::Update,
                    swap,
                ]);
                Operation::Put(PutCommand {
                    key,
                    mode,
                    value,
                    ttl_ms,
                    dir,
                    refresh: self.random.one_in(5),
                    omits_value: false,
                    facts: Facts::DATA,
                })
            }
        }
    }
}
