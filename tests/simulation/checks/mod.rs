//! The rules by which a run is judged. A check panics with the number of the rule that is broken.
//!
//! These hold whatever the operator does:
//!
//! 1. An empty member never stops a member that has data.
//! 2. Data that was restored or recovered does not start beside a former cluster that serves, and then stays out until
//!    the operator lets it in. Once it has served, it replaces relatives that have no leader, and never the reverse.
//! 3. Strangers exchange no entries, and a member with a leader does not stop for other data.
//! 4. A member follows a leader only if their writes agree, even after it was forgotten and has joined again.
//! 5. When members with different writes find each other, a side without a leader stops, or both report the other.
//!    Lost writes are reported as a divergence.
//! 6. A member that does not serve says why.
//! 7. Nothing that is done to a minority of the disks, or to a copy, stops a healthy majority.
//!
//! Until the operator tampers with a disk, no write is lost, and these rules hold as well:
//!
//! 8. A change of the members that has returned `Ok` holds, and no id is given twice.
//! 9. A server that knows the address of a serving member joins and gets its vote, or learns of its removal.
//! 10. A majority of voters with sound disks and links takes writes, however long the faults of the others last.
//!     Full disks take deletes.
//! 11. A member through which all writes fail is unhealthy. After the faults it is healthy, without a write.
//! 12. A recovery by the manual keeps each acknowledged write that one of the survivors has.
//! 13. Calls keep their word: `open` returns current data, reads and writes are linearizable, and a write returns in time.
//!     It runs once, survives the death of the leader, and does not run after it has failed. A read is answered only
//!     after a quorum has confirmed the leader, or under a quorum's leases.
//! 14. With the option `voters`, votes move to running members, and only those that stay away for long are forgotten.
//! 15. Raft's invariants hold, and a member keeps the promises in its messages, also after a restart.
//! 16. All members apply the same entries with the same result, and have the same state after a start or a snapshot.
//!     A watcher gets each change once, or a resync.
//! 17. No key expires early, or much too late.
//! 18. A cluster at rest sends only heartbeats, and its members report its true state.
//! 19. Whatever happens to one member's disk, a client that knows all members is served again within 10 s, misses no
//!     event, and keeps a lease of 15 s.
//! 20. Only a member with a faulty disk sheds its clients. It stops soon after its recovery, or once there is no leader.
//!
//! After tampering, rules 13 and 15 to 17 still hold for the machines that `scope` selects. What a member promises by
//! itself, such as its vote, is checked on all machines.

pub(crate) mod calls;
pub(crate) mod clients;
mod dedup_model;
pub(crate) mod durable_promises;
mod grace_laws;
mod lineage;
pub(crate) mod log_time;
pub(crate) mod messages;
pub(crate) mod raft;
pub(crate) mod read_proofs;
pub(crate) mod reference_log;
mod replicated_state;
mod rest;
pub(crate) mod scope;
mod settling;
pub(crate) mod shedding;
mod status;
pub(crate) mod watchers;
