//! Runs with etcd's v3 API: their requests, and their reference.
//!
//! The naive tree knows no v3. Its place is taken by a real tree that applies each entry once, and never restarts or
//! reads a snapshot. `tests/api/v3/model` compares that tree with a model; the registers need neither.

use std::collections::BTreeMap;

use spinney::internals::tree::v3::{
    self, Action, Compare, KeyRange, Op, OpResult, Put, Relation, Reply, Target, Txn,
};
use spinney::internals::tree::{Command, Tree, Value};
use spinney::{LogIndex, Node, Timestamp};

use super::linearizability::Call;
use super::random::Random;
use crate::model::{self, Model, Refusal};

/// Keys of the other commands, so that files move below them, and some that only v3 can name.
const KEYS: &[&str] = &["/a", "/a/x", "/a/x/1", "/a/", "/c", "/c/1", "/c/1/deep", "relative", "relative/1"];

/// Number of ids that leases use.
const LEASES: u64 = 3;

/// Whether the run with this seed enables v3.
pub(super) fn is_enabled_by(seed: u64) -> bool {
    seed % 4 == 3
}

/// Returns the command that does `call` to the register at `key`.
pub(super) fn register_command(key: &str, call: &Call) -> Command {
    let range = KeyRange::single(key);
    command(Action::Txn(match *call {
        Call::Write(value) => only(put(key, value, 0)),
        Call::Swap { old, new, .. } => {
            let compare = Compare { range, relation: Relation::Equal, target: Target::Value(text(old)) };
            Txn { compares: vec![compare], ..only(put(key, new, 0)) }
        }
        Call::Remove { .. } => only(Op::Delete(range)),
        Call::Read(_) => unreachable!("a read is no command"),
    }))
}

/// Whether the command of [`register_command`] has found what it has expected.
pub(super) fn has_held(reply: &Reply) -> bool {
    reply.succeeded && !matches!(&reply.results[..], [OpResult::Delete { deleted, .. }] if deleted.is_empty())
}

/// Returns any command that leaves the registers alone. No other command has this `value`.
pub(super) fn any_command(random: &mut Random, value: u64) -> Command {
    let (key, other, id) = (*random.pick(KEYS), *random.pick(KEYS), 1 + random.below(LEASES) as i64);
    command(match random.below(12) {
        0 => Action::Enable,
        1 | 2 => Action::Grant { id, ttl_s: random.between(1, 3) },
        3 => Action::Renew { id },
        4 if random.one_in(2) => Action::Revoke { id, writable: None },
        4 => Action::Compact { revision: random.below(value) as i64 },
        5 => Action::Txn(only(Op::Delete(KeyRange::single(key)))),
        6 if key.starts_with('/') => Action::Txn(only(Op::Delete(KeyRange::prefix(key)))),
        6 | 7 => {
            let (range, target) = (KeyRange::single(key), Target::Create(0));
            Action::Txn(Txn {
                compares: vec![Compare { range, relation: Relation::Equal, target }],
                success: vec![put(key, value, id), Op::Read { revision: 0 }],
                failure: vec![put(other, value, 0)],
            })
        }
        8 | 9 => Action::Txn(only(put(key, value, id))),
        _ => Action::Txn(only(put(key, value, 0))),
    })
}

/// Whether no other call can have the same command.
pub(super) fn is_unique(command: &v3::Command) -> bool {
    matches!(&command.action, Action::Txn(txn) if txn.writes().any(|write| matches!(write, v3::Write::Put(_))))
}

pub(super) fn command(action: Action) -> Command {
    Command::V3(Box::new(action.into()))
}

fn only(op: Op) -> Txn {
    Txn { success: vec![op], ..Txn::default() }
}

fn put(key: &str, value: u64, lease: i64) -> Op {
    Op::Put(Put { key: key.into(), value: Some(text(value)), lease: Some(lease) })
}

fn text(value: u64) -> Value {
    Value::new(value.to_string().into_bytes())
}

/// Tree that applies the committed commands, with what it has answered.
#[derive(Default)]
pub(super) struct ReferenceTree {
    tree: Tree,
    /// Result of each command of v3, by its position.
    pub(super) replies: BTreeMap<LogIndex, Result<Reply, v3::Error>>,
}

impl ReferenceTree {
    /// Does the same as [`Model::apply`] for the entry `at`, and copies the new state to `model`.
    pub(super) fn apply(
        &mut self,
        model: &mut Model,
        at: LogIndex,
        time: Timestamp,
        command: Command,
    ) -> (Vec<model::Event>, Result<usize, Refusal>) {
        let mut effects = Vec::new();
        while self.tree.expire_due(time, usize::MAX, &mut effects) {}
        let expired = effects.len();
        let outcome = match command {
            Command::V3(command) => {
                self.replies.insert(at, self.tree.apply_v3(time, *command, &mut effects));
                Ok(expired)
            }
            command => self
                .tree
                .apply(time, command, &mut effects)
                .map_err(|refused| model::comparison::refusal(&refused)),
        };
        let content = model::comparison::content_of(self.root());
        *model = Model { content, index: self.tree.index().get(), time: self.tree.time().get() };
        (effects.iter().map(model::comparison::event).collect(), outcome)
    }

    pub(super) fn root(&self) -> &Node {
        self.tree.root()
    }
}

impl std::fmt::Debug for ReferenceTree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferenceTree").field("revision", &self.tree.revision()).finish_non_exhaustive()
    }
}
