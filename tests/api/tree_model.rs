//! Compares the tree with a simple model, for random commands.

use proptest::prelude::*;

use crate::support::quick_and_long;

/// After each step, results, effects, index, content, timers, views and reloaded images must be the same.
fn the_tree_behaves_like_the_model(cases: u32) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(bytes in prop::collection::vec(any::<u8>(), 0..1200))| crate::model::comparison::play(&bytes));
}

quick_and_long!(the_tree_behaves_like_the_model, 20, 700);
