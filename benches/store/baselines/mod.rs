//! The baselines. Each module contains the least code that does one job.

mod callbacks;
mod channels;
mod group_commit;
mod map;
mod pipeline;
mod swap;
mod timed_wait;
mod two_maps;

pub(crate) use callbacks::Callbacks;
pub(crate) use channels::Channels;
pub(crate) use group_commit::GroupCommit;
pub(crate) use map::Map;
pub(crate) use pipeline::Pipeline;
pub(crate) use swap::Swap;
pub(crate) use timed_wait::TimedWait;
pub(crate) use two_maps::TwoMaps;
