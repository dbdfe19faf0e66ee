//! A seeded model of one gate. Callers enter it, force it, and leave in any order.

use crate::base::model::random::Random;
use crate::engine::pipeline::gate::Gate;
use crate::test_sizes::{quick_and_long, seeds};

fn only_the_newest_pass_keeps_the_gate_closed(count: u64) {
    for seed in seeds(0..count) {
        let mut random = Random::new(seed);
        let (gate, mut passes, mut holder) = (Gate::default(), Vec::new(), None);

        for caller in 0..40 {
            if !passes.is_empty() && random.one_in(2) {
                let (leaving, _pass) = passes.remove(random.index(passes.len()));
                holder.take_if(|holder| *holder == leaving);
            } else {
                let is_forced = random.one_in(3);
                let pass = if is_forced { Some(gate.force()) } else { gate.try_enter() };
                assert_eq!(pass.is_some(), is_forced || holder.is_none(), "seed {seed}");
                if let Some(pass) = pass {
                    passes.push((caller, pass));
                    holder = Some(caller);
                }
            }
            for (caller, pass) in &passes {
                assert_eq!(pass.is_valid(), holder == Some(*caller), "seed {seed}");
            }
        }
    }
}

quick_and_long!(only_the_newest_pass_keeps_the_gate_closed, 200, 5_000);
