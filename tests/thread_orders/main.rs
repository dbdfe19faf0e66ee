//! Runs the queues of the engines and the lease renewer in thousands of thread interleavings. The tests
//! include the library's own source files, but compile them with the locks of shuttle. Shuttle then decides
//! which thread runs next, and detects deadlocks.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod combiner;
mod renewer;
#[path = "../support/sizes.rs"]
mod test_sizes;
mod write_queue;

// The included files import these modules through `crate::`, so the same paths must exist here.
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
