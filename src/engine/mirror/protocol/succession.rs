//! Decides whether a process that has followed one store may continue with the data of another server.

use std::fmt;

use crate::base::model::lineage::{Lineage, Relation};

/// Reason why the data of a server must not replace what a process has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignData {
    /// The server's data shares no timeline with the data that the process has seen.
    Unrelated,
    /// The server's data predates a restore or recovery whose result the process has already seen.
    Superseded,
}

/// Checks that a server's data may replace the data that this process has seen, by comparing their lineages.
///
/// The check passes if either lineage is unknown, as for a store that has never been written. The caller
/// still has to compare the indexes.
///
/// # Errors
///
/// Fails if `offered` belongs to an unrelated store, or predates the restore or recovery that created `seen`.
pub fn check_succession(seen: Option<&Lineage>, offered: Option<&Lineage>) -> Result<(), ForeignData> {
    let (Some(seen), Some(offered)) = (seen, offered) else { return Ok(()) };
    match offered.relation_to(seen) {
        Relation::Same | Relation::Descendant | Relation::LaterSibling | Relation::Unknown => Ok(()),
        Relation::Ancestor | Relation::EarlierSibling => Err(ForeignData::Superseded),
        Relation::Foreign => Err(ForeignData::Unrelated),
    }
}

/// Continues a sentence such as "the server has …".
impl fmt::Display for ForeignData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unrelated => "the data of another store, or was emptied",
            Self::Superseded => "data from before the last restore or recovery",
        })
    }
}
