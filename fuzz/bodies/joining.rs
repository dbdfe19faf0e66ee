//! Decodes the messages for joining a cluster, valid or forged, and passes them to two members. No member
//! panics, and the log of each can be opened again.
//!
//! The input is a list of steps: a byte with the kind of the step, two bytes with a length, and the message.

use std::sync::Arc;
use std::time::Duration;

use spinney::Timestamp;
use spinney::cluster::{ClusterId, Identity, MemberId};
use spinney::internals::SmallMap;
use spinney::internals::codec;
use spinney::internals::entry::Membership;
use spinney::internals::joining::{JoinMessage, JoinRequestBody, JoinResponse};
use spinney::internals::lineage::{
    Decision, JoinConfig, OwnState, Phase, Probe, Profile, decide, log_proves_divergence,
};
use spinney::internals::raft::{BootstrapResponse, Change, Request};
use spinney::internals::replica::{
    ClockReading, Replica, ReplicaConfig, ReplicaInput, ReplicaOutput, StartMode,
};
use spinney::internals::wal::{Disk, SimulatedDisk, WalConfig};

const ME: MemberId = MemberId::new(1);

pub(crate) fn run(bytes: &[u8]) {
    // The first member leads a cluster of its own, and gets join requests. The second member is an initial
    // member that bootstraps, and gets responses.
    let mut contacted = Member::open(StartMode::NewCluster(initial_members(1)));
    let mut requester = Member::open(StartMode::Bootstrap(initial_members(3)));
    (0..1000).for_each(|_| contacted.step(ReplicaInput::Tick));
    let mut responses = SmallMap::new();
    let mut rest = bytes;
    while let Some((&[what, low, high], after)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes([low, high]));
        let (words, after) = after.split_at(length.min(after.len()));
        rest = after;
        if what & 1 == 0 {
            let Ok(ask) = codec::decode::<JoinMessage>(words) else { continue };
            assert_eq!(codec::decode(&codec::encode(&ask)), Ok(ask.clone()));
            if let JoinRequestBody::Join(contact) = ask.body {
                let changes = vec![Change::Add(contact)];
                let request = Request::Change { changes, expected: None };
                contacted.step(ReplicaInput::LeaderRequest { token: 1, request });
            }
            continue;
        }
        let Ok(response) = codec::decode::<JoinResponse>(words) else { continue };
        assert_eq!(codec::decode(&codec::encode(&response)), Ok(response.clone()));
        let witness = match response {
            JoinResponse::NotSeen { position, .. } => BootstrapResponse::Position(position),
            JoinResponse::Refused(_)
            | JoinResponse::Welcome { .. }
            | JoinResponse::Unused
            | JoinResponse::HasToken(_)
            | JoinResponse::CommitIndex(_) => BootstrapResponse::NoPosition,
            JoinResponse::WrongMember => BootstrapResponse::Unreachable,
            JoinResponse::AlreadyMember => BootstrapResponse::MustRejoin,
            JoinResponse::Profile(profile) => {
                contacted.judge(&profile);
                requester.judge(&profile);
                profile.bootstrap.unwrap_or(BootstrapResponse::NoPosition)
            }
        };
        responses.insert(MemberId::new(2 + u64::from(what >> 1 & 1)), witness);
        if what & 4 == 0 {
            requester.step(ReplicaInput::BootstrapResponses(std::mem::take(&mut responses)));
        }
    }
    contacted.close();
    requester.close();
}

fn initial_members(count: u64) -> Membership {
    let voters: Vec<_> = (1..=count).map(MemberId::new).collect();
    Membership {
        voters: voters.iter().copied().collect(),
        contacts: voters.into_iter().map(|member| (member, Default::default())).collect(),
        ..Membership::default()
    }
}

/// A member whose disk has no errors.
struct Member {
    disk: SimulatedDisk,
    start_mode: StartMode,
    replica: Replica,
    running: Duration,
}

impl Member {
    fn open(start_mode: StartMode) -> Self {
        let disk = SimulatedDisk::new();
        let replica = open(&disk, start_mode.clone());
        Self { disk, start_mode, replica, running: Duration::ZERO }
    }

    fn step(&mut self, input: ReplicaInput) {
        self.running += Duration::from_millis(3);
        let running = self.running;
        let moment = ClockReading { wall: Timestamp::new(1_700_000_000_000).after(running), running };
        let mut inputs = vec![input];
        for _ in 0..100 {
            let mut outputs = Vec::new();
            inputs.drain(..).for_each(|input| self.replica.step(moment, input, &mut outputs));
            self.replica.flush(moment, &mut outputs);
            for output in outputs {
                match output {
                    ReplicaOutput::Sync(job) => inputs.push(ReplicaInput::Synced(job.run(|_| {}))),
                    ReplicaOutput::Run(job) => inputs.push(ReplicaInput::JobDone(job.run())),
                    _ => {}
                }
            }
            if inputs.is_empty() {
                return;
            }
        }
        panic!("it never comes to rest");
    }

    /// Compares this member with the sender of a profile, and decides what to do.
    fn judge(&self, peer: &Profile) {
        let config = JoinConfig::default();
        let own = OwnState {
            profile: Profile::of(&self.replica, &config, Phase::Serving, |_| false),
            is_bootstrapping: self.replica.raft().is_bootstrapping(),
            ..OwnState::default()
        };
        let peer =
            Profile { has_log_diverged: log_proves_divergence(&self.replica, &peer.data), ..peer.clone() };
        if let Decision::Stop(reason) = decide(&own, &config, &[Probe::incoming(peer)]) {
            assert!(!reason.to_string().contains('\n'), "a peer can forge lines in the log");
        }
    }

    /// Closes the member, and opens its log again.
    fn close(self) {
        let Self { disk, start_mode, replica, .. } = self;
        assert!(replica.failure().is_none());
        let (state, last) = (replica.raft().hard_state(), replica.raft().last());
        drop(replica);
        disk.restart();
        let again = open(&disk, start_mode);
        assert_eq!(
            (again.raft().hard_state().min_log_position, again.raft().last()),
            (state.min_log_position, last)
        );
    }
}

fn open(disk: &SimulatedDisk, start_mode: StartMode) -> Replica {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let identity = Identity { cluster: ClusterId::new(7), member: ME };
    let settings = ReplicaConfig {
        wal: WalConfig { segment_bytes: 64 << 10, salt_seed: 1 },
        ..ReplicaConfig::default()
    };
    Replica::open(disk, settings, identity, start_mode, 1)
        .expect("a disk on which nothing failed can be opened")
}
