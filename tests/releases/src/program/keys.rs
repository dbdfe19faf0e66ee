//! Writes keys, and describes their content, their watch events and their history.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use spinney::{Change, Error, Index, Node, Put, Store, Watch};
use spinney_releases::{DIR, Write};

/// No key expires during a comparison.
const TTL: Duration = Duration::from_secs(24 * 60 * 60);

pub struct Keys {
    store: Store,
    watch: Watch,
    shows_indexes: bool,
}

impl Keys {
    pub fn new(store: &Store, shows_indexes: bool) -> Self {
        Self { store: store.clone(), watch: store.watch(DIR).recursive().start().unwrap(), shows_indexes }
    }

    pub fn write(&self, write: &Write) -> Result<Value, Error> {
        let key = key_of(write);
        let change = match write {
            Write::Delete(_) => self.store.remove(key).send(),
            Write::DeleteRecursively(_) => self.store.remove(key).recursive().send(),
            _ => with_options(self.store.put(key), write).send(),
        };
        Ok(self.describe_all(&[change?]))
    }

    pub fn commit(&self, check: Option<&(String, Option<String>)>, writes: &[Write]) -> Result<Value, Error> {
        let mut txn = self.store.txn().note("a note");
        txn = match check {
            Some((path, Some(value))) => txn.check(format!("{DIR}{path}")).is(value.as_str()),
            Some((path, None)) => txn.check(format!("{DIR}{path}")).absent(),
            None => txn,
        };
        for write in writes {
            let key = key_of(write);
            txn = match write {
                Write::Delete(_) => txn.delete(key),
                Write::DeleteRecursively(_) => txn.remove(key, |delete| delete.recursive()),
                _ => txn.put(key, |put| with_options(put, write)),
            };
        }
        Ok(self.describe_all(&txn.commit()?))
    }

    pub fn revert(&self, count: usize) -> Result<Value, Error> {
        let edits = self.store.edits(DIR).wait()?;
        let Some(oldest) = edits.iter().nth_back(count - 1) else { return Ok(Value::Null) };
        Ok(self.describe_all(&self.store.revert(DIR, oldest.previous).wait()?))
    }

    /// Returns the index of the last change in the directory. `Store::edits` would omit keys with a TTL.
    pub fn last_change(&self) -> Index {
        // This call waits until the history has caught up with the tree.
        self.store.edits(DIR).wait().unwrap();
        self.changes().last().map(|change| change.index()).unwrap_or_default()
    }

    pub fn lacks_field_record(&self) -> bool {
        self.store.get(DIR).is_ok() && self.store.get(format!("{DIR}/_first_values")).is_err()
    }

    /// Returns a map from each key to its content.
    pub fn stored(&self) -> Value {
        let Ok(dir) = self.store.get(DIR) else { return json!({}) };
        dir.descendants().map(|node| (node.key().as_str(), self.content(node))).collect()
    }

    pub fn take_events(&self) -> Value {
        self.watch.try_iter().map(|event| event.change().map(|change| self.describe(change))).collect()
    }

    /// Describes the edits, and the changes that a watch from the past would get.
    pub fn history(&self) -> Value {
        let edits = self.store.edits(DIR).wait().unwrap().into_iter().map(|edit| {
            json!([edit.author.map(|author| author.kind()), edit.note, self.describe_all(&edit.changes)])
        });
        let changes = self.changes();
        json!({"edits": Value::from_iter(edits), "changes": self.describe_all(&changes)})
    }

    /// Returns the changes in the watch history, including those of keys with a TTL.
    fn changes(&self) -> Vec<Arc<Change>> {
        let replay = self.store.watch(DIR).recursive().since(1).start().unwrap();
        replay.try_iter().filter_map(|event| event.change().cloned().map(Arc::new)).collect()
    }

    fn describe_all(&self, changes: &[Arc<Change>]) -> Value {
        changes.iter().map(|change| self.describe(change)).collect()
    }

    fn describe(&self, change: &Change) -> String {
        let before = change.prev_node.as_ref().map_or("(absent)".to_owned(), |node| self.content(node));
        format!("{} {}: {before} -> {}", change.action, change.key(), self.content(&change.node))
    }

    fn content(&self, node: &Node) -> String {
        let mut content =
            if node.is_dir() { "(directory)" } else { node.text().unwrap_or_default() }.to_owned();
        if node.deadline().is_some() {
            content += " (TTL)";
        }
        if self.shows_indexes {
            content += &format!(" (created {}, modified {})", node.created(), node.modified());
        }
        content
    }
}

fn key_of(write: &Write) -> String {
    let (Write::Set(path, _)
    | Write::SetWithTtl(path, _)
    | Write::Create(path, _)
    | Write::Swap { path, .. }
    | Write::MakeDirectory(path)
    | Write::Delete(path)
    | Write::DeleteRecursively(path)) = write;
    format!("{DIR}{path}")
}

fn with_options<'a>(put: Put<'a>, write: &Write) -> Put<'a> {
    match write {
        Write::Set(_, value) => put.value(value.as_str()),
        Write::SetWithTtl(_, value) => put.value(value.as_str()).ttl(TTL),
        Write::Create(_, value) => put.value(value.as_str()).if_absent(),
        Write::Swap { old, new, .. } => put.value(new.as_str()).if_value(old.as_str()),
        Write::MakeDirectory(_) => put.dir(),
        Write::Delete(_) | Write::DeleteRecursively(_) => unreachable!("a deletion is no put"),
    }
}
