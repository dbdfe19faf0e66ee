//! Probes: the addresses that a member probes according to its options, and the result of each probe.

use std::path::PathBuf;

use super::profile::Profile;
use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::is_initial_member;
use crate::consensus::wal::Identity;

/// A finished attempt to exchange profiles with one server.
#[derive(Clone, Debug)]
pub struct Probe {
    /// Which side began the exchange.
    pub source: ProbeSource,
    /// The other member's profile, or the reason why none was received.
    pub response: ProbeResponse,
    /// The connection error, if there was one. It is used only in messages to the operator.
    pub error: Option<String>,
}

/// Which side began an exchange of profiles.
#[derive(Clone, Debug)]
pub enum ProbeSource {
    /// This member probed the given target.
    Outgoing(Target),
    /// The other member sent its profile unsolicited, in a probe or a greeting.
    Incoming,
}

/// The result of probing one address.
#[derive(Clone, Debug)]
pub enum ProbeResponse {
    /// No member runs at the address.
    Absent,
    /// A connection timed out. The machine may be off, or the member may be suspended.
    TimedOut,
    /// The request could not be sent because of a local error, such as too many open files.
    NotSent,
    /// A member runs at the address, or did a moment ago, but has sent no profile.
    Silent,
    /// A member has described itself.
    Member(Box<Profile>),
}

impl Probe {
    /// Wraps a profile that another member has sent unsolicited.
    #[must_use]
    pub fn incoming(profile: Profile) -> Self {
        Self {
            source: ProbeSource::Incoming,
            response: ProbeResponse::Member(Box::new(profile)),
            error: None,
        }
    }

    /// The profile of the other member, if it has sent one.
    #[must_use]
    pub fn profile(&self) -> Option<&Profile> {
        match &self.response {
            ProbeResponse::Member(profile) => Some(profile),
            _ => None,
        }
    }

    /// Returns the target that this member probed, or `None` for an incoming probe.
    #[must_use]
    pub fn target(&self) -> Option<&Target> {
        match &self.source {
            ProbeSource::Outgoing(target) => Some(target),
            ProbeSource::Incoming => None,
        }
    }

    /// The address of the other member, if it is known.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        match self.target() {
            Some(target) => Some(&target.address),
            None => self.profile()?.addresses.first().map(String::as_str),
        }
    }

    /// Names the other member for messages to the operator, such as `n2 at 10.0.0.2:2380`.
    #[must_use]
    pub fn describe_sender(&self) -> String {
        let name = match self.profile() {
            Some(profile) if !profile.name.is_empty() => profile.name.escape_debug().to_string(),
            _ => "a member".to_owned(),
        };
        match self.address() {
            Some(address) => format!("{name} at {}", address.escape_debug()),
            None => name,
        }
    }
}

/// The options with which a member finds its cluster.
#[derive(Clone, Debug, Default)]
pub struct JoinConfig {
    /// Name of the member.
    pub name: String,
    /// The member's data directory. It is used only in messages to the operator.
    pub directory: PathBuf,
    /// This member's identity and the initial membership, as derived from the option `peers`. `None` if that
    /// option names no other member.
    pub peers: Option<(Identity, Membership)>,
    /// The addresses in the option `join`.
    pub join: Vec<String>,
    /// If set, a member with an empty directory forms a new cluster only after all its peers have responded.
    /// If they already run a cluster, it joins that cluster.
    pub waits_for_peers: bool,
    /// Whether an unreachable initial member keeps a cluster from being founded. `waits_for_peers` implies this.
    pub needs_all_peers: bool,
}

/// An address that this member probes to learn which member runs there, and with which data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// `HOST:PORT`. A host name may stand for several servers.
    pub address: String,
    /// The initial member that should listen at this address, according to the option `peers`.
    pub initial_member: Option<MemberId>,
    /// Whether the address is in the options. Otherwise it comes from the data directory, or from another
    /// member.
    pub is_configured: bool,
}

impl Target {
    /// Creates a target that is not in the options.
    #[must_use]
    pub fn at(address: &str) -> Self {
        Self { address: address.to_owned(), initial_member: None, is_configured: false }
    }

    /// Adds a target for each of `addresses` that `targets` does not contain yet.
    pub fn add_all(targets: &mut Vec<Self>, addresses: &[String]) {
        for address in addresses {
            if targets.iter().all(|known| known.address != *address) {
                targets.push(Self::at(address));
            }
        }
    }
}

impl JoinConfig {
    /// Returns the addresses to probe: all that the options name, and those of the other voters in the stored
    /// `membership`.
    ///
    /// Standbys are left out, because many of them may be gone permanently. Running standbys contact the
    /// voters themselves.
    #[must_use]
    pub fn targets(&self, own: MemberId, membership: &Membership) -> Vec<Target> {
        let mut targets = Vec::new();
        if let Some((configured, peers)) = &self.peers {
            for (&initial_member, peer) in
                peers.contacts.iter().filter(|(member, _)| **member != configured.member)
            {
                for address in &peer.peer_addresses {
                    targets.push(Target {
                        address: address.clone(),
                        initial_member: Some(initial_member),
                        is_configured: true,
                    });
                }
            }
        }

        for address in &self.join {
            targets.push(Target { address: address.clone(), initial_member: None, is_configured: true });
        }

        for (&member, stored) in &membership.contacts {
            if member != own && membership.is_voter(member) {
                Target::add_all(&mut targets, &stored.peer_addresses);
            }
        }
        targets
    }

    /// Returns the name that the option `peers` gives to an initial member.
    pub(super) fn name_of(&self, initial_member: MemberId) -> Option<&str> {
        let (_, peers) = self.peers.as_ref()?;
        Some(&peers.contacts.get(&initial_member)?.name)
    }

    /// Whether the options describe a second cluster that could run at the same time as the member's actual
    /// cluster, which `own` and `membership` describe.
    #[must_use]
    pub fn describes_other_cluster(&self, own: Identity, membership: &Membership) -> bool {
        match &self.peers {
            Some((configured, peers)) => {
                configured.cluster != own.cluster && !has_majority_of(membership, peers)
            }
            // The member is configured to join a cluster, but is still alone in the cluster that it created
            // itself.
            None => !self.join.is_empty() && is_initial_member(own.member) && membership.is_alone(own.member),
        }
    }
}

/// Whether a majority of the configured `peers` are already in `membership`, matched by name or address. If
/// so, the remaining peers are too few to form a cluster of their own.
fn has_majority_of(membership: &Membership, peers: &Membership) -> bool {
    let is_member = |peer: &&MemberAddresses| {
        membership.contacts.values().any(|known| {
            known.name == peer.name
                || known.peer_addresses.iter().any(|address| peer.peer_addresses.contains(address))
        })
    };
    peers.contacts.values().filter(is_member).count() * 2 > peers.contacts.len()
}
