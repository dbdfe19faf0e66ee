//! Decides whether a process that has followed one store may continue with the data of another server.

use std::fmt;

use crate::base::model::lineage::{Lineage, Relation};

/// Reason why the data of a server must not replace what a process has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForeignData {
    /// The two have no common history.
    Stranger,
    /// The process has seen the result of a later restore or recovery.
    Superseded,
}

/// Checks that data of the lineage `offered` may replace data of the lineage `seen`.
///
/// A server of an earlier version names no lineage, and passes. The caller still has to compare the indexes.
///
/// # Errors
///
/// Unless `offered` is the same lineage, or stems from a later restore or recovery.
pub fn check_succession(seen: Option<&Lineage>, offered: Option<&Lineage>) -> Result<(), ForeignData> {
    let (Some(seen), Some(offered)) = (seen, offered) else { return Ok(()) };
    match offered.relation_to(seen) {
        Relation::Same | Relation::Descendant | Relation::LaterSibling | Relation::Unknown => Ok(()),
        Relation::Ancestor | Relation::EarlierSibling => Err(ForeignData::Superseded),
        Relation::Stranger => Err(ForeignData::Stranger),
    }
}

/// Continues a sentence such as "the server has …".
impl fmt::Display for ForeignData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stranger => "the data of another store, or was emptied",
            Self::Superseded => "data from before the last restore or recovery",
        })
    }
}
