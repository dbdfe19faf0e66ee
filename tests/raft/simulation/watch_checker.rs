//! Checks the events of watchers: every matching change once and in order, or a resync.

use spinney::{Event, Key, Watch};

use super::coverage::Coverage;
use super::reference_log::ReferenceLog;
use crate::model;

/// Watch at a member, with the progress of its events.
pub struct Watcher {
    watch: Watch,
    key: Key,
    recursive: bool,
    /// First index that no event has covered yet.
    next: u64,
    received: u64,
}

impl Watcher {
    /// Checks `watch`, which covers `key` from the index `next` on.
    #[must_use]
    pub fn new(watch: Watch, key: Key, recursive: bool, next: u64) -> Self {
        Self { watch, key, recursive, next, received: 0 }
    }

    /// Returns the number of received events.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Receives and checks up to `most` events.
    pub fn take(&mut self, log: &ReferenceLog, most: usize, coverage: &mut Coverage) -> Result<(), String> {
        for _ in 0..most {
            match self.watch.try_recv() {
                Ok(event) => self.check(&event, log, coverage)?,
                Err(_) => return Ok(()),
            }
            self.received += 1;
        }
        Ok(())
    }

    /// Receives all events, and checks that none up to `index` is missing.
    pub fn finish(&mut self, log: &ReferenceLog, index: u64, coverage: &mut Coverage) -> Result<(), String> {
        self.take(log, usize::MAX, coverage)?;
        self.skip(log, index + 1)
    }

    fn check(&mut self, event: &Event, log: &ReferenceLog, coverage: &mut Coverage) -> Result<(), String> {
        let index = event.index().get();
        match event {
            Event::Change(change) => {
                if index < self.next {
                    return Err(format!("{} got {index} twice or late", self.name()));
                }
                self.skip(log, index)?;
                let Some(expected) = log.event(index) else {
                    return Err(format!("{} got {index}, which does not exist", self.name()));
                };
                if self.concern(expected) == Concern::None || expected.refresh {
                    return Err(format!("{} got a change of {}", self.name(), expected.path));
                }
                let event = (change.action.as_str(), change.key().as_str(), change.time.get());
                if event != (expected.action, &*expected.path, expected.time)
                    || model::comparison::entry(&change.node) != expected.entry
                    || change.prev_node.as_ref().map(model::comparison::entry) != expected.previous
                {
                    return Err(format!("{} got {change:?} instead of {expected:?}", self.name()));
                }
                if expected.action == "expire" {
                    coverage.reach("a key expired");
                }
            }
            Event::Resync(resync) => {
                coverage.reach("a watcher got a resync");
                if resync.missed_from.get() != self.next && self.skip(log, resync.missed_from.get()).is_err()
                    || index + 1 < self.next
                {
                    return Err(format!("{} is at {}, and got {resync:?}", self.name(), self.next));
                }
                let there = resync.node.as_ref().map(model::comparison::entry);
                if self.key != Key::root() && there.as_ref() != log.version(&self.key, index) {
                    return Err(format!("{} got {there:?} at {index}", self.name()));
                }
            }
            _ => return Err("an event of no known kind".to_owned()),
        }
        self.next = index + 1;
        Ok(())
    }

    /// Skips the changes before `to`. None of them may match this watch.
    fn skip(&mut self, log: &ReferenceLog, to: u64) -> Result<(), String> {
        for index in self.next..to {
            let event = log.event(index).ok_or_else(|| format!("there is no change {index}"))?;
            if self.concern(event) == Concern::Must && !event.refresh {
                return Err(format!(
                    "{} did not get {index}, {} of {}",
                    self.name(),
                    event.action,
                    event.path
                ));
            }
        }
        self.next = self.next.max(to);
        Ok(())
    }

    fn concern(&self, event: &model::Event) -> Concern {
        let key = self.key.as_str();
        let below = if key == "/" { Some(&*event.path) } else { event.path.strip_prefix(key) };
        match below {
            Some("") => Concern::Must,
            Some(rest) if rest.starts_with('/') => match self.recursive {
                true if rest.contains("/_") => Concern::None,
                true => Concern::Must,
                false => Concern::None,
            },
            // The removal of a parent directory. Live watches report it if the key existed, and watches from
            // the history always.
            _ if event.removed.is_some() && key.starts_with(&format!("{}/", event.path)) => Concern::May,
            _ => Concern::None,
        }
    }

    fn name(&self) -> String {
        let how = if self.recursive { "below" } else { "of" };
        format!("the watcher {how} {} (with {} events so far)", self.key, self.received)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Concern {
    Must,
    May,
    None,
}
