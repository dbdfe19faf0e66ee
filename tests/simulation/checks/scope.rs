//! Decides which machines are compared with the reference log.
//!
//! A directory that the operator has tampered with may hold another log, so its machine leaves the scope. The
//! other machines stay until that machine takes part in their consensus, because only then can it cost a
//! write. Once a cluster has settled, its state begins a new reference log, and its members are in the scope
//! again.

use spinney::internals::raft::Message;

use crate::world::{MACHINES, Machine};

#[derive(Default)]
pub(crate) struct Scope {
    is_excluded: [bool; MACHINES],
}

impl Scope {
    pub(super) fn of(machines: &[usize]) -> Self {
        Self { is_excluded: std::array::from_fn(|at| !machines.contains(&at)) }
    }

    pub(crate) fn contains(&self, at: usize) -> bool {
        !self.is_excluded[at]
    }

    pub(super) fn select<'a>(&self, machines: &'a [Machine]) -> impl Iterator<Item = &'a Machine> {
        (0..MACHINES).filter(|at| self.contains(*at)).map(|at| &machines[at])
    }

    pub(crate) fn exclude(&mut self, at: usize) {
        self.is_excluded[at] = true;
    }

    pub(super) fn note_message(&mut self, from: usize, to: usize, message: &Message) {
        // A member that waits outside of the cluster keeps requesting pre-votes, which changes no log.
        if !self.contains(from) && self.contains(to) && !matches!(message, Message::PreVote { .. }) {
            self.is_excluded = [true; MACHINES];
        }
    }
}
