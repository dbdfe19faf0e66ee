//! Starts and joins, in the order of `src/engine/cluster/open` and `src/engine/cluster/join`.

use spinney::internals::BootId;
use spinney::internals::entry::EntryId;
use spinney::internals::lineage::{
    DataSummary, Decision, Reply, Target, WaitReason, decide, founder_replies, stop_file,
};
use spinney::internals::raft::{RaftConfig, is_initial_member};
use spinney::internals::replica::{Input, ReplicaConfig, StartMode, UnopenedReplica};
use spinney::internals::wal::{Identity, Recovery, WalConfig};

use super::checks::{check_stop, files_of};
use super::process::{Process, Standing};
use super::truth::{Facts, Mark, writes_of};
use super::world::{Directory, NotRunning, World, contact, machine_at};

/// A third of the default timeouts, so that a run needs fewer ticks. Without a cache, old entries come from the disk.
pub(super) fn raft_config() -> RaftConfig {
    RaftConfig {
        heartbeat_ticks: 4,
        election_ticks_min: 10,
        election_ticks_max: 20,
        cache_bytes: 0,
        retention_ticks: 20,
        ..RaftConfig::default()
    }
}

pub(super) fn wal_config(salt_seed: u64) -> WalConfig {
    WalConfig { segment_bytes: 16 << 10, salt_seed }
}

impl World {
    /// Makes one attempt to start the member on a machine.
    pub(super) fn start(&mut self, at: usize) -> Result<(), NotRunning> {
        let config = self.machines[at].config.clone();
        let directory = &self.machines[at].directory;
        let recovery = Recovery::scan(directory.shared_disk()).unwrap();
        let has_entries = recovery.last() != EntryId::default();
        if has_entries {
            if let Some(reason) = stop_file::read(&directory.disk).unwrap() {
                assert_eq!(Some(reason.kind()), directory.final_stop, "m{at} stays out for the wrong reason");
                self.truth.reached.insert(Mark::StayedOut);
                return Err(NotRunning::Stopped(reason.kind()));
            }
            assert_eq!(directory.final_stop, None, "m{at} has forgotten why it stopped");
        }

        match (recovery.identity(), config.peers) {
            (Some(stored), Some((_, peers))) if has_entries && is_initial_member(stored.member) => {
                self.ask_and_start(at, stored, StartMode::Bootstrap(peers))
            }
            (Some(stored), _) if has_entries => self.ask_and_start(at, stored, StartMode::Join),
            (stored, Some((configured, peers))) => {
                if stored != Some(configured) {
                    self.machines[at].directory = Directory::default();
                } else if let Some(reason) = stop_file::read(&directory.disk).unwrap() {
                    return Err(NotRunning::Stopped(reason.kind()));
                }
                self.ask_and_start(at, configured, StartMode::Bootstrap(peers))
            }
            (_, None) => self.join(at, &config.join),
        }
    }

    fn read(&mut self, at: usize, identity: Identity, mode: StartMode) -> (UnopenedReplica, Standing) {
        let machine = &self.machines[at];
        let config = ReplicaConfig {
            raft: raft_config(),
            wal: wal_config(self.random.next()),
            boot_id_base: BootId::new((10 * self.truth.now + at as u64) * 1_000_000),
            ..ReplicaConfig::default()
        };
        let disk = machine.directory.shared_disk();
        let unopened = UnopenedReplica::read(disk, config, identity, mode, self.random.next()).unwrap();
        let is_unused = DataSummary::of(unopened.replica()).is_unused_restore();
        let standing = Standing::new(machine.config.clone(), unopened.stored_boot(), is_unused, self.rejoins);
        (unopened, standing)
    }

    fn ask_and_start(&mut self, at: usize, identity: Identity, mode: StartMode) -> Result<(), NotRunning> {
        let files_before = files_of(&self.machines[at].directory);
        let (unopened, mut standing) = self.read(at, identity, mode);
        let replica = unopened.replica();
        let own = standing.own_state(replica, |_| false);
        let facts = Facts {
            machine: at,
            history: self.machines[at].directory.history,
            has_data: replica.state().tree().index().get() > 0,
            writes: writes_of(replica),
            has_leader: false,
            is_unused: self.machines[at].directory.is_unused,
        };

        let mut targets = standing.config.targets(identity.member, replica.raft().membership());
        if !own.is_bootstrapping
            && let Some(stored) = own.profile.members.get(&identity.member)
        {
            Target::add_all(&mut targets, &stored.addresses);
        }
        let answers = self.ask(&own.profile, &facts, targets);
        let replies: Vec<Reply> = answers.iter().map(|(reply, _)| reply.clone()).collect();
        for reply in &replies {
            standing.phases.note_reply(&own.profile, reply);
        }
        let own = standing.own_state(replica, |_| false);

        match decide(&own, &standing.config, &replies) {
            Decision::Retire(reason) => {
                let (_, cause) =
                    answers.iter().find(|(reply, _)| reply.address() == reason.known_at()).unwrap();
                check_stop(&mut self.truth, reason.kind(), identity.member, &facts, cause.as_ref());
                let directory = &mut self.machines[at].directory;
                standing.stop(&reason, directory);
                assert!(files_of(directory) == files_before, "a refused start has changed the data of m{at}");
                Err(NotRunning::Stopped(reason.kind()))
            }
            Decision::Join(addresses) => self.join(at, &addresses),
            Decision::Wait(reason) if own.is_bootstrapping => Err(NotRunning::Waiting(reason)),
            Decision::Bootstrap(_) | Decision::Serve | Decision::Wait(_) => {
                self.check_no_original_runs(replica, &facts);
                // A directory whose first start has crashed after its first entry counts as used.
                if replica.raft().last() == replica.last_snapshot() {
                    self.check_no_former_cluster_serves(&facts, &answers);
                }
                let founders = founder_replies(&own.profile, &standing.config, &replies);
                if own.is_bootstrapping {
                    standing.phases.finish_starting();
                }
                self.launch(at, unopened, standing);
                if own.is_bootstrapping {
                    self.with_process(at, |process, truth, _| {
                        process.step(Input::BootstrapReplies(founders), truth)
                    });
                }
                Ok(())
            }
        }
    }

    fn launch(&mut self, at: usize, unopened: UnopenedReplica, standing: Standing) {
        let machine = &mut self.machines[at];
        machine.process =
            Some(Process::new(at, unopened.open().unwrap(), standing, machine.directory.clone()));
        self.with_process(at, |process, truth, _| process.begin(truth));
    }

    fn join(&mut self, at: usize, addresses: &[String]) -> Result<(), NotRunning> {
        assert!(!addresses.is_empty(), "rule 6: m{at} has no member to join, and does not say so");
        let Some(identity) = self.request_membership(at, addresses) else {
            return Err(NotRunning::Waiting(WaitReason::NotAdded("no member has agreed".to_owned())));
        };
        self.machines[at].directory = Directory::default();
        let (unopened, mut standing) = self.read(at, identity, StartMode::Join);
        standing.phases.finish_starting();
        self.launch(at, unopened, standing);
        self.truth.reached.insert(Mark::Joined);
        Ok(())
    }

    /// Lets a forgotten member join again, if it has found members for that.
    pub(super) fn rejoin_if_due(&mut self, at: usize) {
        let found = self.with_process(at, |process, _, _| process.take_rejoin_addresses());
        let Some(addresses) = found.flatten() else { return };
        let Some(identity) = self.request_membership(at, &addresses) else { return };
        if self.awake(at).is_some_and(|process| process.replica.identity().cluster == identity.cluster) {
            self.disconnect_all(at);
            self.with_process(at, |process, truth, random| {
                process.rejoin(identity.member, random.next(), truth)
            });
        }
    }

    /// Asks the first member with a leader to add the machine `at`. A later call returns the new identity.
    fn request_membership(&mut self, at: usize, addresses: &[String]) -> Option<Identity> {
        // The client address tells the entry of this request from those of earlier joins.
        let mut applicant = contact(&self.machines[at].config.name, at);
        applicant.client_addresses = vec![self.machines[at].joins.to_string()];

        let host = addresses.iter().map(|address| machine_at(address)).find(|&host| {
            self.reaches(at, host) && self.awake(host).is_some_and(|process| process.facts().has_leader)
        })?;
        let identity =
            self.with_process(host, |process, truth, _| process.add_member(applicant, truth))??;
        self.machines[at].joins += 1;
        Some(identity)
    }
}
