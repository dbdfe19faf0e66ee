//! Keeps this member's entry in the membership up to date: publishes its addresses, and requests its
//! promotion from learner to voter unless it was demoted, or added as a learner.

use crate::base::model::codec;
use crate::base::model::entry::MemberAddresses;
use crate::consensus::raft::{Change, Request};
use crate::consensus::wal::{DEMOTED_FILE, Disk, WalError};
use crate::engine::cluster::join_place::shares_address;
use crate::engine::cluster::local::{LocalMember, NO_TOKEN};
use crate::state::replica::ReplicaInput;
use crate::state::tree::Command;

/// The longest backoff, in ticks, before a member retries a request for a membership change.
///
/// The backoff starts short and doubles up to this limit. Retries are common in a new cluster, where all
/// members publish their addresses at once and the leader makes only one change at a time.
pub(super) const BACKOFF_TICKS_MAX: u64 = 10;

/// The name and addresses that the membership should list for this member, and the timer for requesting
/// changes.
pub(super) struct OwnEntry {
    /// This member's name and addresses.
    addresses: MemberAddresses,
    /// True if no client URLs are configured, so that the URLs of this process's HTTP server are published
    /// instead.
    takes_offered_urls: bool,
    /// True once the cluster has committed `addresses`. If someone else changes them after that, this member
    /// does not change them back until it restarts.
    has_published_addresses: bool,
    /// The earliest tick at which this member may send its next request to the leader.
    next_request: u64,
    /// The current backoff between requests to the leader.
    backoff_ticks: u64,
}

impl OwnEntry {
    pub(super) fn new(addresses: MemberAddresses) -> Self {
        let takes_offered_urls = addresses.client_addresses.is_empty();
        Self {
            addresses,
            takes_offered_urls,
            has_published_addresses: false,
            next_request: 0,
            backoff_ticks: 1,
        }
    }

    pub(super) fn publish_again(&mut self) {
        self.has_published_addresses = false;
    }

    /// Adopts the URLs of this process's HTTP server as the member's client URLs, unless some are configured.
    /// A wildcard host such as `0.0.0.0` is replaced by the host at which peers reach this member.
    pub(super) fn offer_client_urls(&mut self, urls: &[String]) {
        if !self.takes_offered_urls || urls.is_empty() {
            return;
        }
        let Some(peer_address) = self.addresses.peer_addresses.first() else { return };
        let Some((host, _port)) = peer_address.rsplit_once(':') else { return };

        let host = format!("//{host}:");
        let with_host = |url: &String| url.replace("//0.0.0.0:", &host).replace("//[::]:", &host);
        self.addresses.client_addresses = urls.iter().map(with_host).collect();
        self.has_published_addresses = false;
    }

    /// Asks the leader to publish this member's addresses, and after that to make it a voter.
    pub(super) fn request_change(&mut self, local: &mut LocalMember, ticks: u64) {
        let raft = local.replica.raft();
        let id = raft.id();
        let membership = raft.committed_membership();
        let Some(known) = membership.contacts.get(&id) else { return };
        if raft.applied().index < raft.membership_index() {
            // Wait until the latest membership is applied. Right after a start, the applied membership may
            // come from our config, and so does not show what the cluster knows.
            return;
        }
        if !self.has_published_addresses
            && (MemberAddresses { stays_learner: false, ..known.clone() }) == self.addresses
        {
            self.has_published_addresses = true;
            local.status.update(|status| status.has_published_addresses = true);
        }

        let changes = if !self.has_published_addresses {
            self.updates(local)
        } else if membership.learners.contains(&id)
            && !known.stays_learner
            && local.votes.requests_promotion(raft)
        {
            vec![Change::Promote(id)]
        } else {
            return;
        };

        if ticks < self.next_request {
            return;
        }
        self.next_request = ticks + self.backoff_ticks;
        self.backoff_ticks = (2 * self.backoff_ticks).min(BACKOFF_TICKS_MAX);

        // Several changes mean that the request also removes our addresses from other members' entries. That
        // is correct only for the membership that we have seen, so let the leader refuse it if the membership
        // has changed.
        let expected = if changes.len() > 1 { Some(local.membership_known_at()) } else { None };
        let request = Request::Change { changes, expected };
        local.step(ReplicaInput::LeaderRequest { token: NO_TOKEN, request });
    }

    /// Returns the membership changes that publish this member's addresses.
    ///
    /// If the membership is managed automatically, servers come and go and addresses are reused, so the
    /// changes also remove our addresses from any other member that still lists them. Such a member publishes
    /// its new addresses when it starts again.
    fn updates(&self, local: &LocalMember) -> Vec<Change> {
        let raft = local.replica.raft();
        let mut changes = Vec::new();
        if local.votes.is_automatic() {
            for (&member, known) in &raft.membership().contacts {
                if member != raft.id() && shares_address(known, &self.addresses) {
                    let mut known = known.clone();
                    known.peer_addresses.retain(|address| !self.addresses.peer_addresses.contains(address));
                    changes.push(Change::Update(member, known));
                }
            }
        }
        changes.push(Change::Update(raft.id(), self.addresses.clone()));
        changes
    }
}

/// Proposes a no-op log entry if no proposal of this member has been applied since it started. The entry
/// proves to the others that this member has taken part. If it later loses its disk, they will not mistake it
/// for an initial member that is starting for the first time.
pub(super) fn propose_first_entry(local: &mut LocalMember) {
    let has_peers = local.replica.raft().membership().members().nth(1).is_some();
    if has_peers && !local.replica.has_applied_own_proposal() && local.replica.waiting() == 0 {
        let command = codec::encode(&Command::Expire).into();
        local.step(ReplicaInput::Propose { token: NO_TOKEN, command });
    }
}

/// Detects that this member was demoted.
///
/// A learner requests its own promotion, unless it was demoted. The membership does not say why a member is a
/// learner, so a demoted member records its demotion in an empty file.
#[derive(Default)]
pub(in crate::engine::cluster) struct Demotion {
    was_voter: bool,
}

impl Demotion {
    /// Makes this member stay a learner if it has just been demoted. With the option `voters`, the leader
    /// chooses the voters instead.
    ///
    /// Call this at the start, and after each batch of events before any caller gets a response.
    pub(in crate::engine::cluster) fn check(&mut self, local: &mut LocalMember) {
        let raft = local.replica.raft();
        self.was_voter = self.was_voter || raft.committed_membership().is_voter(raft.id());
        if !self.was_voter || !raft.membership().learners.contains(&raft.id()) {
            return;
        }
        if !local.votes.is_automatic() && local.votes.requests_promotion(raft) {
            local.votes.stay_learner();
            local.status.update(|status| status.stays_learner = true);
            // If even an empty file cannot be created, the demotion lasts only until the next start.
            let disk = &local.lifecycle.disk;
            let _ = disk.create(DEMOTED_FILE).and_then(|_| disk.sync_directory());
        }
    }
}

/// Whether the member on `disk` has been demoted.
pub(in crate::engine::cluster) fn is_demoted(disk: &dyn Disk) -> Result<bool, WalError> {
    let names = disk.names().map_err(|source| WalError::io("list", disk.path(""), source))?;
    Ok(names.iter().any(|name| name == DEMOTED_FILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offered_urls_get_a_host_and_do_not_replace_those_of_the_options() {
        let offered = ["http://0.0.0.0:1", "https://[::]:2", "http://10.0.0.0:3"].map(str::to_owned);
        let published = |client_addresses| {
            let peer_addresses = vec!["web-1:2380".to_owned()];
            let mut own = OwnEntry::new(MemberAddresses {
                peer_addresses,
                client_addresses,
                ..MemberAddresses::default()
            });
            own.offer_client_urls(&offered);
            own.addresses.client_addresses
        };
        assert_eq!(published(Vec::new()), ["http://web-1:1", "https://web-1:2", "http://10.0.0.0:3"]);
        assert_eq!(published(vec!["http://public".to_owned()]), ["http://public"]);
    }
}
