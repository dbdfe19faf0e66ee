//! The pure functions of `src/lineage`, for all small inputs. `tests/simulation` tests them in whole members.

mod decisions;
mod divergence;
mod encoding;
#[cfg(feature = "testing")]
mod gate;

use spinney::Timestamp;
use spinney::cluster::{LogIndex, Term};
use spinney::internals::entry::EntryId;
use spinney::internals::lineage::EntryMark;

fn mark(term: u64, index: u64, time: u64) -> EntryMark {
    EntryMark {
        time: Timestamp::new(time),
        id: EntryId { term: Term::new(term), index: LogIndex::new(index) },
    }
}
