//! Costs that must not grow faster than the data. These tests count the allocations of the whole process, so they
//! need a binary of their own. The benchmark group `growth` measures times.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

#[path = "growth/memory.rs"]
mod memory;

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::settings::Live;

type Numbers = BTreeMap<String, u32>;

/// Ten times the size costs a linear call ten times as much, and a quadratic call up to a hundred times.
const GROWTH_MAX: u64 = 25;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
static HELD_BYTES: AtomicUsize = AtomicUsize::new(0);
static PEAK_BYTES: AtomicUsize = AtomicUsize::new(0);

static ONE_TEST_AT_A_TIME: Mutex<()> = Mutex::new(());

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[allow(unsafe_code, reason = "an allocator cannot be written without it")]
// SAFETY: Each call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        let held = HELD_BYTES.fetch_add(layout.size(), Ordering::Relaxed) + layout.size();
        PEAK_BYTES.fetch_max(held, Ordering::Relaxed);
        // SAFETY: The caller meets the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HELD_BYTES.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: The caller meets the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

fn allocations<T>(work: impl FnOnce() -> T) -> u64 {
    let before = ALLOCATIONS.load(Ordering::Relaxed);
    work();
    ALLOCATIONS.load(Ordering::Relaxed) - before
}

/// Compares the `cost` at `size` and at ten times that size.
#[track_caller]
fn assert_linear(size: u32, cost: impl Fn(&Store, u32) -> u64) {
    let _alone = ONE_TEST_AT_A_TIME.lock();
    let [few, many] = [size, 10 * size].map(|size| cost(&Store::in_memory(), size));
    println!("{few} allocations at the size {size}, and {many} at ten times that size");
    assert!(many < GROWTH_MAX * few);
}

fn start_tenants(store: &Store, count: u32) -> Vec<Live<Numbers>> {
    (0..count).map(|n| store.settings(format!("/tenants/{n}")).start().wait().unwrap()).collect()
}

/// Waits for the writes that were submitted so far, and for their callbacks.
fn finish_background_work(store: &Store) {
    store.put("/done").submit().wait().unwrap();
    let (sender, done) = crossbeam_channel::bounded(1);
    store.put("/done").submit().on_done(move |_| sender.send(()).unwrap());
    done.recv().unwrap();
}

#[test]
fn dropping_deleted_tenants() {
    assert_linear(20, |store, count| {
        (0..count).for_each(|n| drop(store.set(format!("/tenants/{n}/rate"), 1).unwrap()));
        let tenants = start_tenants(store, count);
        let deleted = store.remove("/tenants").recursive().send().unwrap().index();
        tenants.iter().for_each(|tenant| tenant.applied(deleted).wait().unwrap());
        allocations(|| {
            drop(tenants);
            finish_background_work(store);
        })
    });
}

#[test]
fn starting_tenants_that_have_only_defaults() {
    assert_linear(8, |store, count| {
        let mut tenants = Vec::new();
        allocations(|| tenants = start_tenants(store, count))
    });
}

#[test]
fn exiting_with_tenants_that_have_only_defaults() {
    assert_linear(8, |store, count| {
        let tenants = start_tenants(store, count);
        store.shutdown().wait().unwrap();
        allocations(|| drop(tenants))
    });
}

#[test]
fn typed_writes_in_one_transaction() {
    let route = Numbers::from([("port".into(), 80), ("weight".into(), 1)]);
    assert_linear(20, |store, count| {
        store.set("/routes/0/port", 80).unwrap();
        let cleared = store.txn().remove("/routes", |delete| delete.recursive());
        allocations(|| {
            (0..count).fold(cleared, |txn, n| txn.write(format!("/routes/{n}"), &route)).commit().unwrap()
        })
    });
}

#[test]
fn updating_entries_that_have_an_unknown_key() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Route {
        port: u16,
        weight: Option<u32>,
    }
    assert_linear(8, |store, count| {
        for n in 0..count {
            store.set(format!("/routes/r{n}/port"), 80).unwrap();
            store.set(format!("/routes/r{n}/comment"), "old").unwrap();
        }
        let routes = store.settings::<BTreeMap<String, Route>>("/routes").start().wait().unwrap();
        let update = routes.update(|all| all.values_mut().for_each(|route| route.weight = Some(2)));
        let cost = allocations(|| update.wait().unwrap());
        assert_eq!(store.list("/routes/r0").unwrap().len(), 3);
        cost
    });
}

#[test]
fn handing_a_permit_over() {
    /// Lets each waiter do all that it can do now.
    fn settle(store: &Store, waiters: &mut [impl Future + Unpin]) {
        for _ in 0..3 {
            for waiter in &mut *waiters {
                assert!(Pin::new(waiter).poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
            // These writes queue behind those of the waiters.
            store.lock("/settled").acquire().wait().unwrap().release().wait().unwrap();
        }
    }
    assert_linear(8, |store, permits| {
        let acquire = || store.semaphore("/pool", permits).ttl(Duration::from_secs(3_600)).acquire();
        let mut held = Vec::from_iter((0..permits).map(|_| acquire().wait().unwrap()));
        let mut waiters = Vec::from_iter((0..permits).map(|_| acquire()));
        settle(store, &mut waiters);
        allocations(|| {
            held.pop().unwrap().release().wait().unwrap();
            held.push(waiters.remove(0).wait().unwrap());
            settle(store, &mut waiters);
        })
    });
}
