//! What happens in a run. If each seed mixed everything, few clusters would live long enough for any of it to matter.

mod applicants;
mod chaos;
mod damage;
mod deploys;
mod failover;
mod growth;
mod mistakes;
mod outages;
mod procedures;
mod space;
mod tampering;

use std::fmt::{self, Debug};

use super::plan::Fault;
use super::random::Random;
use super::world::World;
use super::world::ailments::Ailment;

/// The module of the same name describes each scenario.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scenario {
    Chaos,
    Tampering,
    Mistakes,
    Procedures,
    Outages,
    Failover,
    Space,
    Deploys,
    Applicants,
    Growth,
}

use Scenario::*;

impl Scenario {
    pub(crate) const ALL: [Self; 10] =
        [Chaos, Tampering, Mistakes, Procedures, Outages, Failover, Space, Deploys, Applicants, Growth];

    /// Draws a scenario. Those with the most different runs come more often.
    pub(crate) fn of(seed: u64) -> Self {
        let choices =
            [&Self::ALL[..], &[Chaos, Chaos, Chaos, Chaos, Chaos, Tampering, Tampering, Procedures]].concat();
        *Random::stream(seed, "scenario").pick(&choices)
    }

    pub(super) fn play(self, world: &mut World) {
        match self {
            Chaos => chaos::play(world),
            Tampering => tampering::play(world),
            Mistakes => mistakes::play(world),
            Procedures => procedures::play(world),
            Outages => outages::play(world),
            Failover => failover::play(world),
            Space => space::play(world),
            Deploys => deploys::play(world),
            Applicants => applicants::play(world),
            Growth => growth::play(world),
        }
    }

    /// Names the actions that many seeds have to carry out, and the situations that they have to reach.
    pub(super) fn expected(self) -> Vec<String> {
        match self {
            Chaos => [names(Fault::ALL), names(chaos::MARKS)].concat(),
            Tampering => [names(&tampering::TAMPERING.concat()), names(tampering::MARKS)].concat(),
            Mistakes => [names(mistakes::MISTAKES), names(mistakes::MARKS)].concat(),
            Procedures => [names(&procedures::PROCEDURES.concat()), names(procedures::MARKS)].concat(),
            Outages => [names(&Ailment::all()), names(outages::MARKS)].concat(),
            Failover => [names(failover::AILMENTS), names(failover::MARKS)].concat(),
            Space => names(space::MARKS),
            Applicants => names(applicants::MARKS),
            Growth => names(growth::MARKS),
            Deploys => [names(deploys::STEPS), names(deploys::MARKS)].concat(),
        }
    }
}

fn names(items: &[impl Debug]) -> Vec<String> {
    items.iter().map(|item| format!("{item:?}")).collect()
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}
