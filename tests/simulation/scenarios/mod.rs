//! What happens in a run. If each seed mixed everything, few clusters would live long enough for any of it to
//! matter.

mod chaos;
mod corruption;
mod deploys;
mod failover;
mod founding;
mod growth;
mod joins;
mod load;
mod mistakes;
mod outages;
mod procedures;
mod space;
mod tampering;

use std::fmt::{self, Debug};

use spinney::internals::Random;

use super::plan::Fault;
use super::world::World;
use super::world::permanent_faults::PermanentFault;
use crate::random::RandomExt;

/// The module of the same name describes each scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scenario {
    Chaos,
    Tampering,
    Mistakes,
    Procedures,
    Outages,
    Failover,
    Space,
    Deploys,
    Joins,
    Growth,
    Founding,
    Load,
}

use Scenario::*;

impl Scenario {
    pub(crate) const ALL: [Self; 12] = [
        Chaos, Tampering, Mistakes, Procedures, Outages, Failover, Space, Deploys, Joins, Growth, Founding,
        Load,
    ];

    /// Draws a scenario. Those with the most different runs come more often.
    pub(crate) fn of(seed: u64) -> Self {
        let choices =
            [&Self::ALL[..], &[Chaos, Chaos, Chaos, Chaos, Chaos, Tampering, Tampering, Procedures]].concat();
        *Random::stream(seed, "scenario").pick(&choices)
    }

    pub(super) fn play(self, world: &mut World) {
        world.options.retries_joins = Random::stream(world.seed, "joins").one_in(2);
        match self {
            Chaos => chaos::play(world),
            Tampering => tampering::play(world),
            Mistakes => mistakes::play(world),
            Procedures => procedures::play(world),
            Outages => outages::play(world),
            Failover => failover::play(world),
            Space => space::play(world),
            Deploys => deploys::play(world),
            Joins => joins::play(world),
            Growth => growth::play(world),
            Founding => founding::play(world),
            Load => load::play(world),
        }
    }

    /// Names the actions that many seeds have to carry out, and the coverage points that they have to reach.
    pub(super) fn expected(self) -> Vec<String> {
        match self {
            Chaos => [names(Fault::ALL), names(chaos::COVERAGE_POINTS)].concat(),
            Tampering => [names(&tampering::TAMPERING.concat()), names(tampering::COVERAGE_POINTS)].concat(),
            Mistakes => [names(mistakes::MISTAKES), names(mistakes::COVERAGE_POINTS)].concat(),
            Procedures => {
                [names(&procedures::PROCEDURES.concat()), names(procedures::COVERAGE_POINTS)].concat()
            }
            Outages => [names(&PermanentFault::all()), names(outages::COVERAGE_POINTS)].concat(),
            Failover => [names(failover::DISK_FAULTS), names(failover::COVERAGE_POINTS)].concat(),
            Space => names(space::COVERAGE_POINTS),
            Joins => names(joins::COVERAGE_POINTS),
            Growth => names(growth::COVERAGE_POINTS),
            Founding => [names(founding::DISK_LOSSES), names(founding::COVERAGE_POINTS)].concat(),
            Load => names(load::COVERAGE_POINTS),
            Deploys => [names(deploys::STEPS), names(deploys::COVERAGE_POINTS)].concat(),
        }
    }
}

fn names(items: &[impl Debug]) -> Vec<String> {
    items.iter().map(|item| format!("{item:?}")).collect()
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}
