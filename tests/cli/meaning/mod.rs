//! A seeded model that crosses every kind of data with every tool.
//!
//! Each run fills `/shop` with all [kinds](world), changes them at random, and then uses one [tool](tools). The laws are:
//!
//! 1. Only leases, registrations, locks, jobs and renewals keep a key alive. An edit of its value does not.
//! 2. An edit is whole, and so is its undo. Nothing returns that has expired.
//! 3. No amount of work pushes the edits of a quiet directory out of the history.
//! 4. A queue is written as a whole or not at all, with the state of each task. A copied claim holds nothing, a worker learns of
//!    a void claim, and the tokens of a task keep growing.
//! 5. A value that was masked stays masked.
//! 6. A full store can be drained.
//!
//! A new role or purpose does not compile until it is mapped to a kind below, and a new command of the CLI until
//! `src/cli/tests.rs` maps it to a tool. `world.rs` and `tools.rs` match on all kinds and tools.

mod catalogue;
mod tools;
mod world;

use spinney::internals::tree::{Purpose, Role};

use crate::support::{quick_and_long, run_seeds_in_parallel, seeds};
use catalogue::{Kind, Tool};
use world::World;

fn every_tool_treats_every_kind_by_the_laws(count: u64) {
    let tools = Tool::ALL.len() as u64;
    let seeds = seeds(0..count);
    run_seeds_in_parallel(seeds.start * tools..seeds.end * tools, |run| {
        let (seed, tool) = (run / tools, Tool::ALL[(run % tools) as usize]);
        let thread = std::thread::Builder::new().name(format!("SPINNEY_SEED={seed}, {tool:?}"));
        thread.spawn(move || tool.check(World::new(seed, tool))).unwrap().join().unwrap();
    });
}

quick_and_long!(every_tool_treats_every_kind_by_the_laws, 1, 12);

/// Returns a kind of data whose nodes have this `role`.
fn kind_with_role(role: Role) -> Kind {
    match role {
        Role::Data => Kind::Plain,
        Role::KeptAlive => Kind::Lease,
        Role::QueuePart | Role::InQueue => Kind::Queue,
    }
}

#[expect(dead_code, reason = "only the compiler checks this match")]
fn kind_that_sends(purpose: Purpose) -> Option<Kind> {
    match purpose {
        // The tests of upgrades cover it, with the programs of 0.11.
        Purpose::Unstated => None,
        Purpose::Edit => Some(Kind::Plain),
        Purpose::Entries => Some(Kind::FieldTable),
        Purpose::Push | Purpose::Claim => Some(Kind::Queue),
        Purpose::Registration => Some(Kind::Registration),
        Purpose::Cleanup => Some(Kind::Lock),
    }
}
