//! Tests of Spinney on a whole machine: Debian with systemd, in qemu's software emulation, without a network.
//!
//! The script `run` prepares the root file system. The program in `host/` boots it, and gives the program in
//! `guest/` one [`Task`] for each boot. The guest answers with [`Report`]s. This library has what both share.
//!
//! | scenario | checks | start reading at |
//! | --- | --- | --- |
//! | `units` | the example units start, stop, restart and survive a reboot | `guest/scenarios/units.rs` |
//! | `memory` | full servers stay within the manual's memory limit | `guest/scenarios/memory.rs` |
//! | `power_cuts` | acknowledged writes survive a power cut | `host/power_cuts.rs` |
//!
//! The units, variables and commands come from `examples/deploy/systemd/` and from the manual itself. Each of the
//! manual's machines becomes a unit with its own name, directories and loopback address. The guest has no
//! network manager and no time service, so the units' dependencies on those are not tested.

mod moment;
mod protocol;

pub use moment::{Files, Moment};
pub use protocol::{Checksums, PORT_NAME, Report, Store, Task, receive, send};
