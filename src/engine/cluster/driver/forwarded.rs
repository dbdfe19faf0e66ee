//! Admission of the writes that other members forward to the leader.
//!
//! Each member checks its callers' writes against its own tree. Only the leader knows the writes in progress at all
//! members, so it checks again. A command that does not fit is replaced by one without effect, because the log must
//! not lack the number of a proposal. The member that forwarded it learns of the refusal from that entry.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::model::codec;
use crate::base::model::ids::LogIndex;
use crate::consensus::raft::{Message, Raft, Role};
use crate::engine::admission::{Admission, Reservation};
use crate::state::tree::Command;

/// Growth of the tree by forwarded writes that the leader has not applied yet.
pub(crate) struct ForwardedWrites {
    admission: Arc<Admission>,
    /// Reservations of each message, with the end of the log after it.
    reserved: VecDeque<(LogIndex, Vec<Reservation>)>,
}

impl ForwardedWrites {
    pub(crate) fn new(admission: &Arc<Admission>) -> Self {
        Self { admission: Arc::clone(admission), reserved: VecDeque::new() }
    }

    /// Reserves the growth of the commands that `message` forwards, and replaces those that do not fit.
    pub(crate) fn admit(&mut self, raft: &Raft, message: &mut Message) -> Vec<Reservation> {
        let (Message::Forward { commands, .. }, Role::Leader) = (message, raft.role()) else {
            return Vec::new();
        };
        self.release(raft);
        let mut reservations = Vec::with_capacity(commands.len());
        for encoded in commands {
            let Ok(command) = codec::decode::<Command>(&encoded.0) else { continue };
            match self.admission.reserve_growth(&command) {
                Ok(reservation) => reservations.push(reservation),
                Err(_) => encoded.0 = codec::encode_shared(&Command::Expire),
            }
        }
        reservations
    }

    /// Keeps the reservations of a message that the core has handled, until its entries are applied.
    pub(crate) fn hold(&mut self, raft: &Raft, reservations: Vec<Reservation>) {
        if !reservations.is_empty() {
            self.reserved.push_back((raft.last().index, reservations));
        }
    }

    /// Ends the reservations of applied entries, and all of them if this member no longer leads.
    pub(crate) fn release(&mut self, raft: &Raft) {
        let is_over = |end: LogIndex| raft.role() != Role::Leader || end <= raft.applied().index;
        while self.reserved.front().is_some_and(|(end, _)| is_over(*end)) {
            self.reserved.pop_front();
        }
    }
}
