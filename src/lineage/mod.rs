//! Decides whether a member may take part in its cluster with the data in its directory.
//!
//! Raft assumes that a member never forgets what it has written, and that all members belong to one cluster
//! for ever. Operators break both assumptions when they wipe disks, boot old copies of them, or restore
//! backups. So each member describes itself in a [`Profile`], and compares it with the profiles of the
//! others:
//!
//! ```text
//!   replies to this member's questions ──┐
//!   questions of other members ──────────┼──► decide ──► bootstrap, join, serve, wait or retire
//!   greetings of connected members ──┬───┘
//!                                    └──────► Gate ────► whether Raft receives their messages
//! ```
//! The [`Gate`] provides safety, by keeping members whose data conflicts from exchanging entries.
//! [`decide()`] chooses whether one of them stops, and is the place to start reading. Nothing here uses a thread, a
//! clock or a socket. `docs/design/lineage.md` gives the reasons for the rules.
//!
//! # Vocabulary
//!
//! - A *history* begins when a store is created, restored or recovered. The *lineage* of some data lists the
//!   histories that led to it. Members whose lineages share no history are *strangers*.
//! - Two logs of the same lineage have *diverged* if they were continued with different entries, for example
//!   because a member was started from an old copy of its disk.
//! - To *ask* an address means to send this member's profile there, and to receive the other member's
//!   profile. A *greeting* is a profile that is sent over a Raft connection.
//! - A *founder* is an initial member: one of those that form a cluster from the option `peers`.
//! - A *rival* is a process that claims to serve clients with conflicting data.
//! - A *stray* ran as a single store and was then configured for a cluster, but has not become part of it.
//! - To *retire* means to stop taking part, with a [`StopReason`] for the operator.
//!
//! # Where to find it
//!
//! | question | open |
//! | --- | --- |
//! | What does a member tell the others? | `profile`, `phase` |
//! | Which addresses does it ask? | `targets` |
//! | What does it remember of the replies? | `tracker` |
//! | Do the data of two members conflict? | `conflict` |
//! | What does the member do next? | `decide`; with an empty directory, `founders`; in a conflict, `retirement` |
//! | May a restored directory start? | `retirement` |
//! | What is the operator told? | `stop_reason`, `wait_reason`, `second_cluster` |
//! | How does a stop outlast a restart? | [`stop_file`] |

mod conflict;
mod decide;
mod founders;
mod gate;
mod phase;
mod profile;
mod reply;
mod retirement;
mod second_cluster;
pub mod stop_file;
mod stop_reason;
mod targets;
mod tracker;
mod wait_reason;

pub use conflict::{Conflict, DataSummary, log_proves_divergence};
pub use decide::{Decision, decide};
pub use founders::{founder_replies, founder_reply};
pub use gate::{Gate, Greeting};
pub use phase::{Phase, RivalClaim, RunningTime};
pub use profile::{KnownMember, Profile};
pub use reply::{OwnState, Reply, ReplySource, Response};
pub use retirement::is_meant_as_one_cluster;
pub use second_cluster::SecondCluster;
pub use stop_reason::{StopKind, StopReason};
pub use targets::{JoinConfig, Target};
pub use tracker::PhaseTracker;
pub use wait_reason::WaitReason;
