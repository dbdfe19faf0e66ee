//! Decides whether a member may take part with the data that it has.
//!
//! Raft assumes that a member never forgets what it has written, and that all members belong to one cluster for ever.
//! Operators break both assumptions when they wipe disks, boot old copies of them, or restore backups. So each member
//! describes itself in a [`Profile`], and compares it with the profiles of the others:
//!
//! ```text
//!   replies to this member's questions ──┐
//!   questions of other members ──────────┼──► decide ──► bootstrap, join, serve, wait or retire
//!   greetings of connected members ──┬───┘
//!                                    └──────► Gate ────► whether Raft receives their messages
//! ```
//! The [`Gate`] provides safety: members whose data conflicts exchange no entries. [`decide`] chooses which of them
//! stops. Nothing here uses a thread, a clock or a socket. `docs/design/lineage.md` gives the reasons for the rules.
//!
//! | question | open |
//! | --- | --- |
//! | What does a member tell the others? | `profile`, `phase` |
//! | Which addresses does it ask? | `targets` |
//! | Do the data of two members conflict? | `conflict` |
//! | What does the member do next? | `decide`; with an empty directory, `founders`; in a conflict, `retirement` |
//! | What is the operator told? | `stop_reason`, `wait_reason` |
//! | How does a stop outlast a restart? | [`stop_file`] |

mod conflict;
mod decide;
mod founders;
mod gate;
mod phase;
mod profile;
mod reply;
mod retirement;
pub mod stop_file;
mod stop_reason;
mod targets;
mod wait_reason;

pub use conflict::{Conflict, DataSummary, disputes_log};
pub use decide::{Decision, decide};
pub use founders::{founder_replies, founder_reply};
pub use gate::{Gate, Greeting};
pub use phase::{Phase, PhaseTracker, RivalClaim, RunningTime};
pub use profile::{KnownMember, Profile};
pub use reply::{OwnState, Reply, ReplySource, Response};
pub use retirement::is_meant_as_one_cluster;
pub use stop_reason::{StopKind, StopReason};
pub use targets::{JoinConfig, Target};
pub use wait_reason::WaitReason;
