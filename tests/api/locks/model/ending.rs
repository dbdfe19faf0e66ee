//! The end of a run: the process shuts down or drops its leases, perhaps during an outage.

use std::time::Duration;

use spinney::Key;
use spinney::internals::ledger::{Input, LeaseId, LeaseKind, Time};

use super::{TIME_STEP, TTLS, World, key_of};

impl World {
    pub(super) fn end(&mut self) {
        let mut keys: Vec<Key> = Vec::new();
        for (id, lease) in self.leases.iter().filter(|(_, lease)| lease.disturbed.is_none()) {
            keys.extend(lease.keys.iter().cloned());
            if lease.kind == LeaseKind::Registration {
                keys.push(key_of(*id, 0));
            }
        }

        let has_outage = self.is_stormy && self.random.one_in(2);
        if self.random.one_in(2) {
            self.shut_down();
        }
        if has_outage {
            for id in self.running(LeaseKind::Registration) {
                self.put(id);
            }
            self.store.time_out(true);
        }
        while let Some((lease, _)) = self.leases.pop_first() {
            self.step(Input::Forget(lease));
        }
        assert!(!self.ledger.is_working(), "a shutdown would wait for work that has returned");

        if has_outage {
            self.pass_without_store(2 * TTLS[1]);
        } else if self.is_stormy {
            (0..3).for_each(|_| self.store.fail(&mut self.random));
        }
        self.respond_until(self.store.time());
        self.check_released();

        // A shutdown waits only while the ledger is writing.
        if self.ledger.is_writing() {
            self.pass_calmly(TIME_STEP);
        }
        self.check_deleted(&keys);
        self.pass_calmly(TTLS[1]);
        assert!(self.ledger.is_empty() && self.ledger.time_left(self.clocks).is_none(), "{:?}", self.ledger);
    }

    /// Closes the ledger while work runs under some locks. That work takes longer than a TTL to return.
    fn shut_down(&mut self) {
        for id in self.running(LeaseKind::Contender) {
            if !self.random.one_in(3) {
                self.leases.get_mut(&id).unwrap().is_working = true;
                self.step(Input::Work(id));
            }
        }

        self.leases.values_mut().for_each(|lease| lease.is_released = true);
        self.step(Input::Close);
        self.check_leases();
        if self.leases.values().any(|lease| lease.is_working) {
            self.pass_calmly(TTLS[1]);
        }
    }

    /// Lets `period` pass while all writes fail. No key expires meanwhile, as with a grace period.
    fn pass_without_store(&mut self, period: Duration) {
        let step = period / 10;
        for _ in 0..10 {
            self.clocks =
                Time { monotonic: self.clocks.monotonic + step, wall: self.clocks.wall.after(step) };
            self.step(Input::Tick);
            self.store.time_out(false);
            while let Some((write, response)) = self.store.take_response(&mut self.random) {
                self.step(Input::Response(write, response));
            }
        }
    }

    fn running(&self, kind: LeaseKind) -> Vec<LeaseId> {
        let leases = self.leases.iter().filter(|(_, lease)| lease.kind == kind && lease.loss.is_none());
        leases.map(|(id, _)| *id).collect()
    }
}
