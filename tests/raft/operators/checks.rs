//! Judges stops, starts and the settled cluster by the truth. The numbers of the rules are those in `mod.rs`.

use spinney::MemberId;
use spinney::internals::lineage::StopKind;
use spinney::internals::replica::Replica;
use spinney::internals::wal::Disk;

use super::network::TracedReply;
use super::process::Process;
use super::truth::{Facts, Mark, Truth};
use super::world::{Directory, MACHINES, World, address_of, machine_at};

/// Number of ticks that a linearizable read may take in a settled cluster.
const READ_TICKS: u64 = 30;

/// Maximum number of rounds of reads until the cluster has settled.
const SETTLE_ROUNDS_MAX: usize = 30;

/// Checks that `member` has a true reason to stop. `cause` is the member whose profile it has acted on.
pub(super) fn check_stop(
    truth: &mut Truth,
    kind: StopKind,
    member: MemberId,
    own: &Facts,
    cause: Option<&Facts>,
) {
    truth.log(format!("m{} stops: {kind:?}, told by {:?}", own.machine, cause.map(|cause| cause.machine)));
    truth.reached.insert(Mark::Stopped(kind));
    let require =
        |holds: bool, rule: &str| assert!(holds, "{rule}: {kind:?} at {own:?} because of {cause:?}");
    require(!truth.healthy.contains(&own.machine), "rule 7");
    match kind {
        StopKind::Removed => require(truth.removed.contains(&member), "the member was not removed"),
        StopKind::MustRejoin => require(!own.has_data, "the member is not empty"),
        _ => require(truth.has_tampered, "false alarm"),
    }

    let Some(cause) = cause else { return };
    if !own.has_data {
        return;
    }
    require(cause.has_data, "rule 1");
    let history = own.history.unwrap();
    let theirs = cause.history.unwrap();
    if matches!(kind, StopKind::Superseded | StopKind::OtherCluster | StopKind::Forked) {
        require(!own.has_leader, "rule 3");
    }
    if history.supersedes(theirs) {
        require(kind == StopKind::OtherCluster && own.is_unused, "rule 2");
        truth.reached.insert(Mark::RefusedRestore);
        return;
    }
    require(theirs.supersedes(history) == (kind == StopKind::Superseded), "rule 2");
    if history.origin != theirs.origin {
        require(kind == StopKind::OtherCluster, "rule 3");
    }
    if history == theirs && !own.agrees_with(cause) {
        require(kind == StopKind::Forked, "rule 5");
        truth.reached.insert(Mark::ReportedLoss);
    }
}

/// Returns the names and the contents of the files with data.
pub(super) fn files_of(directory: &Directory) -> Vec<(String, Vec<u8>)> {
    let names = directory.disk.names().unwrap();
    let data_files = names.iter().filter(|name| *name != "stop-reason");
    data_files.map(|name| (name.clone(), directory.disk.content(name))).collect()
}

impl World {
    /// Checks that `replica`, which is about to start, is not a copy of a member that answers at its stored address.
    pub(super) fn check_no_original_runs(&self, replica: &Replica, own: &Facts) {
        let Some(stored) = replica.raft().membership().contacts.get(&replica.raft().id()) else { return };
        for at in stored.peer_addresses.iter().map(|address| machine_at(address)) {
            let Some(process) = self.awake(at) else { continue };
            let other = process.facts();
            let is_original =
                process.replica.identity() == replica.identity() && other.has_data && other.agrees_with(own);
            let is_displaced =
                is_original && own.has_data && other.has_leader && self.reaches(own.machine, at);
            assert!(!is_displaced, "a copy on m{} displaces {}", own.machine, process.describe());
        }
    }

    /// Checks that the member that is about to start was not restored from a cluster that has just answered it.
    pub(super) fn check_no_former_cluster_serves(&self, own: &Facts, answers: &[TracedReply]) {
        for peer in answers.iter().filter_map(|(reply, peer)| reply.profile().and(peer.as_ref())) {
            let is_starting = self.awake(peer.machine).is_some_and(|it| it.standing.phases.is_starting());
            let serves = peer.has_data && peer.has_leader && !is_starting;
            assert!(
                !(own.is_unused && own.supersedes(peer) && serves),
                "rule 2: {own:?} starts beside {peer:?}"
            );
        }
    }

    /// Ends all faults, and waits until the members have sorted themselves out.
    pub(super) fn settle(&mut self) {
        self.truth.log("all faults end".to_owned());
        (0..MACHINES).for_each(|at| self.heal(at));

        let mut problem = String::new();
        for _ in 0..SETTLE_ROUNDS_MAX {
            let began = self.truth.now;
            let acknowledged = self.truth.acknowledged.clone();
            let before: Vec<_> = self.running().map(Process::facts).collect();
            for at in 0..MACHINES {
                self.with_process(at, |process, truth, _| process.read(truth));
            }
            self.pass(READ_TICKS);

            let readers: Vec<_> =
                self.running().filter(|process| process.answered_read >= Some(began)).collect();
            match self.check_settled(&readers, &before, &acknowledged) {
                Ok(()) => return,
                Err(found) => problem = found,
            }
        }
        panic!("{problem}\n{}", self.describe());
    }

    /// `readers` have answered a linearizable read. `before` and `acknowledged` are from the start of those reads.
    fn check_settled(
        &self,
        readers: &[&Process],
        before: &[Facts],
        acknowledged: &[u64],
    ) -> Result<(), String> {
        for reader in readers {
            let read = reader.facts();
            if !self.truth.has_tampered {
                assert!(
                    acknowledged.iter().all(|write| read.writes.contains(write)),
                    "{read:?} has lost a write"
                );
            }
            for earlier in before {
                let Some(other) = self.awake(earlier.machine) else { continue };
                let is_covered = earlier.agrees_with(&read) && read.writes.starts_with(&earlier.writes);
                if is_covered || !(looks_for(reader, other) || looks_for(other, reader)) {
                    continue;
                }
                let is_settled = if earlier.has_leader {
                    reader.reports_second_cluster() && other.reports_second_cluster()
                } else {
                    earlier.supersedes(&read) || readers.iter().any(|own| own.facts().agrees_with(earlier))
                };
                if !is_settled {
                    return Err(format!(
                        "rule 5: m{} runs beside m{}, which serves other data",
                        earlier.machine, read.machine
                    ));
                }
            }
        }
        let serves = |at: &usize| readers.iter().any(|reader| reader.facts().machine == *at);
        for at in self.truth.healthy.iter().filter(|at| !serves(at)) {
            // A member that has met a later start of its leader, from a copy, refuses that leader. The others serve.
            let refuses_leader = self.awake(*at).is_some_and(|member| {
                readers.iter().any(|it| it.is_leader() && member.knows_later_boot_of(it))
            });
            if !refuses_leader || !self.truth.healthy.iter().any(serves) {
                return Err(format!("rule 7: m{at} does not serve"));
            }
        }
        if readers.is_empty() && !self.truth.has_tampered {
            return Err("no member serves".to_owned());
        }

        for (at, machine) in self.machines.iter().enumerate() {
            let has_reason = match &machine.process {
                Some(process) => {
                    process.standing.waiting.is_some()
                        || !process.replica.raft().bootstrap_waiting_for().is_empty()
                }
                None => machine.last_message.is_some() || !machine.is_installed,
            };
            if !has_reason && readers.iter().all(|reader| reader.facts().machine != at) {
                return Err(format!("rule 6: m{at} does not serve, and does not say why"));
            }
        }
        Ok(())
    }

    fn running(&self) -> impl Iterator<Item = &Process> {
        (0..MACHINES).filter_map(|at| self.awake(at)).filter(|process| process.standing.stopped.is_none())
    }

    fn describe(&self) -> String {
        self.running().map(Process::describe).collect::<Vec<_>>().join("\n")
    }
}

/// Whether `member` has a reason to contact the machine of `other`, and to care about the data there.
fn looks_for(member: &Process, other: &Process) -> bool {
    let (Some(own), Some(theirs)) = (member.directory.history, other.directory.history) else { return false };
    // Addresses are reused, so an unrelated cluster matters only if clients would take the two for one.
    let has_same_id = member.replica.identity().cluster == other.replica.identity().cluster;
    if own.origin != theirs.origin && !has_same_id && member.standing.config.peers.is_none() {
        return false;
    }

    let raft = member.replica.raft();
    let address = address_of(other.facts().machine);
    let is_stored = raft
        .membership()
        .contacts
        .iter()
        .any(|(id, known)| *id != raft.id() && known.peer_addresses.contains(&address));
    let targets = member.standing.config.targets(raft.id(), raft.membership());
    let asks = raft.leader().is_none() || member.is_leader() && own.number != own.origin;
    is_stored || asks && targets.iter().any(|target| target.address == address)
}
