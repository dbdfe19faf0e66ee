//! [`FirstStart`]: keeps a restored or recovered directory from starting beside its former cluster.

use super::conflict::DataSummary;
use super::profile::Profile;
use super::stop_file;
use crate::consensus::wal::{Disk, WalError};

/// Whether a directory has served since it was restored or recovered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FirstStart {
    /// It has served, or it was never restored.
    #[default]
    Done,
    /// It has not been started yet.
    Pending,
    /// An earlier start was refused, because the former cluster served.
    Refused,
}

impl FirstStart {
    /// Examines the directory on `disk`, which contains `data`, before the member writes to it.
    pub fn of(disk: &dyn Disk, data: &DataSummary) -> Result<Self, WalError> {
        if !data.lineage.has_ancestors() {
            return Ok(Self::Done);
        }
        if stop_file::was_start_refused(disk)? {
            return Ok(Self::Refused);
        }
        // Each start begins a term, and a restore leaves none.
        Ok(if data.terms.is_empty() { Self::Pending } else { Self::Done })
    }

    /// Whether this member of the former cluster prevents the start.
    pub(super) fn is_prevented_by(self, former: &Profile) -> bool {
        match self {
            Self::Done => false,
            Self::Pending => former.phase.has_leader(),
            // A supervisor repeats a refused start for ever. It must not succeed just because the former cluster
            // lacks a leader for a while.
            Self::Refused => former.runs_with_data(),
        }
    }
}
