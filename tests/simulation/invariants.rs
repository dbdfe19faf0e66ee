//! The invariants of a run, and the macros that report a violation.

/// A safety or liveness property. Search for its name to find the code that checks it.
///
/// The operator *tampers* with a disk by breaking Raft's assumptions about it: by wiping, copying, restoring
/// or recovering a data directory.
#[derive(Clone, Copy, Debug)]
#[allow(non_camel_case_types, reason = "a failure, this list and the checks spell each name alike")]
pub(crate) enum Invariant {
    // These hold whatever the operator does.
    /// A member stops only for a reason that is true. An empty member never stops a member that has data.
    /// Once restored or recovered data has served, it replaces earlier timelines, and never the reverse.
    stops_are_justified,
    /// A member that has stopped permanently does not start again until the operator lets it in.
    stopped_member_stays_out,
    /// Restored or recovered data does not start beside a former cluster that serves.
    restore_yields_to_serving_cluster,
    /// A copy of a directory does not start beside its original, and a member stops when its log shows a later
    /// start of the same member.
    copy_never_displaces_original,
    /// A cluster has an incarnation id, and admits no server with the token of a foreign cluster.
    foreign_clusters_stay_apart,
    /// A member that has a leader does not stop because it meets other data.
    member_with_leader_keeps_serving,
    /// A member follows a leader only if their timelines and writes agree, even after it has joined again.
    follower_agrees_with_leader,
    /// Neither a running member nor a refused start drops an applied write.
    applied_writes_are_kept,
    /// When members with different writes meet, a side without a leader stops, or both report the other.
    split_brain_ends_or_is_reported,
    /// A member that does not serve says why.
    waiting_member_says_why,
    /// Nothing that is done to a minority of the disks, or to a copy, stops a healthy majority.
    healthy_majority_never_stops,
    /// A recovery by the manual keeps each acknowledged write that one of the survivors has.
    recovery_keeps_acknowledged_writes,
    /// Within a process, the term and the commit, applied and match indexes never decrease, and the vote of a
    /// term never changes.
    raft_state_is_monotonic,
    /// The terms, votes, acknowledgements and boot ids in a member's messages survive its restart.
    promises_are_durable,
    /// A member grants a vote or a pre-vote only to a candidate whose log is at least as up to date as its own.
    election_restriction,
    /// A follower grants no pre-vote while it has a leader, or while a lease that it has granted is valid.
    followers_stick_to_their_leader,
    /// A leader begins a change of the voters only after a quorum of the new voters has responded.
    new_voters_are_reachable,
    /// A linearizable read returns only after a quorum has confirmed the leader, or under a quorum's leases.
    reads_are_confirmed_by_quorum,
    /// Each call returns within its timeout.
    calls_return_in_time,
    /// A start erases what an interrupted write has left after the end of the log. A later write could otherwise
    /// complete those bytes to a valid record.
    torn_writes_are_erased,

    // After tampering, these hold for the machines that `checks::scope` selects.
    /// A term has at most one leader, and a member votes at most once in it.
    election_safety,
    /// A leader has all entries that were committed in earlier terms.
    leader_completeness,
    /// All members apply the same entries in the same order.
    state_machine_safety,
    /// A leader commits only an entry of its own term that a quorum has fsynced, and drops no committed entry.
    commits_are_durable,
    /// No member receives a message that violates the protocol.
    messages_are_valid,
    /// A member does not open a corrupt log by dropping entries.
    corruption_is_detected,
    /// Members that have applied the same entries have the same state, also after a start or a snapshot.
    members_have_equal_state,
    /// Reads and writes are linearizable, and the writes of one process apply in the order of their calls.
    calls_are_linearizable,
    /// A write is not applied twice or despite a refusal, and is not appended after its timeout.
    writes_apply_at_most_once,
    /// `open` waits for the writes that the member has missed, for as long as it receives any.
    open_returns_current_data,
    /// A watcher gets each matching change once and in order, or a resync.
    watchers_miss_nothing,
    /// No key expires early, or much too late.
    keys_expire_on_time,
    /// Log time does not go back or stand still, and neither an election nor a restart makes it jump ahead.
    log_time_tracks_true_time,
    /// Registrations and v3 leases get a bounded grace period after an outage, and only then.
    grace_periods_follow_outages,

    // These hold until the operator tampers with a disk.
    /// No acknowledged write is lost.
    acknowledged_writes_survive,
    /// Ordinary faults are never mistaken for diverged logs, lost data or corruption.
    no_false_alarms,
    /// By default, a cluster does not form until all initial members have responded.
    bootstrap_waits_for_peers,
    /// Only a `founder` creates a cluster, and only if it reaches no member that has a leader.
    founder_creates_one_cluster,
    /// A membership change that has returned `Ok` holds, and a leadership transfer without faults succeeds.
    membership_changes_hold,
    /// No member id is given twice.
    member_ids_are_unique,
    /// A server that knows the address of a serving member joins and gets the vote that is due to it, or learns
    /// of its removal.
    membership_converges,
    /// A server joins if and only if it may, and displaces only the members that it may displace. A refusal
    /// gives its reason, and a failed join leaves no member behind.
    joins_are_validated,
    /// With the option `voters`, votes move to running members, and only long absent members are forgotten.
    votes_move_to_running_members,
    /// A quorum with healthy disks and links accepts writes, however long the faults of the others last. A
    /// write through a live member survives the death of the leader.
    healthy_quorum_accepts_writes,
    /// A full tree keeps to its limit. It accepts deletes, as do full disks, and large writes do not block
    /// small ones.
    full_store_stays_usable,
    /// A member through which all writes fail is unhealthy. After the faults it is healthy, without a write.
    health_is_accurate,
    /// Members report the true state and problems of their cluster.
    status_is_accurate,
    /// Messages cause no storm, and a cluster at rest sends only heartbeats.
    traffic_is_bounded,
    /// Without faults and calls, the leader stays, and each member catches up, stores its commit index,
    /// compacts its log and has no pending request.
    idle_cluster_comes_to_rest,
    /// Whatever happens to one member's disk, a client that knows all members is served again within 10 s,
    /// misses no event, and keeps a lease of 15 s.
    clients_survive_one_bad_disk,
    /// Only a member with a faulty disk sheds its clients. It stops shedding soon after its recovery and the last
    /// chunk of a snapshot, or once there is no leader.
    shedding_is_justified,
    /// While it has a leader, a member does not stop shedding before it has applied the entries that it had missed.
    shedding_lasts_until_caught_up,
    /// Without faults, every write succeeds, also in bursts and on slow disks.
    writes_succeed_without_faults,
    /// A member behind a narrow link catches up in little more than the time that its missing data needs.
    bandwidth_is_not_wasted,
}

impl Invariant {
    /// Fails the run.
    #[track_caller]
    pub(crate) fn fail(self, details: String) -> ! {
        panic!("{self:?} is violated: {details}")
    }
}

/// Like `panic!`, with the name of an [`Invariant`] as the first argument.
macro_rules! fail {
    ($invariant:ident, $($details:tt)+) => {
        $crate::invariants::Invariant::$invariant.fail(format!($($details)+))
    };
}

/// Like `assert!`, with the name of an [`Invariant`] as the first argument.
macro_rules! check {
    ($invariant:ident, $holds:expr, $($details:tt)+) => {{
        let holds: bool = $holds;
        if !holds {
            fail!($invariant, $($details)+);
        }
    }};
}

/// Like `assert_eq!`, with the name of an [`Invariant`] as the first argument.
macro_rules! check_eq {
    ($invariant:ident, $left:expr, $right:expr, $($details:tt)+) => {
        match (&$left, &$right) {
            (left, right) => check!(
                $invariant,
                *left == *right,
                "{}\n  left: {left:?}\n right: {right:?}",
                format_args!($($details)+)
            ),
        }
    };
}
