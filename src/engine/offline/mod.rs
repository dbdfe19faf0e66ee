//! Work on data that no engine has open: loading a directory, backups, and the recovery of a cluster.

pub(super) mod backup;
pub(super) mod load;
pub(super) mod new_history;
pub(super) mod recover;
pub(super) mod restored_index;
