//! Decides whether a member may take part in its cluster with the data in its directory.
//!
//! Raft assumes that a member never forgets what it has written, and that all members belong to one cluster
//! for ever. Operators break both assumptions when they wipe disks, boot old copies of them, or restore
//! backups. So each member describes itself in a [`Profile`], and compares it with the profiles of the
//! others:
//!
//! ```text
//!   responses to this member's probes ───┐
//!   probes from other members ───────────┼──► decide ──► bootstrap, join, serve, wait or stop
//!   greetings of connected members ──┬───┘
//!                                    └──────► Gate ────► whether Raft receives their messages
//! ```
//! The [`Gate`] provides safety, by keeping members whose data conflicts from exchanging entries.
//! [`decide()`] chooses whether one of them stops, and is the place to start reading. Nothing here uses a
//! thread, a clock or a socket.
//!
//! # Invariants
//!
//! Debug assertions check these for each decision and each message:
//!
//! - Raft receives a peer's message only after that peer has described its data, and never once the local log has
//!   proved that the two logs have diverged.
//! - A member that serves with a leader stops only if it has lost data itself, or is an unjoined standalone.
//! - Servers without data never stop a member that has data.
//! - An initial member with an empty directory does not serve until it knows that it has lost nothing. Only such a
//!   member bootstraps, and besides it, only a removed member joins.
//!
//! # Old copies
//!
//! An old copy of a directory has the right lineage, so it is recognized by other signs:
//!
//! - A peer knows of a later start of the member than the directory records. See [`KnownMember::boot`].
//! - A heartbeat says that the member has acknowledged more entries than its log contains. Raft checks that.
//! - The copy has already formed a quorum with lagging members, so that the logs have diverged.
//!
//! # Vocabulary
//!
//! - A *timeline* begins when a store is created, restored or recovered, as in PostgreSQL. The *lineage* of
//!   some data lists the timelines that led to it. A cluster is *foreign* if its lineage shares no timeline
//!   with ours.
//! - Two logs of the same lineage have *diverged* if they were continued with different entries, for example
//!   because a member was started from an old copy of its disk.
//! - To *probe* an address is to send this member's profile there, and to receive the other member's profile.
//!   A *greeting* is a profile that is sent over a Raft connection.
//! - The *initial members* form a cluster from the option `peers`.
//! - An *unjoined standalone* ran as a standalone store and was then configured for a cluster, but has not
//!   become part of that cluster.
//! - A member that *stops* takes no further part in Raft, and has a [`StopReason`] for the operator.
//!
//! # Modules
//!
//! | module | purpose |
//! | --- | --- |
//! | `profile` | what a member reports about itself |
//! | `probe` | the addresses to probe, and the results |
//! | `phase` | whether a member has data and a leader, and what it remembers between probes |
//! | `conflict` | detects conflicting data and split brain |
//! | `gate` | keeps the messages of conflicting members from Raft |
//! | `decide` | what the member does next, including whether a restored directory may start |
//! | `stop_reason`, `wait_reason` | the messages to the operator |
//! | [`stop_file`] | persists a stop across restarts |

mod conflict;
mod decide;
mod gate;
mod invariants;
mod phase;
mod probe;
mod profile;
pub mod stop_file;
mod stop_reason;
mod wait_reason;

pub use conflict::{Conflict, DataSummary, SplitBrain, is_meant_as_one_cluster, log_proves_divergence};
pub use decide::{Decision, OwnState, bootstrap_response_from, bootstrap_responses, decide};
pub use gate::{Gate, Greeting};
pub use phase::{ConflictSighting, Phase, PhaseTracker, RunningTime};
pub use probe::{JoinConfig, Probe, ProbeResponse, ProbeSource, Target};
pub use profile::{KnownMember, Profile};
pub use stop_reason::{StopKind, StopReason};
pub use wait_reason::WaitReason;
