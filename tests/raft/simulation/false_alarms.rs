//! Checks that members never believe that their logs have diverged, as long as no disk has lost anything.

use spinney::internals::lineage::{DataSummary, log_proves_divergence};

use super::machine::Condition;
use super::network::Place;
use super::world::World;

/// Number of ticks of a process between two comparisons.
const COMPARISON_TICKS: u64 = 16;

/// Maximum number of earlier summaries that are kept. The gate compares with a greeting of any age.
const SUMMARIES_MAX: usize = 8;

impl World {
    /// Compares the data at `place` with summaries that members had at earlier times, in both directions.
    pub(super) fn check_no_false_alarm(&mut self, place: Place) {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        if !machine.ticks.is_multiple_of(COMPARISON_TICKS) || machine.condition != Condition::Sound {
            return;
        }
        if self.machines.iter().any(|machine| machine.has_lost_disk) {
            return;
        }

        let own = DataSummary::of(replica);
        for earlier in &self.summaries {
            let conflict = own.conflict_with(earlier).or(earlier.conflict_with(&own));
            self.require(conflict.is_none() && !log_proves_divergence(replica, earlier), || {
                format!("{} finds a false divergence between {own:?} and {earlier:?}", machine.member())
            });
        }

        // Later positions are replaced more often, so some summaries are recent and some are very old.
        if self.summaries.len() == SUMMARIES_MAX {
            let age = (self.happened.trailing_zeros() as usize).min(SUMMARIES_MAX - 1);
            self.summaries.remove(SUMMARIES_MAX - 1 - age);
        }
        self.summaries.push(own);
    }
}
