//! The settings that lead a member to its cluster, and the addresses that it asks.

use std::path::PathBuf;

use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::is_initial_member;
use crate::consensus::wal::Identity;

/// The settings with which a member finds its cluster.
#[derive(Clone, Debug, Default)]
pub struct JoinConfig {
    /// Name of the member.
    pub name: String,
    /// Its data directory, for messages.
    pub directory: PathBuf,
    /// The cluster that the setting `peers` describes, if it names other members, and this member's identity in it.
    pub peers: Option<(Identity, Membership)>,
    /// The addresses in the setting `join`.
    pub join: Vec<String>,
    /// Whether an empty member begins a cluster only together with all of its peers, and otherwise joins theirs.
    pub waits_for_peers: bool,
}

/// An address that a member asks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// `HOST:PORT`. A host name may stand for several servers.
    pub address: String,
    /// The initial member that should listen there, by the setting `peers`.
    pub founder: Option<MemberId>,
    /// Whether the address is in the settings. Otherwise it comes from the data directory, or from another member.
    pub is_configured: bool,
}

impl Target {
    /// Creates a target that is not in the settings.
    #[must_use]
    pub fn at(address: &str) -> Self {
        Self { address: address.to_owned(), founder: None, is_configured: false }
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
    /// Returns the addresses in the settings, and those of the other voters in the stored `membership`.
    ///
    /// Standbys are left out, because there may be many that have ended for good. Those that run ask the voters.
    #[must_use]
    pub fn targets(&self, own: MemberId, membership: &Membership) -> Vec<Target> {
        let mut targets = Vec::new();
        if let Some((configured, peers)) = &self.peers {
            for (&founder, peer) in peers.contacts.iter().filter(|(member, _)| **member != configured.member)
            {
                for address in &peer.peer_addresses {
                    targets.push(Target {
                        address: address.clone(),
                        founder: Some(founder),
                        is_configured: true,
                    });
                }
            }
        }
        for address in &self.join {
            targets.push(Target { address: address.clone(), founder: None, is_configured: true });
        }
        for (&member, stored) in &membership.contacts {
            if member != own && membership.is_voter(member) {
                Target::add_all(&mut targets, &stored.peer_addresses);
            }
        }
        targets
    }

    /// Whether the settings describe a cluster that could run beside the one with this identity and `membership`.
    #[must_use]
    pub fn describes_other_cluster(&self, own: Identity, membership: &Membership) -> bool {
        match &self.peers {
            Some((configured, peers)) => {
                configured.cluster != own.cluster && !has_majority_of(membership, peers)
            }
            // The member has never used its setting `join`.
            None => !self.join.is_empty() && is_initial_member(own.member) && membership.is_alone(own.member),
        }
    }
}

/// Whether a majority of `peers` are in `membership`, by name or address. The others cannot begin a cluster then.
fn has_majority_of(membership: &Membership, peers: &Membership) -> bool {
    let is_member = |peer: &&MemberAddresses| {
        membership.contacts.values().any(|known| {
            known.name == peer.name
                || known.peer_addresses.iter().any(|address| peer.peer_addresses.contains(address))
        })
    };
    peers.contacts.values().filter(is_member).count() * 2 > peers.contacts.len()
}
