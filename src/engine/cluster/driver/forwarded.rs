//! Checks the writes that followers forward to the leader against the size limit of the tree.
//!
//! Each member checks its callers' writes against its own tree. But only the leader sees the writes in
//! progress from all members, so it checks again. It cannot simply drop a command that does not fit, because
//! a member's proposals are numbered and the log must not skip a number. It appends a command without effect
//! instead. When the follower applies that entry, it learns that its write was refused.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::model::codec;
use crate::base::model::ids::LogIndex;
use crate::consensus::raft::{Message, Raft, Role};
use crate::engine::admission::{Admission, Reservation};
use crate::state::tree::Command;

/// The space in the tree that the leader has reserved for forwarded writes that it has not applied yet.
pub(super) struct ForwardedWrites {
    admission: Arc<Admission>,
    /// The space in the tree that is reserved for each batch of writes that a follower has forwarded, oldest
    /// first. Each group is released when the log index stored with it has been applied.
    reserved: VecDeque<(LogIndex, Vec<Reservation>)>,
}

impl ForwardedWrites {
    pub(super) fn new(admission: &Arc<Admission>) -> Self {
        Self { admission: Arc::clone(admission), reserved: VecDeque::new() }
    }

    /// Reserves space in the tree for the commands that a follower forwards in `message`. A command that does
    /// not fit is replaced by one without effect. Does nothing for other messages, or if this member is not
    /// the leader.
    pub(super) fn admit(&mut self, raft: &Raft, message: &mut Message) -> Vec<Reservation> {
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

    /// Keeps the tree space that is reserved for a follower's forwarded writes until everything that is now
    /// in the log has been applied. Call this after Raft has handled the message for which the reservations
    /// were made.
    pub(super) fn hold(&mut self, raft: &Raft, reservations: Vec<Reservation>) {
        if !reservations.is_empty() {
            self.reserved.push_back((raft.last().index, reservations));
        }
    }

    /// Releases the tree space that was reserved for forwarded writes which have now been applied. Releases
    /// all of it if this member is no longer the leader.
    pub(super) fn release(&mut self, raft: &Raft) {
        let is_over = |end: LogIndex| raft.role() != Role::Leader || end <= raft.applied().index;
        while self.reserved.pop_front_if(|(end, _)| is_over(*end)).is_some() {}
    }
}
