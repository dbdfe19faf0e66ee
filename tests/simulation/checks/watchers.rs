//! Watchers get every matching change once and in order, or a resync.

use std::sync::Arc;

use spinney::internals::Random;
use spinney::internals::replica::StateMachine;
use spinney::internals::tree::{Effect, find};
use spinney::{Event, Index, Key, Watch};

use super::reference_log::ReferenceLog;
use crate::world::oracle::{CoveragePoint, Oracle};

const WATCHERS_PER_PROCESS: usize = 3;

/// The watchers of one process.
#[derive(Default)]
pub(crate) struct WatchChecker {
    watchers: Vec<Watcher>,
}

struct Watcher {
    watch: Watch,
    key: Key,
    is_recursive: bool,
    /// First index that no event has covered yet.
    next: u64,
}

#[derive(PartialEq)]
enum Relevance {
    Must,
    May,
    None,
}

impl WatchChecker {
    /// Lets the watchers receive some events. Sometimes a watch ends early, or begins if the store `is_open`.
    pub(crate) fn advance(
        &mut self,
        state: &Arc<StateMachine>,
        is_open: bool,
        reference: &ReferenceLog,
        random: &mut Random,
        oracle: &mut Oracle,
    ) {
        if is_open && self.watchers.len() < WATCHERS_PER_PROCESS {
            let key = Key::parse(random.pick::<&str>(&["/", "/a", "/a/x", "/queue", "/c"])).unwrap();
            let is_recursive = random.one_in(2);
            let back = if random.one_in(2) { 0 } else { random.below(20) };
            let next = state.tree().index().get().saturating_sub(back) + 1;
            let since = if back > 0 { Some(Index::new(next)) } else { None };
            let watch = state.watch(key.clone(), is_recursive, since, *random.pick(&[1, 3, 100]));
            self.watchers.push(Watcher { watch, key, is_recursive, next });
        }

        state.serve_watchers();
        for watcher in &mut self.watchers {
            for _ in 0..random.below(10) {
                watcher.receive(reference, oracle);
            }
        }
        if random.one_in(30) {
            self.watchers.pop();
        }
    }

    /// Lets the watchers of a member receive all events, and checks that none is missing.
    pub(super) fn finish(&mut self, state: &StateMachine, reference: &ReferenceLog, oracle: &mut Oracle) {
        for mut watcher in self.watchers.drain(..) {
            state.serve_watchers();
            while watcher.receive(reference, oracle) {
                state.serve_watchers();
            }
            watcher.skip_to(state.tree().index().next(), reference);
        }
    }
}

impl Watcher {
    /// Checks the next event. Returns false if there is none.
    fn receive(&mut self, log: &ReferenceLog, oracle: &mut Oracle) -> bool {
        let Ok(event) = self.watch.try_recv() else { return false };
        let index = event.index();
        let is_right = match &event {
            Event::Change(change) => {
                self.skip_to(index, log);
                let expected = &log.effects[index.get() as usize - 1];
                index.get() == self.next
                    && *change == expected.change
                    && self.relevance(expected) != Relevance::None
            }
            Event::Resync(resync) => {
                oracle.reach(CoveragePoint::Resync);
                self.skip_to(resync.missed_from, log);
                let mut slots = log.slots.iter().filter(|slot| slot.index == index);
                index.get() + 1 >= self.next
                    && slots.any(|slot| resync.node.as_ref() == find(&slot.root, &self.key, index).ok())
            }
            _ => false,
        };
        check!(
            watchers_miss_nothing,
            is_right,
            "the watcher of {} is at {}, and gets {event:?}",
            self.key,
            self.next
        );
        self.next = index.get() + 1;
        true
    }

    /// Skips the changes before `index`. None of them may match this watch.
    fn skip_to(&mut self, index: Index, log: &ReferenceLog) {
        while self.next < index.get() {
            let effect = &log.effects[self.next as usize - 1];
            check!(
                watchers_miss_nothing,
                self.relevance(effect) != Relevance::Must,
                "the watcher of {} misses {effect:?}",
                self.key
            );
            self.next += 1;
        }
    }

    fn relevance(&self, effect: &Effect) -> Relevance {
        let key = self.key.as_str();
        let path = effect.change.key().as_str();
        match path.strip_prefix(key.trim_end_matches('/')) {
            _ if effect.change.refresh => Relevance::None,
            Some("") => Relevance::Must,
            Some(below) if self.is_recursive && below.starts_with('/') && !below.contains("/_") => {
                Relevance::Must
            }
            // The removal of a parent directory. Live watches report it if the key existed, and watches from
            // the history always.
            _ if effect.removed.is_some() && key.starts_with(&format!("{path}/")) => Relevance::May,
            _ => Relevance::None,
        }
    }
}
