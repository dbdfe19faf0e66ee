//! Plans the changes of a queue, which is written as a whole or left alone.

use super::{ImportPlan, ImportStep};
use crate::base::model::key::SECRET_MARKS_NAME;
use crate::base::node::meaning::{CLAIMS_NAME, Role, TASKS_NAME, TICKETS_NAME};
use crate::base::node::ticket::Ticket;
use crate::cli::terminal;
use crate::cli::transfer::document::{Children, Document, below, name};
use crate::cli::transfer::queues;
use crate::cli::transfer::stored::{StoredContent, StoredNode};

impl ImportPlan {
    /// Plans the changes to the parts of a queue in the directory `key`. The store, the file, or both have a queue there.
    pub(super) fn compare_queue(
        &mut self,
        key: &str,
        stored: Option<&StoredNode>,
        children: &Children,
    ) -> Result<(), String> {
        let shown = terminal::name(key);
        let is_in_file = queues::is_marked(children);
        let has_parts = children.keys().any(|name| queues::is_part(name));
        let is_named = self.rules.named.as_deref() == Some(key);
        let is_known =
            |mark: &Document| matches!(mark, Document::Value(value) if queues::is_known_mark(value));
        if !children.get(queues::MARK_NAME).is_none_or(is_known) {
            return Err(format!(
                "{shown} is a queue of an unknown format; use the version of spinney that has exported it"
            ));
        }

        let empty = Children::new();
        let part = |name| match children.get(name) {
            None => Ok(&empty),
            Some(part) if part.is_empty_list() => Ok(&empty),
            Some(Document::Directory(part)) => Ok(part),
            Some(Document::Value(_)) => {
                Err(format!("{shown} is a queue, but its key {name} is a value in the file"))
            }
        };

        match stored {
            Some(queue) if queue.is_queue() => {
                let is_same = is_in_file && has_content(queue, part(TASKS_NAME)?, part(TICKETS_NAME)?);
                if is_same {
                    return Ok(());
                }
                if !has_parts && !self.rules.prune {
                    let parts = queue.children().iter().filter(|part| queues::is_part(name(&part.key)));
                    self.kept.extend(parts.map(|part| part.key.clone()));
                    return Ok(());
                }
                if !is_named {
                    self.kept_queues.push(key.to_owned());
                    return Ok(());
                }
                if has_parts && !is_in_file {
                    return Err(format!(
                        "{shown} is a queue, but the file has only some of its keys; use a file of `spinney export {shown}`"
                    ));
                }
            }
            Some(dir) if !self.rules.prune => {
                let mut parts =
                    [TICKETS_NAME, CLAIMS_NAME, TASKS_NAME].into_iter().filter_map(|name| dir.child(name));
                if let Some(other) = parts.find(|part| !part.is_dir() || !part.children().is_empty()) {
                    let other = terminal::name(&other.key);
                    return Err(format!(
                        "{shown} is a queue in the file, but {other} holds other data; use --prune to replace it"
                    ));
                }
            }
            _ => {}
        }

        if let Some(id) = missing_task(part(TASKS_NAME)?, part(TICKETS_NAME)?) {
            let id = terminal::name(id);
            return Err(format!(
                "the queue {shown} has a ticket for the task {id}, but not its content; the file may be cut off, so export it again"
            ));
        }

        let first_step = self.steps.len();
        self.replace_queue(key, stored, part(TASKS_NAME)?, part(TICKETS_NAME)?)?;
        self.steps.iter_mut().skip(first_step + 1).for_each(|step| step.continues_queue = true);
        Ok(())
    }

    /// Plans to replace all tasks. Tickets go first and come last, so that each ticket has its task even if the changes
    /// take several transactions. The workers stay, and their claims end with their tickets.
    fn replace_queue(
        &mut self,
        key: &str,
        stored: Option<&StoredNode>,
        tasks: &Children,
        tickets: &Children,
    ) -> Result<(), String> {
        let is_queue = stored.is_some_and(StoredNode::is_queue);
        let stored_part = |name| stored.and_then(|dir| dir.child(name));
        for part in [TICKETS_NAME, CLAIMS_NAME, TASKS_NAME].into_iter().filter_map(stored_part) {
            // If a worker has claimed a task meanwhile, removing its ticket fails, or for a worker of 0.11 the directory of claims.
            if is_queue && name(&part.key) != CLAIMS_NAME {
                entries(part).for_each(|entry| self.remove_all(entry));
            } else {
                self.remove_all(part);
            }
        }

        // These directories make the queue recognisable, even if it is drained.
        for name in [TASKS_NAME, TICKETS_NAME] {
            if !is_queue || stored_part(name).is_none() {
                self.add_all(&below(key, name), &Document::Directory(Children::new()), Role::QueuePart);
            }
        }

        let tasks_dir = below(key, TASKS_NAME);
        let stored_marks =
            stored_part(TASKS_NAME).filter(|_| is_queue).and_then(|part| part.child(SECRET_MARKS_NAME));
        for (name, task) in tasks {
            if name == SECRET_MARKS_NAME {
                self.compare(&below(&tasks_dir, name), stored_marks, task)?;
            } else {
                self.add_all(&below(&tasks_dir, name), task, Role::Data);
            }
        }

        // Each write takes an index. So these names are new, and lower than the name of any later ticket.
        let tickets_dir = below(key, TICKETS_NAME);
        for (index, ticket) in (self.rules.index + 1..).zip(tickets.values()) {
            self.add_all(&below(&tickets_dir, &format!("{index:020}")), ticket, Role::InQueue);
        }
        Ok(())
    }

    /// Returns the highest fencing token in the tickets that the plan writes, or 0.
    pub(crate) fn last_token(&self) -> u64 {
        let tickets = self.steps.iter().filter(|step| step.role == Role::InQueue);
        let texts = tickets.filter_map(|step| str::from_utf8(step.after.as_deref()?).ok());
        texts.map(|text| Ticket::parse(text).token.get()).max().unwrap_or_default()
    }

    pub(super) fn remove_all(&mut self, node: &StoredNode) {
        if node.is_dir() {
            node.children().iter().for_each(|child| self.remove_all(child));
            self.add_step(ImportStep::remove_dir(node));
        } else {
            self.add_step(ImportStep::remove_value(node));
        }
    }

    /// Plans to create `key` with the content `wanted`. `role` applies if that is a value or an empty directory.
    fn add_all(&mut self, key: &str, wanted: &Document, role: Role) {
        match wanted {
            Document::Directory(children) if !children.is_empty() => {
                return children
                    .iter()
                    .for_each(|(name, child)| self.add_all(&below(key, name), child, Role::Data));
            }
            Document::Directory(_) => self.add_step(ImportStep::create_dir(key)),
            Document::Value(value) => self.add_step(ImportStep::create_value(key, value)),
        }
        self.steps.last_mut().expect("a step was just added").role = role;
    }
}

/// Returns the id in the first of `tickets` whose task is not among `tasks`.
fn missing_task<'a>(tasks: &Children, tickets: &'a Children) -> Option<&'a str> {
    let mut ids = tickets.values().filter_map(|ticket| match ticket {
        Document::Value(text) => Some(Ticket::parse(str::from_utf8(text).ok()?).id),
        Document::Directory(_) => None,
    });
    ids.find(|id| !tasks.contains_key(*id))
}

/// Returns the children of a queue's `part`, without the marks that declare the secrets of its tasks.
fn entries(part: &StoredNode) -> impl Iterator<Item = &StoredNode> {
    part.children().iter().filter(|child| name(&child.key) != SECRET_MARKS_NAME)
}

/// Returns whether the stored `queue` has exactly these `tasks`, with the order and the states of these `tickets`.
fn has_content(queue: &StoredNode, tasks: &Children, tickets: &Children) -> bool {
    let stored = |name| Vec::from_iter(queue.child(name).into_iter().flat_map(entries));
    let stored_tasks = stored(TASKS_NAME);
    let stored_tickets = queues::stored_tickets(|part| queue.child(part));

    stored_tasks.len() == tasks.keys().filter(|name| *name != SECRET_MARKS_NAME).count()
        && stored_tasks.iter().all(|task| is_among(task, tasks))
        && stored(TICKETS_NAME).len() == tickets.len()
        && stored_tickets.values().eq(tickets.values())
}

fn is_among(node: &StoredNode, children: &Children) -> bool {
    children.get(name(&node.key)).is_some_and(|wanted| is_equal(node, wanted))
}

fn is_equal(node: &StoredNode, wanted: &Document) -> bool {
    match (&node.content, wanted) {
        (StoredContent::Value(stored), Document::Value(value)) => stored == value,
        (StoredContent::Directory(nodes), Document::Directory(children)) => {
            nodes.len() == children.len() && nodes.iter().all(|node| is_among(node, children))
        }
        _ => false,
    }
}
