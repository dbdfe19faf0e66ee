//! Public API of a store without a cluster: reads, writes, conditions, transactions, watches, expiry, and the
//! tree.
//!
//! Tests belong here if they check what an application can rely on, independent of disks and other members. A
//! test that gets its store from `any_store` runs on a mirror, too.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod bench_comparison;
mod closing;
mod contention;
mod errors;
mod expiry;
mod fair_unlocks;
mod footprint;
mod full_queue;
mod history;
mod layers;
mod limits;
mod locks;
mod manual;
#[path = "../support/model/mod.rs"]
mod model;
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod on_mirror;
mod problems;
mod queue;
mod settings;
mod store;
mod subscriptions;
#[path = "../support/mod.rs"]
mod support;
mod tables;
mod threads;
mod time;
#[cfg(feature = "tracing")]
mod tracing;
mod tree_model;
mod tree_scripts;
mod v3;
mod waiting;
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod whole_library;

/// Returns an empty store in memory. With `SPINNEY_ON_MIRROR` set, returns a mirror of such a store.
fn any_store() -> spinney::Store {
    any_store_with(spinney::Store::builder())
}

/// Like [`any_store`], but opens the store with `builder`. For a mirror, `builder` configures the member behind it.
fn any_store_with(builder: spinney::Builder) -> spinney::Store {
    support::capture_notices();
    let store = builder.open().unwrap();
    #[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
    if std::env::var_os(on_mirror::VARIABLE).is_some() {
        return on_mirror::mirror_for_this_test(store);
    }
    store
}
