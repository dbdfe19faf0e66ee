//! What the guest does in each scenario.

pub mod memory;
pub mod power_cuts;
pub mod units;
