//! [`Undo`]: plans the operations that take back an edit.
//!
//! The plan compares the content of three versions of each key that the edit has touched: before the edit, after the edit,
//! and now. Indexes play no part, so an edit can be undone once all later edits of its keys have been.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::base::model::edit::Edit;
use crate::base::model::event::{Action, Change, Effect};
use crate::base::model::ids::Timestamp;
use crate::base::model::key::{self, BINDING_NAME, Key, SECRET_MARKS_NAME};
use crate::base::node::Node;
use crate::base::node::meaning::{CLAIMS_NAME, Role, TASKS_NAME, TICKETS_NAME};
use crate::base::node::ticket::Ticket;
use crate::error::Error;
use crate::state::tree::{Operation, removes_directory};
use crate::store::{Store, View, tickets};

/// The keys that an edit has touched, and the tree in which they are to be restored.
pub(super) struct Undo<'a> {
    edit: &'a Edit,
    view: &'a View,
    now: Timestamp,
    /// A directory sorts before its content.
    keys: BTreeMap<Key, TouchedKey>,
    /// The parts of the queues that the edit has deleted as a whole.
    deleted_parts: BTreeSet<Key>,
}

/// What an edit did to one key. The children of these nodes do not count, because they have their own entries.
struct TouchedKey {
    /// `None` if the key did not exist, or must not come back.
    before: Option<Node>,
    after: Option<Node>,
}

impl<'a> Undo<'a> {
    /// Begins a plan. `effects` are all changes of `edit`, with the content of the directories that they have deleted.
    pub(super) fn of(
        edit: &'a Edit,
        effects: &[Effect],
        view: &'a View,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let mut undo = Self { edit, view, now, keys: BTreeMap::new(), deleted_parts: BTreeSet::new() };

        // Later entries of a table rely on the marks that its first secret has written.
        let is_new_mark = |change: &Change| change.prev_node.is_none() && is_mark(change.key());
        let stays = |change: &Change| {
            let queue = view.root().queue_of_entry(change.key(), CLAIMS_NAME);
            is_new_mark(change) || queue.is_some_and(|queue| tickets::is_mark_of(change.key(), queue.key()))
        };
        for Effect { change, removed, .. } in effects.iter().filter(|effect| !stays(&effect.change)) {
            let keeps_directory =
                change.prev_node.as_ref().is_some_and(Node::is_dir) && !removes_directory(change);
            let has_expired = change.prev_node.as_ref().is_some_and(|node| has_expired(node, now));
            if change.action == Action::Expire || (keeps_directory && has_expired) {
                let reason = "the TTL of the directory has run out, so this edit cannot be undone";
                return Err(Error::InvalidRequest { reason });
            }

            if removes_directory(change) {
                undo.add_deleted_directory(change.key(), removed.as_ref());
            } else {
                let before = change.prev_node.clone().filter(|node| undo.may_return(node));
                let touched =
                    undo.keys.entry(change.key().clone()).or_insert(TouchedKey { before, after: None });
                touched.after = (!change.action.is_removal()).then(|| change.node.clone());
            }
        }
        Ok(undo)
    }

    /// Notes that the edit has deleted the directory at `key`. `top` is `None` if the edit has also created it.
    fn add_deleted_directory(&mut self, key: &Key, top: Option<&Node>) {
        let prefix = format!("{key}/");
        let following = self.keys.range_mut::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        for (_, touched) in following.take_while(|(other, _)| other.starts_with(&prefix)) {
            touched.after = None;
        }

        let nodes =
            Vec::from_iter(top.into_iter().chain(top.into_iter().flat_map(Node::descendants_with_hidden)));
        let mut gone = BTreeSet::new();
        for node in &nodes {
            // An earlier change of the edit knows better what the node was.
            let is_orphan = key::parent(node.key()).is_some_and(|dir| gone.contains(dir));
            if is_orphan && let Some(touched) = self.keys.get_mut(node.key()) {
                touched.before = None;
            }
            let returns = self
                .keys
                .get(node.key())
                .map_or_else(|| self.may_return(node), |touched| touched.before.is_some());
            if is_orphan || !returns {
                gone.insert(node.key().as_str());
            }
            let parts = children(node).filter(|child| child.is_dir() && node.has_queue_part(child.name()));
            self.deleted_parts.extend(parts.map(|part| part.key().clone()));
        }

        // A directory that would lose all its content, such as that of a lock, stays gone too.
        for node in nodes.iter().rev() {
            let is_lost = |child: &Node| gone.contains(child.key().as_str()) && !self.is_from_edit(child);
            if children(node).next().is_some()
                && children(node).all(is_lost)
                && !self.deleted_parts.contains(node.key())
            {
                gone.insert(node.key().as_str());
            }
            let before = (!gone.contains(node.key().as_str())).then(|| (*node).clone());
            self.keys.entry(node.key().clone()).or_insert(TouchedKey { before, after: None });
        }
        self.keys.entry(key.clone()).or_insert(TouchedKey { before: None, after: None }).after = None;
    }

    /// Whether `node` may be restored: it is older than the edit, has not expired, and no process had to keep it alive.
    fn may_return(&self, node: &Node) -> bool {
        !(has_expired(node, self.now) || node.is_kept_alive() || (node.is_dir() && self.is_from_edit(node)))
    }

    fn is_from_edit(&self, node: &Node) -> bool {
        self.edit.previous < node.created() && node.created() <= self.edit.index
    }

    /// Returns the directories that the edit has left above its keys, without a change of their own.
    fn parents(&self) -> BTreeSet<&str> {
        let directories_above = |has_version: fn(&TouchedKey) -> bool| {
            let mut dirs = BTreeSet::new();
            for (key, _) in self.keys.iter().filter(|(_, touched)| has_version(touched)) {
                ancestors(key).take_while(|dir| dirs.insert(*dir)).for_each(drop);
            }
            dirs.into_iter()
        };

        // A write can create a directory again that the edit has just deleted.
        let above_written = directories_above(|touched| touched.after.is_some())
            .filter(|dir| self.keys.get(*dir).is_none_or(|touched| touched.after.is_none()));
        let above_replaced =
            directories_above(|touched| touched.before.is_some()).filter(|dir| !self.keys.contains_key(*dir));
        above_written.chain(above_replaced).collect()
    }

    /// Returns those of the [parents](Undo::parents) that have been removed since the edit, even if they exist again.
    pub(super) fn replaced_parents(&self) -> BTreeSet<Key> {
        let is_replaced = |path: &&str| {
            let root = self.view.root();
            // A drained queue removes its empty parts, and any write creates them again.
            let is_part = key::parent(path).and_then(|dir| root.descendant(dir)).is_some_and(|queue| {
                queue.has_queue_part(key::name(path))
                    && queue.created() < self.edit.index
                    && key::name(path) != TICKETS_NAME
            });
            !is_part
                && root.descendant(path).is_none_or(|dir| !dir.is_dir() || dir.created() > self.edit.index)
        };
        self.parents().into_iter().filter(is_replaced).map(Key::from_canonical).collect()
    }

    /// Adds the directories that the edit has created above its keys, without a change of their own. `originals` has the
    /// [replaced parents](Undo::replaced_parents) as the edit has left them.
    ///
    /// Fails if a key cannot return because its directory is gone.
    pub(super) fn add_parents(&mut self, originals: &BTreeMap<Key, Node>) -> Result<(), Error> {
        let mut created = Vec::new();
        for path in self.parents() {
            let current = self.view.root().descendant(path);
            let Some(original) = originals.get(path).or(current).filter(|node| node.is_dir()) else {
                continue;
            };
            if self.is_from_edit(original) {
                created.extend(current.map(|_| original.without_children()));
                continue;
            }

            // A key would have expired with its directory. Only v3 and leases remove a directory with its last key.
            let is_lost = match current {
                Some(current) => current.created() != original.created() && has_expired(original, self.now),
                None => !original.is_implicit_dir(),
            };
            if is_lost && self.restores_below(path) {
                return Err(self.conflict(original.key()));
            }
        }

        for dir in created {
            self.keys.entry(dir.key().clone()).or_insert(TouchedKey { before: None, after: None }).after =
                Some(dir.clone());
        }
        Ok(())
    }

    fn restores_below(&self, dir: &str) -> bool {
        let prefix = format!("{dir}/");
        let following = self.keys.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        following.take_while(|(key, _)| key.starts_with(&prefix)).any(|(_, touched)| touched.before.is_some())
    }

    /// Returns the operations of the undo, or the reason why not all of the edit can be taken back.
    pub(super) fn into_operations(self, store: &Store) -> Result<Vec<Operation>, Error> {
        self.check_current_nodes()?;
        self.check_queues()?;
        let operations = self.operations(store)?;

        let mut replaced = self.edit.changes.iter().filter_map(|change| change.prev_node.as_ref());
        if operations.is_empty() && replaced.any(|node| has_expired(node, self.now) || node.is_kept_alive()) {
            return Err(Error::InvalidRequest {
                reason: "what this edit has removed would have expired by now",
            });
        }
        Ok(tickets::arrange(self.view.root(), operations))
    }

    /// Fails unless each key has the content that the edit has left. A TTL may have been renewed.
    fn check_current_nodes(&self) -> Result<(), Error> {
        // Files come first, because they tell the user more than the directories above them.
        for (key, TouchedKey { before, after }) in self.keys.iter().rev() {
            let is_unchanged = match (before, after, self.current(key)) {
                (None, None, _) | (_, None, None) => true,
                (None, Some(after), None) => has_expired(after, self.now),
                // The process that has replaced the key has ended.
                (Some(before), Some(after), None) => is_taken_over(before, after),
                (_, Some(after), Some(current)) => {
                    let is_held = current.is_kept_alive()
                        && before
                            .as_ref()
                            .is_none_or(|before| is_taken_over(before, current) || !after.is_kept_alive());
                    current.is_dir() == after.is_dir()
                        && current.value() == after.value()
                        && current.deadline().is_some() == after.deadline().is_some()
                        && !is_held
                }
                // A write of another key, such as a registration, may have created the directory again. A table
                // writes the same marks again.
                (Some(before), None, Some(current)) => {
                    before.is_dir() && current.is_dir() && before.deadline().is_none() || is_mark(key)
                }
            };
            if !is_unchanged {
                return Err(self.conflict(key));
            }
        }
        Ok(())
    }

    /// Fails if the undo would leave a ticket without its task, two tickets with one id, or a claim record without its ticket,
    /// or if it would free a task that a worker has claimed.
    fn check_queues(&self) -> Result<(), Error> {
        let mut staying_by_queue = BTreeMap::new();
        for (key, TouchedKey { before, after }) in &self.keys {
            let Some(part) = key::parent(key) else { continue };
            let Some(queue) = key::parent(part) else { continue };
            if !before.as_ref().or(after.as_ref()).is_some_and(|node| self.is_in_queue(node)) {
                continue;
            }

            let mut refuse_ticket_of = |id: &str| {
                let staying = staying_by_queue.entry(queue).or_insert_with(|| self.staying_tickets(queue));
                staying.get(id).map_or(Ok(()), |ticket| Err(self.conflict(ticket)))
            };
            // A queue that the edit has deleted as a whole returns as it was.
            let require = |sibling_part, name, must_exist| {
                let other = format!("{}/{sibling_part}/{name}", queue.trim_end_matches('/'));
                if self.deleted_parts.contains(part) || self.will_exist(&other) == must_exist {
                    return Ok(());
                }
                Err(self.conflict(&Key::parse(&other).unwrap_or_else(|_| key.clone())))
            };

            match (key::name(part), before) {
                (TICKETS_NAME, _) if self.current(key).is_some_and(|file| Ticket::of(file).is_claimed()) => {
                    return Err(self.failed_comparison(key, "belongs to a task that a worker has claimed"));
                }
                (TICKETS_NAME, Some(ticket)) => {
                    let id = Ticket::of(ticket).id;
                    require(TASKS_NAME, id, true)?;
                    refuse_ticket_of(id)?;
                }
                (TICKETS_NAME, None) => require(CLAIMS_NAME, key.name(), false)?,
                (CLAIMS_NAME, Some(_)) => require(TICKETS_NAME, key.name(), true)?,
                (TASKS_NAME, None) if after.is_some() => refuse_ticket_of(key.name())?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether `node` lies directly in a part of a queue, now or before the edit.
    fn is_in_queue(&self, node: &Node) -> bool {
        node.facts().role() == Some(Role::InQueue)
            || key::parent(node.key()).is_some_and(|part| {
                let queue = key::parent(part).and_then(|queue| self.view.root().descendant(queue));
                self.deleted_parts.contains(part)
                    || queue.is_some_and(|dir| dir.has_queue_part(key::name(part)))
            })
    }

    fn will_exist(&self, path: &str) -> bool {
        match self.keys.get(path) {
            Some(touched) => touched.before.is_some(),
            None => self.view.root().descendant(path).is_some(),
        }
    }

    /// Returns the keys of those tickets of `queue` that the undo leaves alone, by the ids of their tasks.
    fn staying_tickets(&self, queue: &str) -> BTreeMap<&'a str, &'a Key> {
        let tickets = self.view.root().descendant(queue).and_then(|dir| dir.child(TICKETS_NAME));
        let staying =
            tickets.into_iter().flat_map(children).filter(|file| !self.keys.contains_key(file.key()));
        staying.map(|file| (Ticket::of(file).id, file.key())).collect()
    }

    fn operations(&self, store: &Store) -> Result<Vec<Operation>, Error> {
        let mut transaction = store.txn();

        // Delete what the edit has created, from the bottom up. A directory stays if other keys are in it.
        let mut deleted = BTreeSet::new();
        for (key, TouchedKey { before, after }) in self.keys.iter().rev() {
            let (Some(_), Some(current)) = (after, self.current(key)) else { continue };
            if before.as_ref().is_some_and(|before| before.is_dir() == current.is_dir()) {
                continue;
            }
            // A binding and the marks of secrets describe the other keys, so they go with them.
            let is_record =
                |child: &Node| child.name() == if child.is_dir() { SECRET_MARKS_NAME } else { BINDING_NAME };
            let rest = || children(current).filter(|child| !deleted.contains(child.key()));
            if rest().all(is_record) {
                for record in rest() {
                    transaction = transaction.remove(record.key(), |delete| delete.recursive());
                }
                transaction =
                    transaction.remove(key, |delete| if current.is_dir() { delete.dir() } else { delete });
                deleted.insert(key);
            } else if before.is_some() {
                return Err(self.conflict(key));
            }
        }

        // Restore what it has replaced, from the top down.
        for (key, TouchedKey { before, after }) in &self.keys {
            let Some(before) = before else { continue };
            let current = self.current(key).filter(|_| !deleted.contains(key));
            let value = if self.is_in_queue(before) {
                tickets::copied_value(before, current)
            } else {
                Cow::Borrowed(before.value())
            };
            let is_as_before =
                |current: &Node| *current.value() == *value && current.deadline() == before.deadline();
            if current.is_some_and(|current| {
                after.is_none() || (is_as_before(current) && current.lease().is_none())
            }) {
                continue;
            }

            transaction = transaction.put(key, |put| {
                // The parts of a queue that 0.11 has written have no facts to copy.
                let put = if self.deleted_parts.contains(key) {
                    put.role(Role::QueuePart)
                } else {
                    put.facts_of(before)
                };
                let put = match (before.is_dir(), current) {
                    // A TTL starts to run only when the write is applied, so it would move the deadline a little.
                    (false, Some(current))
                        if before.deadline().is_some() && current.deadline() == before.deadline() =>
                    {
                        put.value(&*value).keep_deadline()
                    }
                    (false, _) => put.value(&*value),
                    (true, None) => put.dir(),
                    (true, Some(_)) => put.dir().if_exists(),
                };
                match before.ttl_at(self.now) {
                    Some(ttl) => put.ttl(ttl),
                    None => put,
                }
            });
        }
        transaction.into_operations()
    }

    fn current(&self, key: &Key) -> Option<&'a Node> {
        self.view.root().descendant(key)
    }

    fn conflict(&self, key: &Key) -> Error {
        self.failed_comparison(key, "has changed since the edit")
    }

    fn failed_comparison(&self, key: &Key, cause: &str) -> Error {
        Error::CompareFailed {
            key: key.clone(),
            cause: cause.to_owned(),
            current: self.current(key).map(Node::without_children),
            index: self.view.index(),
        }
    }
}

fn has_expired(node: &Node, now: Timestamp) -> bool {
    node.ttl_at(now) == Some(Duration::ZERO)
}

/// Whether a process has put `node` in the place of `before`, and keeps it alive. A file of 0.11 also looks kept alive if an
/// update has merely given it a TTL.
fn is_taken_over(before: &Node, node: &Node) -> bool {
    let has_gained_ttl =
        before.deadline().is_none() && before.created() == node.created() && node.lease().is_none();
    node.is_kept_alive() && !has_gained_ttl
}

/// Iterates over the directories above `path`, upwards.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(key::parent(path), |path| key::parent(path))
}

/// Iterates over the children of `node`, including hidden ones.
fn children(node: &Node) -> impl Iterator<Item = &Node> {
    node.entries().into_iter().flat_map(|children| children.iter())
}

/// Whether `key` declares a field of a table as secret.
fn is_mark(key: &Key) -> bool {
    key::parent(key).map(key::name) == Some(SECRET_MARKS_NAME)
}
