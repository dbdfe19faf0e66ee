//! A store as leases see it: writes are applied in order or never, responses arrive in any order, and views lag.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use spinney::internals::ledger::{WriteId, WriteResult};
use spinney::internals::tree::{
    AdvanceIndex, Command, Delete, Facts, Operation, PutCommand, PutMode, Transaction, Tree, Value,
};
use spinney::{Change, Error, Index, Key, Node, Timestamp};

use crate::support::Random;

/// Beginning of the values that only other clients write.
pub(super) const OTHER_VALUE: &[u8] = b"of another client";

pub(super) struct Store {
    tree: Tree,
    /// All commands so far. Those up to some point stand for a backup.
    commands: Vec<(Timestamp, Command)>,
    /// Copy of the tree without renewals, if the views are those of a mirror.
    mirror: Option<Tree>,
    /// Number of writes whose condition has failed.
    pub(super) conflicts: usize,
    /// Writes that were not applied yet.
    log: VecDeque<Write>,
    /// Responses in flight, each with the time of its write and the index that the view must have by then.
    responses: Vec<(WriteId, Timestamp, WriteResult, Index)>,
    /// Current view, and the states of the tree after it.
    views: VecDeque<(Node, Index)>,
    /// Directories in which puts and renewals are refused.
    refused: Vec<Key>,
    /// Keys that another client has deleted or replaced at some time.
    pub(super) taken: BTreeSet<Key>,
    /// `created` indexes of the nodes that other clients have written.
    pub(super) foreign: BTreeSet<Index>,
}

struct Write {
    /// `None` if the write has already returned with an unknown outcome.
    id: Option<WriteId>,
    submitted: Timestamp,
    transaction: Transaction,
}

/// Write of another client to a leased key.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Interference {
    Delete,
    Replace,
    /// A new node with the same value.
    Copy,
    Renew,
}

impl Store {
    pub(super) fn new(is_mirror: bool) -> Self {
        let mut tree = Tree::new();
        tree.apply(Timestamp::new(1_000_000_000), Command::begin(), &mut Vec::new()).unwrap();
        let views = VecDeque::from([(tree.root().clone(), tree.index())]);
        let (taken, foreign) = Default::default();
        Self {
            tree,
            commands: Vec::new(),
            mirror: is_mirror.then(Tree::new),
            conflicts: 0,
            log: VecDeque::new(),
            responses: Vec::new(),
            views,
            refused: Vec::new(),
            taken,
            foreign,
        }
    }

    pub(super) fn time(&self) -> Timestamp {
        self.tree.time()
    }

    pub(super) fn root(&self) -> &Node {
        self.tree.root()
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Node> {
        self.tree.get(key).ok()
    }

    pub(super) fn view(&self) -> (Node, Index) {
        self.views[0].clone()
    }

    /// Advances the view by one write.
    pub(super) fn catch_up(&mut self) {
        if self.views.len() > 1 {
            self.views.pop_front();
        }
    }

    pub(super) fn catch_up_fully(&mut self) {
        self.views.drain(..self.views.len() - 1);
    }

    pub(super) fn pass(&mut self, period: Duration) {
        self.run(self.time().after(period), Command::Expire).unwrap();
    }

    pub(super) fn submit(&mut self, id: WriteId, transaction: Transaction) {
        self.log.push_back(Write { id: Some(id), submitted: self.time(), transaction });
    }

    /// Whether a write that was submitted up to `time` is not complete.
    pub(super) fn has_write_from(&self, time: Timestamp) -> bool {
        let responses = self.responses.iter().map(|response| response.1);
        self.log.iter().map(|write| write.submitted).chain(responses).any(|submitted| submitted <= time)
    }

    /// Applies or refuses the next write. Returns its changes.
    pub(super) fn apply(&mut self) -> Vec<Arc<Change>> {
        let Some(Write { id, submitted, transaction }) = self.log.pop_front() else { return Vec::new() };
        let refused = transaction.operations.iter().find_map(|operation| match operation {
            Operation::Put(put) => self.refused.iter().find(|directory| put.key.is_below(directory)),
            _ => None,
        });
        let response = match refused {
            Some(key) => Err(Error::Refused { key: key.clone(), reason: "by the model".to_owned() }),
            None => self.run(self.time(), Command::Transaction(transaction)),
        };
        self.conflicts += usize::from(matches!(response, Err(Error::CompareFailed { .. })));
        let changes = response.as_ref().cloned().unwrap_or_default();
        self.responses.extend(id.map(|id| (id, submitted, response, self.tree.index())));
        changes
    }

    pub(super) fn take_response(&mut self, random: &mut Random) -> Option<(WriteId, WriteResult)> {
        let nth = random.next_u64().checked_rem(self.responses.len() as u64)?;
        let (id, _, response, index) = self.responses.swap_remove(nth as usize);
        while self.views[0].1 < index {
            self.views.pop_front();
        }
        Some((id, response))
    }

    /// Lets one write fail. If its outcome is unknown, it may be applied before, later or never.
    pub(super) fn fail(&mut self, random: &mut Random) {
        let timeout =
            |may_have_applied| Error::Unavailable { may_have_applied, cause: Arc::new(Error::TimedOut) };
        let Some(nth) = random.next_u64().checked_rem((self.log.len() + self.responses.len()) as u64) else {
            return;
        };
        let Some(write) = self.log.get_mut(nth as usize) else {
            let response = &mut self.responses[nth as usize - self.log.len()];
            (response.2, response.3) = (Err(timeout(true)), Index::default());
            return;
        };
        let (error, is_dropped) = match random.below(5) {
            0 => (Error::Busy, true),
            1 => (timeout(false), true),
            outcome => (timeout(true), outcome == 2),
        };
        self.responses.extend(write.id.take().map(|id| (id, write.submitted, Err(error), Index::default())));
        if is_dropped {
            self.log.remove(nth as usize);
        }
    }

    /// Lets all writes time out, as in an outage. Those that have reached the log are applied after it.
    pub(super) fn time_out(&mut self, has_reached_log: bool) {
        self.log.retain_mut(|write| {
            let Some(id) = write.id.take() else { return true };
            let error =
                Error::Unavailable { may_have_applied: has_reached_log, cause: Arc::new(Error::NoLeader) };
            self.responses.push((id, write.submitted, Err(error), Index::default()));
            has_reached_log
        });
    }

    /// Goes back to a recent state of the tree, and continues at a higher index.
    pub(super) fn restore(&mut self, random: &mut Random) {
        let mut restored = Self::new(self.mirror.is_some());
        let kept = self.commands.len().saturating_sub(random.below(60) as usize);
        for (time, command) in self.commands.drain(..kept) {
            drop(restored.run(time, command));
        }
        let to = Index::new(self.tree.index().get() + 1_000);
        let jump = Command::AdvanceIndex(AdvanceIndex { transaction: Transaction::default(), to });
        restored.run(self.time(), jump).unwrap();

        self.views = restored.views.split_off(restored.views.len() - 1);
        self.tree = restored.tree;
        self.mirror = restored.mirror;
        self.commands = restored.commands;
        self.log.retain(|write| write.id.is_some());
        self.foreign.clear();
    }

    /// Whether the ledger has all responses, and its view shows all changes.
    pub(super) fn is_settled(&self) -> bool {
        self.log.is_empty() && self.responses.is_empty() && self.views.len() == 1
    }

    pub(super) fn refuse(&mut self, directory: Key) {
        self.refused.push(directory);
    }

    pub(super) fn interfere(&mut self, key: &Key, interference: Interference, ttl: Duration) {
        let value = match self.get(key) {
            Some(node) => node.value(),
            None if interference == Interference::Replace => b"",
            None => return,
        };
        let put = |mode, value: &[u8], refresh| {
            let (key, value, ttl_ms) = (key.clone(), Value::new(value), Some(ttl.as_millis() as u64));
            Command::Put(PutCommand {
                key,
                mode,
                value,
                ttl_ms,
                dir: false,
                refresh,
                omits_value: false,
                facts: Facts::DATA,
            })
        };
        let command = match interference {
            Interference::Delete => {
                Command::Delete(Delete { key: key.clone(), dir: false, recursive: false, condition: None })
            }
            Interference::Copy if !value.starts_with(OTHER_VALUE) => put(PutMode::Set, value, false),
            Interference::Copy | Interference::Replace => {
                put(PutMode::Set, &[OTHER_VALUE, self.tree.index().to_string().as_bytes()].concat(), false)
            }
            Interference::Renew => put(PutMode::Update, b"", true),
        };
        let index = self.run(self.time(), command).unwrap()[0].index();
        if interference != Interference::Renew {
            self.taken.insert(key.clone());
            self.foreign.insert(index);
        }
    }

    fn run(&mut self, time: Timestamp, command: Command) -> WriteResult {
        let mut effects = Vec::new();
        let before = self.tree.index();
        self.commands.push((time, command.clone()));
        let own = self.tree.apply(time, command, &mut effects);
        if self.tree.index() > before {
            if let Some(mirror) = &mut self.mirror {
                let changes = effects.iter().map(|effect| Arc::clone(&effect.change));
                let changes: Vec<_> = changes.filter(|change| !change.refresh).collect();
                mirror.apply_changes(&changes, self.tree.index(), time).unwrap();
            }
            let seen = self.mirror.as_ref().unwrap_or(&self.tree);
            self.views.push_back((seen.root().clone(), seen.index()));
        }
        Ok(effects.drain(own?..).map(|effect| effect.change).collect())
    }
}
