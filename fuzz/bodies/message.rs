//! Decodes messages from peers, valid or forged, and passes them to a member. The member does not panic, and
//! its log can be opened again with everything that it has acknowledged.
//!
//! The input is a list of steps: a byte with the kind of the step, and for a message, two bytes with its
//! length.

use std::sync::Arc;
use std::time::Duration;

use spinney::Timestamp;
use spinney::cluster::{ClusterId, Identity, MemberId};
use spinney::internals::codec;
use spinney::internals::entry::Membership;
use spinney::internals::raft::Envelope;
use spinney::internals::replica::{
    ClockReading, Replica, ReplicaConfig, ReplicaInput, ReplicaOutput, StartMode,
};
use spinney::internals::tree::Command;
use spinney::internals::wal::{Disk, SimulatedDisk, WalConfig};

const ME: MemberId = MemberId::new(1);

pub(crate) fn run(bytes: &[u8]) {
    let disk = SimulatedDisk::new();
    let mut member = Member { replica: open(&disk), running: Duration::ZERO, waiting: Vec::new(), token: 0 };
    let mut rest = bytes;
    while let Some((&what, after)) = rest.split_first() {
        rest = after;
        match what % 8 {
            0 => member.step(ReplicaInput::Tick),
            1 => member.step(ReplicaInput::Campaign),
            2 => member.carry_out(),
            3 => {
                let command: Arc<[u8]> = codec::encode(&Command::Expire).into();
                member.token += 1;
                let token = member.token;
                member.step(if what & 8 == 0 {
                    ReplicaInput::Propose { token, command }
                } else {
                    ReplicaInput::Read { token }
                });
            }
            _ => {
                let Some((length, after)) = rest.split_first_chunk() else { break };
                let (message, after) =
                    after.split_at(usize::from(u16::from_le_bytes(*length)).min(after.len()));
                rest = after;
                let Ok(mut envelope) = codec::decode::<Envelope>(message) else { continue };
                assert_eq!(codec::decode(&codec::encode(&envelope)), Ok(envelope.clone()));
                // The connection determines the sender and the recipient.
                (envelope.from, envelope.to) = (MemberId::new(2 + envelope.from.get() % 3), ME);
                member.step(ReplicaInput::Receive(envelope));
            }
        }
        assert!(member.replica.raft().committed() <= member.replica.raft().last().index);
    }
    member.carry_out();
    let (failed, durable) = (member.replica.failure().is_some(), member.replica.raft().durable());
    drop(member);
    disk.restart();
    let again = open(&disk);
    assert!(failed || again.raft().last().index >= durable);
}

fn open(disk: &SimulatedDisk) -> Replica {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let identity = Identity { cluster: ClusterId::new(7), member: ME };
    let voters = [1, 2, 3].map(MemberId::new);
    let initial_members = Membership {
        voters: voters.into(),
        contacts: voters.map(|member| (member, Default::default())).into(),
        ..Membership::default()
    };
    let settings = ReplicaConfig {
        wal: WalConfig { segment_bytes: 64 << 10, salt_seed: 1 },
        ..ReplicaConfig::default()
    };
    let replica = Replica::open(disk, settings, identity, StartMode::NewCluster(initial_members), 1);
    replica.expect("a disk on which nothing failed can be opened")
}

/// A member and its outputs that are not yet executed.
struct Member {
    replica: Replica,
    running: Duration,
    waiting: Vec<ReplicaOutput>,
    token: u64,
}

impl Member {
    fn moment(&mut self) -> ClockReading {
        self.running += Duration::from_millis(3);
        ClockReading { wall: Timestamp::new(1_700_000_000_000).after(self.running), running: self.running }
    }

    fn step(&mut self, input: ReplicaInput) {
        let moment = self.moment();
        self.replica.step(moment, input, &mut self.waiting);
    }

    /// Executes the outputs. The disk has no errors.
    fn carry_out(&mut self) {
        for _ in 0..100 {
            let moment = self.moment();
            self.replica.flush(moment, &mut self.waiting);
            if self.waiting.is_empty() {
                return;
            }
            for output in std::mem::take(&mut self.waiting) {
                match output {
                    ReplicaOutput::Sync(job) => {
                        let synced = job.run(check);
                        self.step(ReplicaInput::Synced(synced));
                    }
                    ReplicaOutput::Run(job) => self.step(ReplicaInput::JobDone(job.run())),
                    ReplicaOutput::Send(envelope) => check(envelope),
                    _ => {}
                }
            }
        }
        panic!("it never comes to rest");
    }
}

/// Checks that the recipient can decode a message.
fn check(envelope: Envelope) {
    assert!(envelope.from == ME && envelope.to != ME);
    assert_eq!(codec::decode(&codec::encode(&envelope)), Ok(envelope));
}
