//! Runs contestants in turns, and collects their results.
//!
//! In each round, each contestant runs for a short time. The order rotates, so that other load on the machine
//! affects all of them alike.

use crate::Result;

/// A contestant. Each call is one turn, and returns the measured values.
pub(crate) type Turn<'a, const VALUES: usize> = Box<dyn FnMut() -> Result<[f64; VALUES]> + 'a>;

/// Runs each contestant once in each round, in a rotating order. Returns the results by contestant.
pub(crate) fn in_turns<const TURNS: usize, const VALUES: usize>(
    rounds: usize,
    mut turns: [Turn<'_, VALUES>; TURNS],
) -> Result<[[Series; VALUES]; TURNS]> {
    let mut measured = [const { Vec::new() }; TURNS];
    for round in 0..rounds {
        for place in 0..TURNS {
            let contestant = (round + place) % TURNS;
            measured[contestant].push(turns[contestant]()?);
        }
    }
    Ok(measured.map(|values: Vec<[f64; VALUES]>| {
        std::array::from_fn(|value| Series::of(values.iter().map(|round| round[value])))
    }))
}

/// Like [`in_turns`], but starts with a round that does not count.
///
/// A first turn creates keys, grows buffers and touches new memory. With few rounds, that would shift the median.
pub(crate) fn in_warm_turns<const TURNS: usize, const VALUES: usize>(
    rounds: usize,
    mut turns: [Turn<'_, VALUES>; TURNS],
) -> Result<[[Series; VALUES]; TURNS]> {
    for turn in &mut turns {
        turn()?;
    }
    in_turns(rounds, turns)
}

/// A value for each round. A contestant that is not available reports NaN.
#[derive(Clone, Default)]
pub(crate) struct Series(Vec<f64>);

impl Series {
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Self {
        Self(values.into_iter().collect())
    }

    pub(crate) fn median(&self) -> f64 {
        let sorted = self.sorted();
        sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
    }

    /// Returns only the maximum.
    pub(crate) fn worst(&self) -> Self {
        Self(self.sorted().last().copied().into_iter().collect())
    }

    /// Returns only the minimum.
    pub(crate) fn best(&self) -> Self {
        Self(self.sorted().first().copied().into_iter().collect())
    }

    /// Returns the ratio of the maximum to the minimum.
    pub(crate) fn spread(&self) -> f64 {
        let sorted = self.sorted();
        sorted.last().zip(sorted.first()).map_or(f64::NAN, |(highest, lowest)| highest / lowest)
    }

    /// Combines this series with another one, round by round. The median of such ratios ignores load that
    /// slowed down both in the same round.
    pub(crate) fn with(&self, other: &Self, join: impl Fn(f64, f64) -> f64) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(&one, &other)| join(one, other)).collect())
    }

    fn sorted(&self) -> Vec<f64> {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        sorted
    }
}
