//! Operations on data directories and backups that no running store has open.
//!
//! Start with [`load`], which reads a directory into a tree. [`backup`] writes and verifies backups, and
//! *restores* a new directory from one. [`recover`] performs a *recovery*: it turns one surviving member's
//! directory into a new cluster, after a permanent loss of quorum.
//!
//! Both a restore and a recovery start a new timeline. [`timeline`] supplies its cluster id and its first
//! index.

pub(super) mod backup;
pub(super) mod load;
pub(super) mod recover;
pub(super) mod timeline;
