//! Checks each start, step and stop of a member against the oracle.

use std::collections::BTreeMap;

use spinney::Error;
use spinney::cluster::MemberId;
use spinney::internals::Random;
use spinney::internals::lineage::{Conflict, DataSummary, StopKind, StopReason, log_proves_divergence};
use spinney::internals::member::SteppedMember;
use spinney::internals::raft::is_initial_member;
use spinney::internals::replica::Replica;

use crate::invariants::Invariant;
use crate::world::oracle::{CoveragePoint, MemberFacts, RestoreStage};
use crate::world::process::Process;
use crate::world::{Exit, World};

/// Number of states of other members that a process remembers, as possible causes of a stop.
const KNOWN_PEERS_MAX: usize = 32;

impl World {
    /// Notes that the process on a machine is about to learn of a member in this state.
    pub(crate) fn learn_of_peer(&mut self, at: usize, facts: MemberFacts) {
        if let Some(process) = &mut self.machines[at].process {
            process.known_peers.note(facts);
        }
    }

    /// Notes the removals that a step has committed. They count even if the process dies in that step.
    pub(crate) fn note_removals(&mut self, at: usize) {
        let process = self.machines[at].process.as_mut().unwrap();
        if let Some(members) = process.replica(|it| it.raft().committed_membership().members().collect()) {
            let before = std::mem::replace(&mut process.members, members);
            self.oracle.removed.extend(before.iter().filter(|member| !process.members.contains(member)));
        }
    }

    /// Updates the oracle's view of a member after one of its steps.
    pub(crate) fn observe(&mut self, before: &MemberFacts) {
        let at = before.machine;
        let process = self.machines[at].process.as_mut().unwrap();
        let Some(is_starting) = process.member(SteppedMember::is_starting) else { return };
        let mut facts = process.replica(|replica| self.oracle.with_data_of(replica, before)).unwrap();
        facts.has_leader = !is_starting && process.replica(|it| it.raft().leader()).unwrap().is_some();

        let stop = process.member(SteppedMember::stop_reason).flatten();
        if facts.restore_stage != RestoreStage::Used && !is_starting && stop.is_none() {
            let has_applied =
                process.replica(|it| it.applied().term == it.raft().hard_state().term && facts.has_leader);
            facts.restore_stage =
                if has_applied == Some(true) { RestoreStage::Used } else { RestoreStage::Admitted };
        }
        check!(
            applied_writes_are_kept,
            facts.writes.starts_with(&before.writes),
            "{before:?} has become {facts:?}"
        );
        let sockets = process.sockets.0.lock();
        check!(
            messages_are_valid,
            !self.scope.contains(at) || sockets.bad_message.is_none(),
            "{:?}",
            sockets.bad_message
        );
        process.facts = facts.clone();
        drop(sockets);

        let is_outlived = process
            .replica(|it| it.newest_boot_of(it.raft().id()) > it.raft().boot() && !it.raft().is_stopped());
        check_eq!(
            copy_never_displaces_original,
            is_outlived,
            Some(false),
            "m{at} runs, although its log has a later start of it"
        );

        let is_new = !std::mem::replace(&mut process.has_started, true);
        let is_new_stop = std::mem::replace(&mut process.stop, stop.as_ref().map(|it| it.kind())).is_none();
        self.machines[at].directory.restore_stage = facts.restore_stage;
        if is_new {
            self.check_start(before);
        }
        if is_new || facts.identity != before.identity {
            self.check_identity(before, &facts);
            self.check_boot_id(at);
        }
        if facts.has_leader && (!before.has_leader || facts.index != before.index) {
            self.check_leader(&facts, !before.has_leader);
        }
        if let (Some(reason), true) = (stop, is_new_stop) {
            self.check_stop(&reason, &MemberFacts { has_leader: before.has_leader, ..facts });
        }
    }

    /// Checks that a member with the directory `own` may begin to listen.
    fn check_start(&mut self, own: &MemberFacts) {
        let machine = &mut self.machines[own.machine];
        machine.exit = None;
        if own.timeline.is_none() {
            machine.directory.final_stop = None;
            return;
        }
        check_eq!(
            stopped_member_stays_out,
            machine.directory.final_stop,
            None,
            "m{} has forgotten why it stopped",
            own.machine
        );

        let process = self.process(own.machine);
        let applied = process.replica(|it| it.applied()).unwrap();
        let term_start = |process: &Process| {
            process.replica(|it| it.term_history().iter().find(|first| first.id.term == applied.term))?
        };
        let is_unused = own.restore_stage == RestoreStage::Unused;
        for peer in process.known_peers.iter().filter(|peer| peer.timeline.is_some() && peer.has_leader) {
            // Two copies that have both run can also differ in entries that hold no client's write.
            let term =
                self.awake(peer.machine).and_then(|it| it.replica(|it| it.raft().term_at(applied.index))?);
            // They can even have elected different leaders for the same term.
            let has_other_leader = self
                .awake(peer.machine)
                .and_then(term_start)
                .zip(term_start(process))
                .is_some_and(|(theirs, ours)| theirs != ours);
            let agrees =
                peer.agrees_with(own) && term.is_none_or(|term| term == applied.term) && !has_other_leader;
            let is_original = peer.identity == own.identity && agrees;
            check!(
                copy_never_displaces_original,
                !is_original,
                "a copy displaces its original: {own:?} and {peer:?}"
            );
            check!(
                restore_yields_to_serving_cluster,
                !(is_unused && own.supersedes(peer)),
                "{own:?} starts beside {peer:?}"
            );
        }
    }

    fn check_identity(&mut self, before: &MemberFacts, own: &MemberFacts) {
        let member = own.identity.unwrap().member;
        let machine = &mut self.machines[own.machine];
        let name = machine.options.name.clone();
        machine.identity_since = self.oracle.now;
        let promised = machine.promised_id.take();
        self.oracle.log(format!("starts: {}", self.describe(own.machine)));
        if own.identity != before.identity && !is_initial_member(member) {
            self.oracle.reach(if before.timeline.is_some() {
                CoveragePoint::Rejoined
            } else {
                CoveragePoint::Joined
            });
        }
        if self.oracle.has_tampered {
            return;
        }

        self.member_ids.check(member, &name);
        if let Some(promised) = promised {
            check!(
                membership_changes_hold,
                member == promised,
                "`add` has returned {promised}, but {name} gets {member}"
            );
            self.oracle.reach(CoveragePoint::TookReservedId);
        }
    }

    /// Checks that a member has stored its boot id, which peers learn from its first handshake.
    fn check_boot_id(&self, at: usize) {
        let Some(log) = self.machines[at].durable_log() else { return };
        let stored = log.hard_state().map(|it| it.boot);
        let current = self.process(at).replica(|it| it.raft().boot());
        check_eq!(promises_are_durable, stored, current, "the boot id of m{at} is not durable");
    }

    /// Checks that a member agrees with the leader that it is connected to.
    fn check_leader(&mut self, own: &MemberFacts, is_new: bool) {
        let state = |at: usize| {
            let process = self.machines[at].process.as_ref()?;
            process.replica(|it| (it.raft().leader(), it.raft().hard_state().term))
        };
        let Some((Some(leader), term)) = state(own.machine) else { return };
        let connected = self
            .endpoint(own.machine, |it| it.connections.get(&leader).map(|end| (end.machine, end.session)));
        if let Some(Some((at, session))) = connected
            && self.endpoint(at, |it| it.connections.values().any(|end| end.session == session)) == Some(true)
            && state(at) == Some((Some(leader), term))
            // A member and its copy can lead the same term. Raft then names the id of both as the leader, but
            // follows only a process whose messages pass the gate.
            && self.process(own.machine).member(|it| it.is_connected(leader)) == Some(true)
        {
            let theirs = self.facts(at);
            check!(follower_agrees_with_leader, own.agrees_with(&theirs), "{own:?} follows {theirs:?}");
        }
        if is_new && self.is_leader(own.machine) {
            self.oracle.log(format!("leads: {}", self.describe(own.machine)));
        }
    }

    pub(crate) fn handle_failed_open(&mut self, at: usize, error: &Error) {
        let text = error.to_string();
        let reason = self.process(at).sockets.0.lock().refused_start.take();
        if reason.as_ref().is_some_and(|it| it.kind() == StopKind::Unknown)
            && self.machines[at].may_be_removed
        {
            // A fault has hit the member while it stored the reason.
            return self.exit(at, Exit::Stopped(StopKind::Removed));
        }
        let Some(reason) = reason.filter(|it| it.kind() != StopKind::Unknown) else {
            if matches!(error.root_cause(), Error::Log(error) if error.is_damage()) {
                check!(
                    no_false_alarms,
                    self.machines[at].directory.is_corrupt,
                    "m{at} refuses an intact directory: {text}"
                );
                self.oracle.reach(CoveragePoint::RefusedCorruption);
            }
            self.oracle.failed_starts += 1;
            return self.exit(at, Exit::Failed(text));
        };

        let kind = reason.kind();
        let is_explained = matches!(error, Error::Forgotten { .. }) || text.contains(&reason.to_string());
        check!(waiting_member_says_why, is_explained, "m{at} has stopped with {kind:?}, but says: {text}");

        let own = self.facts(at);
        let machine = &self.machines[at];
        if machine.directory.final_stop == Some(kind) && !machine.process.as_ref().unwrap().has_started {
            self.oracle.reach(CoveragePoint::StayedOut);
        } else if machine.process.as_ref().unwrap().stop.is_none() {
            self.check_stop(&reason, &own);
            check_eq!(
                applied_writes_are_kept,
                self.stored_facts(at).writes,
                own.writes,
                "a refused start has changed the data"
            );
        }
        self.exit(at, Exit::Stopped(kind));
    }

    /// Checks that the member `own` has a true reason to stop.
    fn check_stop(&mut self, reason: &StopReason, own: &MemberFacts) {
        let kind = reason.kind();
        let machine = &mut self.machines[own.machine];
        if machine.exit != Some(Exit::Stopped(kind)) {
            self.oracle.log(format!("m{} stops: {reason}", own.machine));
        }
        self.oracle.reach(CoveragePoint::Stopped(kind));
        let process = machine.process.as_ref().unwrap();
        let has_found_corruption = process.replica(|it| it.failure().is_some_and(|error| error.is_damage()));
        if kind == StopKind::DiskFailed && has_found_corruption == Some(true) {
            self.oracle.reach(CoveragePoint::FoundCorruption);
        }
        let is_final = match kind {
            StopKind::Removed => self.options.voters.is_none(),
            StopKind::LostData | StopKind::Superseded | StopKind::Forked => true,
            _ => reason.is_refused_restore(),
        };
        if is_final && machine.capacity.is_none() && !machine.has_bad_sync {
            machine.directory.final_stop = Some(kind);
        }

        let known_peers = &process.known_peers;
        let require = |holds: bool, invariant: Invariant| {
            if !holds {
                invariant.fail(format!("{kind:?} at {own:?} after {known_peers:?}"));
            }
        };
        require(!self.oracle.healthy.contains(&own.machine), Invariant::healthy_majority_never_stops);
        match kind {
            StopKind::Removed => {
                let identity = own.identity.or_else(|| machine.directory.log()?.identity());
                let is_removed = self.oracle.removed.contains(&identity.unwrap().member);
                return require(is_removed || self.oracle.has_tampered, Invariant::stops_are_justified);
            }
            StopKind::DiskFailed => return self.check_disk_failure(own.machine),
            // After the loss of its disk, a member may number its starts from a wall clock that was set back.
            StopKind::LostData | StopKind::RunsElsewhere if machine.directory.is_corrupt => return,
            StopKind::MustRejoin => return require(own.timeline.is_none(), Invariant::stops_are_justified),
            _ => require(self.oracle.has_tampered, Invariant::no_false_alarms),
        }
        let Some(timeline) = own.timeline else { return };
        if matches!(kind, StopKind::LostData | StopKind::RunsElsewhere) {
            return;
        }

        require(
            !own.has_leader || machine.directory.has_run_alone,
            Invariant::member_with_leader_keeps_serving,
        );
        let is_cause = |peer: &MemberFacts| match (peer.timeline, kind) {
            (None, _) => false,
            (Some(theirs), _) if reason.is_refused_restore() => {
                own.restore_stage != RestoreStage::Used && timeline.supersedes(theirs)
            }
            (Some(theirs), StopKind::Superseded) => theirs.supersedes(timeline),
            (Some(theirs), StopKind::Forked) => theirs == timeline,
            (Some(theirs), _) => theirs.origin != timeline.origin,
        };
        require(known_peers.iter().any(is_cause), Invariant::stops_are_justified);
        if reason.is_refused_restore() {
            self.oracle.reach(CoveragePoint::RefusedRestore);
        }
        if kind == StopKind::Forked && known_peers.iter().any(|peer| is_cause(peer) && !own.agrees_with(peer))
        {
            self.oracle.reach(CoveragePoint::ReportedLoss);
        }
    }
}

/// The true states of the members that have described themselves to one process, newest first.
#[derive(Debug, Default)]
pub(crate) struct KnownPeers(Vec<MemberFacts>);

impl KnownPeers {
    fn note(&mut self, facts: MemberFacts) {
        self.0.retain(|known| *known != facts);
        self.0.insert(0, facts);
        self.0.truncate(KNOWN_PEERS_MAX);
    }

    fn iter(&self) -> impl Iterator<Item = &MemberFacts> {
        self.0.iter()
    }
}

/// Checks that each member id runs under only one name.
#[derive(Default)]
pub(crate) struct MemberIdChecker {
    names: BTreeMap<MemberId, String>,
}

impl MemberIdChecker {
    pub(crate) fn allow_rename(&mut self, member: MemberId) {
        self.names.remove(&member);
    }

    fn check(&mut self, member: MemberId, name: &str) {
        let earlier = self.names.entry(member).or_insert_with(|| name.to_owned());
        check_eq!(member_ids_are_unique, *earlier, name, "two servers have the id {member}");
    }
}

/// Checks that the product sees no divergence between two states of the same log.
#[derive(Default)]
pub(crate) struct DivergenceChecker {
    /// Earlier summaries of all members' data, because the gate compares with a greeting of any age.
    summaries: Vec<DataSummary>,
}

impl DivergenceChecker {
    pub(super) fn check(&mut self, replica: &Replica, random: &mut Random) {
        let own = DataSummary::of(replica);
        self.summaries.push(own.clone());
        for earlier in self.summaries.iter().rev().take(3).chain([random.pick(&self.summaries)]) {
            let conflict = own.conflict_with(earlier).or(earlier.conflict_with(&own));
            let has_diverged =
                conflict == Some(Conflict::Diverged) || log_proves_divergence(replica, earlier);
            check!(no_false_alarms, !has_diverged, "{own:?} seems to diverge from {earlier:?}");
        }
    }
}
