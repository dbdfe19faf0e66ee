//! Workload: random requests of clients.

use spinney::Key;
use spinney::internals::tree::v3::Action;
use spinney::internals::tree::{
    Check, Command, Condition, CreateInOrder, Delete, Expect, Operation, Put, PutMode, Transaction, Value,
};

use super::grace_laws::SERVICES;
use super::linearizability::Call;
use super::random::Random;
use super::v3;

/// Number of keys that are used as registers. Their whole histories are checked.
const REGISTERS: u64 = 3;

/// Request of a client.
#[derive(Clone, Debug)]
pub enum Request {
    /// Write.
    Write {
        /// Command for the tree.
        command: Command,
        /// The same as an operation on a register, if it is one.
        call: Option<(u64, Call)>,
    },
    /// Linearizable read.
    Read {
        /// Key.
        key: Key,
        /// Number of the register, if it is one.
        register: Option<u64>,
    },
    /// Read of the member's own tree.
    LocalRead {
        /// Key.
        key: Key,
    },
}

/// Generator of requests. Each value is a new number.
#[derive(Debug)]
pub struct Workload {
    random: Random,
    next_value: u64,
    /// Values that registers may still have, newest last.
    recent: Vec<u64>,
    /// Maximum size of a value.
    value_bytes_max: usize,
    /// Whether half of the writes are commands of v3.
    has_v3: bool,
}

impl Workload {
    /// Creates the workload of a seed.
    #[must_use]
    pub fn new(seed: u64, value_bytes_max: usize) -> Self {
        let (random, has_v3) = (Random::stream(seed, "workload"), v3::is_enabled_by(seed));
        Self { random, next_value: 1, recent: Vec::new(), value_bytes_max, has_v3 }
    }

    /// Returns the next request.
    pub fn next(&mut self) -> Request {
        match self.random.below(10) {
            0..=2 => self.write_register(),
            3 | 4 => {
                let number = self.random.below(REGISTERS);
                Request::Read { key: register(number), register: Some(number) }
            }
            5 => Request::Read { key: self.key(), register: None },
            6 => Request::LocalRead { key: self.key() },
            _ => self.write(),
        }
    }

    /// Returns a write that uses no register.
    pub fn write(&mut self) -> Request {
        Request::Write { command: self.command(), call: None }
    }

    /// Returns a write of a register that always succeeds.
    pub fn probe(&mut self) -> Request {
        let (number, value) = (self.random.below(REGISTERS), self.value());
        Request::Write {
            command: Command::Put(set(register(number), value)),
            call: Some((number, Call::Write(value))),
        }
    }

    /// Returns a write with a TTL that always succeeds.
    pub fn short_lived(&mut self, ttl_ms: u64) -> Request {
        let create = CreateInOrder {
            directory: Key::parse("/short").expect("a key"),
            value: text(self.value()),
            ttl_ms: Some(ttl_ms),
            dir: false,
        };
        Request::Write { command: Command::CreateInOrder(create), call: None }
    }

    /// Returns a write of about `bytes` bytes that needs nothing but space to succeed.
    pub fn filler(&mut self, bytes: usize) -> Request {
        let put = Put { value: self.padded_value(bytes), ..set(filler_key(), 0) };
        Request::Write { command: Command::Put(put), call: None }
    }

    fn padded_value(&mut self, size: usize) -> Value {
        let mut bytes = self.value().to_string().into_bytes();
        bytes.resize(size.max(bytes.len()), b'.');
        Value::new(bytes)
    }

    fn value(&mut self) -> u64 {
        self.next_value += 1;
        self.recent.push(self.next_value);
        if self.recent.len() > 8 {
            self.recent.remove(0);
        }
        self.next_value
    }

    fn write_register(&mut self) -> Request {
        let number = self.random.below(REGISTERS);
        let key = register(number);
        let old = if self.recent.is_empty() { 0 } else { *self.random.pick(&self.recent) };
        let (command, call) = match self.random.below(8) {
            0 => {
                let delete = Delete { key, dir: false, recursive: false, condition: None };
                (Command::Delete(delete), Call::Remove { done: None })
            }
            1..=3 => {
                let new = self.value();
                let condition = Condition { value: Some(text(old)), index: None };
                let swap = Put { mode: PutMode::Swap(condition), ..set(key, new) };
                (Command::Put(swap), Call::Swap { old, new, done: None })
            }
            _ => {
                let value = self.value();
                (Command::Put(set(key, value)), Call::Write(value))
            }
        };
        let command = if self.uses_v3() { v3::register_command(&register(number), &call) } else { command };
        Request::Write { command, call: Some((number, call)) }
    }

    fn uses_v3(&mut self) -> bool {
        self.has_v3 && self.random.one_in(2)
    }

    /// Returns any command of the tree, on few keys so that they affect each other.
    fn command(&mut self) -> Command {
        if self.has_v3 && self.random.one_in(4) {
            return self.registry_command();
        }
        if self.uses_v3() {
            // Some commands come before v3 is enabled, but not many.
            if self.next_value < 100 && self.random.one_in(2) {
                return v3::command(Action::Enable);
            }
            let value = self.value();
            return v3::any_command(&mut self.random, value);
        }
        match self.random.below(12) {
            0 => Command::Transaction(self.transaction()),
            1 | 2 => Command::CreateInOrder(CreateInOrder {
                directory: Key::parse("/queue").expect("a key"),
                value: text(self.value()),
                ttl_ms: Some(self.random.between(1, 3_000)),
                dir: false,
            }),
            3 | 4 => {
                let (dir, recursive) = (self.random.one_in(2), self.random.one_in(2));
                Command::Delete(Delete { key: self.key(), dir, recursive, condition: None })
            }
            5 => Command::Put(Put { mode: PutMode::Create, ..self.put() }),
            6 => Command::Put(Put { mode: PutMode::Update, ..self.put() }),
            7 => Command::Put(Put { mode: PutMode::Update, refresh: true, ..self.put() }),
            8 => {
                let size = match self.random.below(40) {
                    0 => self.value_bytes_max,
                    1 => self.random.below(self.value_bytes_max as u64) as usize,
                    _ => self.random.below(2 << 10) as usize,
                };
                Command::Put(Put { value: self.padded_value(size), ..self.put() })
            }
            _ => Command::Put(self.put()),
        }
    }

    /// Returns a command that registers a service, replaces it with a plain key, or enables grace periods.
    fn registry_command(&mut self) -> Command {
        let key = Key::parse(&format!("{SERVICES}/{}", self.random.below(8))).expect("a key");
        let put = Put { ttl_ms: Some(self.random.between(1, 3_000)), ..set(key, self.value()) };
        match self.random.below(6) {
            0 => Command::EnableGrace,
            1 => Command::Put(put),
            _ => {
                let mut renewal = Put { mode: PutMode::Update, refresh: true, ..put.clone() };
                renewal.mark_as_registration();
                let operations = vec![Operation::Put(put), Operation::Put(renewal)];
                Command::Transaction(Transaction { checks: Vec::new(), operations })
            }
        }
    }

    fn put(&mut self) -> Put {
        let (key, value) = (self.key(), self.value());
        let ttl_ms = self.random.one_in(2).then(|| self.random.between(1, 4_000));
        Put { ttl_ms, dir: self.random.one_in(8), ..set(key, value) }
    }

    fn transaction(&mut self) -> Transaction {
        let (checked, expect) =
            (self.key(), if self.random.one_in(2) { Expect::Present } else { Expect::Absent });
        let checks = if self.random.one_in(2) { vec![Check { key: checked, expect }] } else { Vec::new() };
        let operations = (0..self.random.between(1, 3)).map(|_| Operation::Put(self.put())).collect();
        Transaction { checks, operations }
    }

    fn key(&mut self) -> Key {
        let keys = ["/a", "/a/x", "/a/y", "/a/x/1", "/b", "/b/_hidden/1", "/c", "/c/1", "/c/2", "/c/3"];
        let key = *self.random.pick(&keys);
        Key::parse(key).expect("a key")
    }
}

/// Returns the key of a register.
#[must_use]
pub fn register(number: u64) -> Key {
    Key::parse(&format!("/register/{number}")).expect("a key")
}

/// Returns a delete of the key that [`Workload::filler`] writes.
#[must_use]
pub fn delete_filler() -> Request {
    let delete = Delete { key: filler_key(), dir: false, recursive: false, condition: None };
    Request::Write { command: Command::Delete(delete), call: None }
}

fn filler_key() -> Key {
    Key::parse("/filler").expect("a key")
}

fn set(key: Key, value: u64) -> Put {
    Put { key, mode: PutMode::Set, value: text(value), ttl_ms: None, dir: false, refresh: false }
}

fn text(value: u64) -> Value {
    Value::new(value.to_string().into_bytes())
}
