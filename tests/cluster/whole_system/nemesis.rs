//! Nemesis: injects a fault, lets it last, and ends it.

use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use super::records::{Span, Suspension};
use super::{MEMBERS, REQUEST_TIMEOUT, Run, TTL};
use crate::support::{Random, now};

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// A member is killed or closed, and started again.
    Kill,
    /// A member is partitioned.
    Isolation,
    /// A member is frozen, and its clocks run.
    Freeze,
    /// A member is frozen with its clocks.
    Suspension,
    /// The leader is frozen with its clocks several times, too briefly for an election.
    Stutter,
    /// The fsyncs of a member stall.
    Stall,
    /// Another member takes over the leadership.
    Transfer,
}

impl Fault {
    pub(super) const ALL: &[Self] = &[
        Self::Kill,
        Self::Isolation,
        Self::Freeze,
        Self::Suspension,
        Self::Stutter,
        Self::Stall,
        Self::Transfer,
    ];
}

pub(super) struct Nemesis<'a> {
    pub(super) run: &'a Run,
    pub(super) random: Random,
}

impl Nemesis<'_> {
    pub(super) fn inject(&mut self, fault: Fault) {
        let cluster = &self.run.cluster;
        let leader = cluster.leader().unwrap_or_default();
        let member = if self.random.one_in(3) { leader } else { self.any_member() };
        match fault {
            Fault::Kill => self.restart(member),
            Fault::Isolation => {
                cluster.isolate(&[member]);
                self.last(2 * TTL);
                cluster.heal();
            }
            Fault::Freeze => {
                let pause = self.up_to(2 * TTL);
                cluster.freeze(member, pause, false);
                sleep(pause);
            }
            Fault::Suspension => {
                let pause = self.up_to(2 * TTL);
                self.suspend(member, pause);
            }
            Fault::Stutter => {
                for _ in 0..4 {
                    self.suspend(leader, Duration::from_millis(80));
                    sleep(Duration::from_millis(60));
                }
            }
            Fault::Stall => {
                cluster.slow_disk(member, Duration::from_secs(3600));
                self.last(4 * REQUEST_TIMEOUT);
                cluster.slow_disk(member, Duration::ZERO);
            }
            Fault::Transfer => {
                let store = cluster.store((leader + 1) % MEMBERS);
                let successor = store.cluster().unwrap();
                // The member may not be ready for the transfer.
                let _ = successor.transfer(Some(successor.member_id()));
            }
        }
        sleep(self.up_to(REQUEST_TIMEOUT));
    }

    fn any_member(&mut self) -> usize {
        self.random.below(MEMBERS as u64) as usize
    }

    fn up_to(&mut self, limit: Duration) -> Duration {
        Duration::from_millis(self.random.below(limit.as_millis() as u64))
    }

    /// Lets a fault last. Sometimes another member is frozen meanwhile, so that there is no quorum.
    fn last(&mut self, limit: Duration) {
        let duration = self.up_to(limit);
        if self.random.one_in(4) {
            let other = self.any_member();
            self.run.cluster.freeze(other, duration / 2, false);
        }
        sleep(duration);
    }

    fn suspend(&self, member: usize, pause: Duration) {
        let began = now();
        self.run.cluster.freeze(member, pause, true);
        sleep(pause);
        let span = Span::since(began);
        self.run.record(|records| records.suspensions.push(Suspension { member, span }));
    }

    /// The other members have log time meanwhile. After a loss of quorum, a wall clock would count.
    fn restart(&mut self, member: usize) {
        let Run { cluster, restarts, .. } = self.run;
        self.run.settle();
        self.run.record(|records| records.has_restarts = true);
        if self.random.one_in(3) {
            cluster.stop(member)
        } else {
            cluster.kill(member)
        }
        self.last(TTL);
        cluster.restart(member, false).unwrap();
        restarts[member].fetch_add(1, Ordering::SeqCst);
        self.run.settle();
    }
}
