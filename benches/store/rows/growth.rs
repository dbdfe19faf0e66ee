//! How the time of each call grows with ten times the size. A short row reveals a call that is quadratic, or that
//! pays for unrelated data.
//!
//! Each row shows the time at the larger size, and its baseline is the time at the smaller size. `--quick` divides
//! both sizes by ten.

use crate::shared::table::{Table, Unit};
use crate::shared::turns::in_turns;
use crate::subject::growth::{CALLS, CASES, SURROUNDINGS};
use crate::{Bench, Result, thresholds};

/// Everyday calls, each beside each kind of growing data.
pub(super) fn calls(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for surrounding in SURROUNDINGS {
        let [small, large] = sizes(bench, surrounding.size);
        let turn = |size| Box::new(move || surrounding.time_calls(size));
        let [few, many] = in_turns(bench.slow_rounds(3), [turn(small), turn(large)])?;

        for ((call, few), many) in CALLS.iter().zip(few).zip(many) {
            let may_grow = call.grows_with.contains(&surrounding.data);
            table
                .add(format!("{}, beside {large} {}", call.name, surrounding.name), Unit::Nanoseconds, &many)
                .baseline("a tenth", &few)
                .threshold(if may_grow { thresholds::LINEAR_GROWTH } else { thresholds::NO_GROWTH });
        }
    }
    Ok(())
}

/// Work that may take time in proportion to its size.
pub(super) fn cases(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    for case in CASES {
        let [small, large] = sizes(bench, case.size);
        let turn = |size| Box::new(move || Ok([case.time(size)?.as_secs_f64() * 1e3]));
        let [[few], [many]] = in_turns(bench.slow_rounds(3), [turn(small), turn(large)])?;

        let row = table.add(case.name.replace('N', &large.to_string()), Unit::Milliseconds, &many);
        row.baseline("a tenth", &few);
        if case.is_linear {
            row.threshold(thresholds::LINEAR_GROWTH);
        }
    }
    Ok(())
}

fn sizes(bench: &Bench<'_>, usual: usize) -> [usize; 2] {
    if bench.is_quick { [usual / 10, usual] } else { [usual, 10 * usual] }
}
