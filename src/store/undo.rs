//! [`Store::undo`]: takes back one edit, and leaves all other keys alone.
//!
//! An undo is an ordinary transaction with conditions, so a mirror can plan and send it as a member does. The plan
//! compares three versions of each key that the edit has touched: before the edit, after the edit, and now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Store, View, Waiter, parse, parts};
use crate::base::model::edit::Edit;
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{self, BINDING_NAME, Key, SECRET_MARKS_NAME};
use crate::base::node::Node;
use crate::error::Error;
use crate::state::tree::{Command, Operation, Transaction};

/// An undo is planned again if another client changes one of its keys just before it is applied. The next plan
/// usually finds a conflict, unless that client keeps filling and emptying a directory.
const PLANS_MAX: usize = 20;

impl Store {
    /// Takes back `edit`, and returns the changes that this made. Only the keys that the edit has touched change,
    /// so later edits of other keys stay. A directory that the edit has created is removed if nothing else is in it.
    ///
    /// The whole edit is undone, even if [`Store::edits`] has listed only a part of its changes. Keys that would have
    /// expired by now do not come back, and neither do those of locks, registrations and leases.
    ///
    /// [Guards](Store::guard) check the result like any other edit. An undo that exceeds
    /// [`Builder::transaction_bytes`](crate::Builder::transaction_bytes) takes several transactions.
    ///
    /// # Errors
    ///
    /// - [`Error::CompareFailed`] if one of the keys has changed since the edit. Nothing is written then.
    /// - [`Error::HistoryGone`] if the store no longer remembers the edit.
    /// - [`Error::InvalidRequest`] if the edit is an expiry, if all that it has removed has expired, or if a mirror cannot see all its changes.
    /// - The errors of [`Transaction::commit`](crate::Transaction::commit).
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// store.set("/app/port", 80)?;
    /// store.set("/app/port", "http")?;
    /// store.set("/app/name", "web")?;
    ///
    /// let edits = store.edits("/app").wait()?;
    /// store.undo(&edits[1]).wait()?;
    /// assert_eq!(store.get("/app/port")?.text(), Some("80"));
    /// assert_eq!(store.get("/app/name")?.text(), Some("web"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn undo(&self, edit: &Edit) -> Waiter<Vec<Arc<Change>>> {
        self.undo_with_note(edit, "")
    }

    /// Does the same as [`Store::undo`], with a [note](crate::Transaction::note).
    pub fn undo_with_note(&self, edit: &Edit, note: &str) -> Waiter<Vec<Arc<Change>>> {
        let engine = self.engine().clone();
        let bytes_max = engine.config().transaction_bytes;
        self.undo_in_parts(edit.clone(), note.to_owned(), bytes_max, move |command| engine.submit(command))
    }

    /// Like [`Store::undo_with_note`], but passes transactions of at most `bytes_max` to `submit`.
    pub(crate) fn undo_in_parts<F: Future<Output = Result<Vec<Arc<Change>>, Error>> + Send>(
        &self,
        edit: Edit,
        note: String,
        bytes_max: usize,
        submit: impl Fn(Command) -> F + Send + 'static,
    ) -> Waiter<Vec<Arc<Change>>> {
        let store = self.clone();
        Waiter::new(async move {
            store.limits().note(&note)?;

            'plans: for _ in 0..PLANS_MAX {
                let view = store.latest().await?;
                let operations = store.plan_undo(&edit, &view).await?;
                let commands = parts::split(&view, operations.clone(), &note, bytes_max);

                // Do not start an undo that a guard or a lack of space would stop halfway.
                if commands.len() > 1 {
                    let whole = Transaction::of(operations);
                    store.engine().check(&Command::Transaction(whole))?;
                }

                let mut changes = Vec::new();
                for command in commands {
                    let result = submit(command);
                    match result.await {
                        Ok(applied) => changes.extend(applied),
                        Err(error) if !changes.is_empty() => return Err(parts::interrupted(error)),
                        Err(error) if error.index().is_some_and(|at| at > view.index()) => continue 'plans,
                        Err(error) => return Err(error),
                    }
                }
                return Ok(changes);
            }
            Err(Error::Busy)
        })
    }

    /// Returns the operations that undo `edit` in `view`.
    pub(crate) async fn plan_undo(&self, edit: &Edit, view: &View) -> Result<Vec<Operation>, Error> {
        let (edit, later) = self.whole_and_later_edits(edit).await?;
        let mut undo = Undo::of(&edit, view, self.now())?;
        for change in &edit.changes {
            self.engine().check_mirrored(change.key())?;
            if removes_directory(change)
                && let Some(earlier) = self.node_before(&edit, change.key()).await?
            {
                undo.add_deleted_content(&earlier);
            }
        }

        undo.check_later_edits(&later)?;
        undo.check_current_nodes()?;

        // A key would have expired with its directory. Only v3 removes a directory together with its last key.
        for path in undo.lost_directories() {
            let dir = parse(path)?;
            if !self.node_before(&edit, &dir).await?.is_some_and(|dir| dir.is_implicit_dir()) {
                return Err(undo.conflict(&dir));
            }
        }
        let operations = undo.operations(self)?;
        let has_expired =
            |change: &Arc<Change>| change.prev_node.as_ref().is_some_and(|node| !may_return(node, undo.now));
        if operations.is_empty() && edit.changes.iter().any(has_expired) {
            return Err(Error::InvalidRequest {
                reason: "what this edit has removed would have expired by now",
            });
        }
        Ok(operations)
    }

    /// Returns the edit that contains the change `index` with all its changes, from this member's edit log.
    pub(crate) fn whole_edit(&self, index: Index) -> Result<Edit, Error> {
        self.view_with_edits();
        let log = self.engine().state().edits();
        match log.edit_of(index).and_then(|part| log.edits(part.index, |_| true).next()) {
            Some(edit) => Ok(edit),
            None if index <= log.oldest() => Err(Error::HistoryGone { oldest: log.oldest() }),
            None => Err(Error::InvalidRequest { reason: "the history has no edit with this index" }),
        }
    }

    /// Returns `edit` with all its changes, and the later edits that may concern its keys.
    async fn whole_and_later_edits(&self, edit: &Edit) -> Result<(Edit, Vec<Edit>), Error> {
        #[cfg(feature = "connect")]
        if let Some(mirror) = self.engine().mirror() {
            let reason = "a mirror cannot see all changes of this edit: undo it at a member";
            let whole = self.complete_on_mirror(edit).ok_or(Error::InvalidRequest { reason })?;
            let mut later = mirror.edits(scope(&whole)).await?;
            later.retain(|other| other.index > edit.index);
            return Ok((whole, later));
        }

        let whole = self.whole_edit(edit.index)?;
        let log = self.engine().state().edits();
        let oldest =
            whole.changes.iter().map(|change| log.oldest_for(change.key())).max().unwrap_or_default();
        if oldest > edit.index {
            return Err(Error::HistoryGone { oldest });
        }
        let later = log.edits(Index::new(u64::MAX), |_| true).take_while(|other| other.index > edit.index);
        Ok((whole, later.collect()))
    }

    /// Adds the changes that `edit` does not list from a mirror's watch history. Returns `None` if the mirror has
    /// not received them all, as it never does for a refresh.
    #[cfg(feature = "connect")]
    fn complete_on_mirror(&self, edit: &Edit) -> Option<Edit> {
        // Each change has an index of its own, so their number tells whether any is missing.
        let count = edit.index.get() - edit.previous.get();
        if edit.changes.iter().filter(|change| !change.refresh).count() as u64 == count {
            return Some(edit.clone());
        }

        let mut effects = self.view_with_history(edit.previous.next()).1.changes;
        effects.retain(|effect| effect.change.index() <= edit.index && !effect.change.refresh);
        let changes = effects.iter().filter(|effect| crate::state::tree::is_edit(effect));
        let changes = changes.map(|effect| Arc::clone(&effect.change)).collect();
        (effects.len() as u64 == count).then(|| Edit { changes, ..edit.clone() })
    }

    /// Returns the node at `key` as it was before `edit`. A mirror asks its member, which knows of renewals.
    async fn node_before(&self, edit: &Edit, key: &Key) -> Result<Option<Node>, Error> {
        #[cfg(feature = "connect")]
        if let Some(mirror) = self.engine().mirror() {
            return mirror.node_at(key.clone(), edit.previous).await;
        }
        self.node_at(key, edit.previous).await
    }
}

/// The keys that an edit has touched, and the tree in which they are to be restored.
struct Undo<'a> {
    edit: &'a Edit,
    view: &'a View,
    now: Timestamp,
    /// A directory sorts before its content.
    keys: BTreeMap<Key, TouchedKey>,
}

/// What an edit did to one key. The children of these nodes do not count, because they have their own entries.
#[derive(Default)]
struct TouchedKey {
    /// `None` if the key did not exist, or must not come back.
    before: Option<Node>,
    after: Option<Node>,
}

impl<'a> Undo<'a> {
    fn of(edit: &'a Edit, view: &'a View, now: Timestamp) -> Result<Self, Error> {
        let mut keys: BTreeMap<Key, TouchedKey> = BTreeMap::new();
        // Later entries of a table rely on the marks that its first secret has written.
        let is_new_mark = |change: &Change| {
            change.prev_node.is_none() && key::parent(change.key()).map(key::name) == Some(SECRET_MARKS_NAME)
        };
        for change in edit.changes.iter().filter(|change| !is_new_mark(change)) {
            let before = change.prev_node.clone().filter(|node| may_return(node, now));
            let keeps_directory =
                change.prev_node.as_ref().is_some_and(Node::is_dir) && !removes_directory(change);
            if change.action == Action::Expire || (keeps_directory && before.is_none()) {
                let reason = "the TTL of the directory has run out, so this edit cannot be undone";
                return Err(Error::InvalidRequest { reason });
            }

            let touched = keys.entry(change.key().clone()).or_insert(TouchedKey { before, after: None });
            touched.after = if change.action.is_removal() { None } else { Some(change.node.clone()) };
            if removes_directory(change) {
                let rest = keys.range_mut::<Key, _>(change.key()..);
                for (key, touched) in rest.take_while(|(key, _)| key.starts_with(change.key().as_str())) {
                    if key.is_below(change.key()) {
                        touched.after = None;
                    }
                }
            }
        }

        // A write also creates the directories above its key, without a change of their own.
        let is_from_edit =
            |dir: &&Node| dir.is_dir() && edit.previous < dir.created() && dir.created() <= edit.index;
        for change in &edit.changes {
            let above = ancestors(change.key()).filter_map(|path| view.root().descendant(path));
            for dir in above.take_while(is_from_edit) {
                keys.entry(dir.key().clone()).or_default().after.get_or_insert_with(|| dir.clone());
            }
        }
        Ok(Self { edit, view, now, keys })
    }

    /// Adds the content of a directory that the edit has deleted. `top` is that directory before the edit.
    fn add_deleted_content(&mut self, top: &Node) {
        let nodes = Vec::from_iter(std::iter::once(top).chain(top.descendants_with_hidden()));
        let mut gone = BTreeSet::new();
        for node in &nodes {
            if !may_return(node, self.now) || key::parent(node.key()).is_some_and(|dir| gone.contains(dir)) {
                gone.insert(node.key().as_str());
            }
        }

        // A directory that would lose all its content, such as that of a lock, stays gone too.
        for node in nodes.iter().rev() {
            if children(node).next().is_some()
                && children(node).all(|child| gone.contains(child.key().as_str()))
            {
                gone.insert(node.key().as_str());
            }
            let before = if gone.contains(node.key().as_str()) { None } else { Some((*node).clone()) };
            self.keys.entry(node.key().clone()).or_default().before = before;
        }
    }

    /// Fails if one of the `later` edits has changed a touched key. The tree does not show that if the key was
    /// deleted again.
    fn check_later_edits(&self, later: &[Edit]) -> Result<(), Error> {
        let changes = || later.iter().flat_map(|edit| &edit.changes);
        let changed = BTreeSet::from_iter(changes().map(|change| change.key().as_str()));
        let removed = changes().filter(|change| removes_directory(change));
        let removed = BTreeSet::from_iter(removed.map(|change| change.key().as_str()));

        for (key, touched) in &self.keys {
            let is_changed =
                changed.contains(key.as_str()) || ancestors(key).any(|dir| removed.contains(dir));
            if is_changed && (touched.before.is_some() || touched.after.is_some()) {
                return Err(self.conflict(key));
            }
        }
        Ok(())
    }

    /// Fails unless each key is as the edit has left it. This finds changes that are not edits, such as expiries.
    fn check_current_nodes(&self) -> Result<(), Error> {
        for (key, TouchedKey { before, after }) in &self.keys {
            let is_unchanged = match (before, after, self.current(key)) {
                (None, None, _) | (_, None, None) => true,
                (_, Some(_), None) => false,
                (_, Some(after), Some(current)) if after.is_dir() => {
                    current.is_dir() && current.deadline().is_some() == after.deadline().is_some()
                }
                (_, Some(after), Some(current)) => {
                    !current.is_dir() && current.modified() == after.modified()
                }
                // A write of another key, such as a registration, may have created the directory again.
                (Some(before), None, Some(current)) => {
                    before.is_dir() && current.is_dir() && before.deadline().is_none()
                }
            };
            if !is_unchanged {
                return Err(self.conflict(key));
            }
        }
        Ok(())
    }

    /// Returns the directories from which the edit has deleted keys, and which have disappeared since.
    fn lost_directories(&self) -> BTreeSet<&str> {
        let deleted = self.keys.iter().filter(|(_, touched)| touched.before.is_some());
        let is_lost = |path: &&str| {
            let current = self.view.root().descendant(path);
            !self.keys.contains_key(*path) && current.is_none_or(|dir| dir.created() > self.edit.index)
        };
        deleted.flat_map(|(key, _)| ancestors(key).take_while(is_lost)).collect()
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
            // A binding describes the other keys, so it goes with them.
            let mut rest = children(current).filter(|child| !deleted.contains(child.key())).peekable();
            let binding = rest.next_if(|child| child.name() == BINDING_NAME && !child.is_dir());
            if rest.peek().is_none() {
                if let Some(binding) = binding {
                    transaction = transaction.delete(binding.key());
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
            let is_as_before =
                |current: &Node| current.value() == before.value() && current.deadline() == before.deadline();
            if current.is_some_and(|current| {
                after.is_none() || (is_as_before(current) && current.lease().is_none())
            }) {
                continue;
            }

            transaction = transaction.put(key, |put| {
                let put = match (before.is_dir(), current) {
                    (false, _) => put.value(before.value()),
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
        Error::CompareFailed {
            key: key.clone(),
            cause: "has changed since the edit".to_owned(),
            current: self.current(key).map(Node::without_children),
            index: self.view.index(),
        }
    }
}

/// Whether `node` may be restored: it would not have expired by `now`, and no process had to keep it alive.
fn may_return(node: &Node, now: Timestamp) -> bool {
    node.ttl_at(now) != Some(Duration::ZERO) && !node.is_kept_alive()
}

/// Returns the deepest key that contains all changes of `edit`.
#[cfg(feature = "connect")]
fn scope(edit: &Edit) -> Key {
    let mut scope = edit.changes.first().map_or_else(Key::root, |change| change.key().clone());
    for change in &edit.changes {
        while !change.key().is_within(&scope)
            && let Some(parent) = scope.parent()
        {
            scope = parent;
        }
    }
    scope
}

fn removes_directory(change: &Change) -> bool {
    change.action.is_removal() && change.prev_node.as_ref().is_some_and(Node::is_dir)
}

/// Iterates over the directories above `path`, upwards.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(key::parent(path), |path| key::parent(path))
}

/// Iterates over the children of `node`, including hidden ones.
fn children(node: &Node) -> impl Iterator<Item = &Node> {
    node.entries().into_iter().flat_map(|children| children.iter())
}
