//! Watchers get every matching change once and in order, or a resync.

use std::sync::Arc;

use spinney::internals::replica::StateMachine;
use spinney::internals::tree::{Effect, find};
use spinney::{Event, Index, Key, Watch};

use super::reference_log::ReferenceLog;
use crate::random::Random;
use crate::world::truth::{Mark, Truth};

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
enum Concern {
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
        truth: &mut Truth,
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
                watcher.receive(reference, truth);
            }
        }
        if random.one_in(30) {
            self.watchers.pop();
        }
    }

    /// Lets the watchers of a member receive all events, and checks that none is missing.
    pub(super) fn finish(&mut self, state: &StateMachine, reference: &ReferenceLog, truth: &mut Truth) {
        for mut watcher in self.watchers.drain(..) {
            state.serve_watchers();
            while watcher.receive(reference, truth) {
                state.serve_watchers();
            }
            watcher.skip_to(state.tree().index().next(), reference);
        }
    }
}

impl Watcher {
    /// Checks the next event. Returns false if there is none.
    fn receive(&mut self, log: &ReferenceLog, truth: &mut Truth) -> bool {
        let Ok(event) = self.watch.try_recv() else { return false };
        let index = event.index();
        let is_right = match &event {
            Event::Change(change) => {
                self.skip_to(index, log);
                let expected = &log.effects[index.get() as usize - 1];
                index.get() == self.next
                    && *change == expected.change
                    && self.concern(expected) != Concern::None
            }
            Event::Resync(resync) => {
                truth.reach(Mark::Resync);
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
                self.concern(effect) != Concern::Must,
                "the watcher of {} misses {effect:?}",
                self.key
            );
            self.next += 1;
        }
    }

    fn concern(&self, effect: &Effect) -> Concern {
        let key = self.key.as_str();
        let path = effect.change.key().as_str();
        match path.strip_prefix(key.trim_end_matches('/')) {
            _ if effect.change.refresh => Concern::None,
            Some("") => Concern::Must,
            Some(below) if self.is_recursive && below.starts_with('/') && !below.contains("/_") => {
                Concern::Must
            }
            // The removal of a parent directory. Live watches report it if the key existed, and watches from
            // the history always.
            _ if effect.removed.is_some() && key.starts_with(&format!("{path}/")) => Concern::May,
            _ => Concern::None,
        }
    }
}
