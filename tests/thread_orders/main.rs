//! Queues of the engines and the renewer of leases, in thousands of thread orders. The files are the crate's own.
//! Only their locks are those of shuttle, which decides the order in which the threads run, and detects deadlocks.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod combiner;
mod renewer;
#[path = "../support/sizes.rs"]
mod test_sizes;
mod write_queue;

// The included files find these at the root of their crate.
mod state {
    pub(crate) use spinney::internals::tree;
}
mod base {
    pub(crate) mod model {
        pub(crate) mod key {
            pub(crate) use spinney::Key;
        }
    }
}
