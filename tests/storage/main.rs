//! Data directories: opening, reopening, backups, full and failing disks, power loss, and the bytes of
//! each format.
//!
//! Tests belong here if they are about the data of one store on a real or simulated disk.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod backups;
mod data_directory;
#[cfg(feature = "testing")]
mod failed_sync;
mod fork;
#[cfg(feature = "testing")]
mod full_disk;
mod golden_bytes;
mod lifecycle;
#[cfg(feature = "testing")]
mod log_scripts;
#[cfg(feature = "testing")]
mod power_loss;
mod reopen;
#[path = "../support/mod.rs"]
mod support;
#[cfg(feature = "testing")]
mod v3;
