//! All differences that are allowed between this version and the previous release. Each has an upgrade step in the changelog.

use crate::check::Difference;

pub struct Allowed {
    pub name: &'static str,
    applies: fn(&Difference<'_>) -> bool,
    /// Whether the two runs are in different states afterwards, so that their later steps cannot be compared.
    pub ends_comparison: bool,
}

const ENTRIES: &[Allowed] = &[];

/// Returns the first entry that allows a difference.
pub fn find(difference: &Difference<'_>) -> Option<&'static Allowed> {
    ENTRIES.iter().find(|allowed| (allowed.applies)(difference))
}
