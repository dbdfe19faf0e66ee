//! This member's own entry in the membership: it publishes its addresses, and asks for a vote.

use crate::base::model::codec;
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::MemberId;
use crate::consensus::raft::{Change, Request};
use crate::engine::cluster::driver::local::{Local, NO_TOKEN};
use crate::engine::cluster::join::place::shares_address;
use crate::state::replica::Input;
use crate::state::tree::Command;

/// Maximum number of ticks between two requests of a member to the leader. The first requests come sooner,
/// and each pause is twice as long as the one before: in a new cluster all members have requests, and the
/// leader makes one change at a time.
pub(super) const REQUEST_TICKS_MAX: u64 = 10;

/// The entry that this member should have, and its requests for it.
pub(super) struct OwnEntry {
    /// This member's name and addresses.
    pub(super) addresses: MemberAddresses,
    /// Whether the config has no client URLs, so that those of a server are published.
    takes_offered_urls: bool,
    /// Whether the cluster has committed `addresses`. Later changes by other members hold until this one
    /// restarts.
    pub(super) has_published_addresses: bool,
    /// Tick from which on this member may request the next change of its own entry.
    next_request: u64,
    /// Number of ticks between that request and the one after it.
    request_ticks: u64,
}

impl OwnEntry {
    pub(super) fn new(addresses: MemberAddresses) -> Self {
        let takes_offered_urls = addresses.client_addresses.is_empty();
        Self {
            addresses,
            takes_offered_urls,
            has_published_addresses: false,
            next_request: 0,
            request_ticks: 1,
        }
    }

    /// Takes the URLs of a server for clients. A URL for all addresses gets the host at which peers reach this member.
    pub(super) fn offer_client_urls(&mut self, urls: &[String]) {
        let peer_address = self.addresses.peer_addresses.first().and_then(|address| address.rsplit_once(':'));
        let Some((host, _)) = peer_address.filter(|_| self.takes_offered_urls && !urls.is_empty()) else {
            return;
        };
        let host = format!("//{host}:");
        let with_host = |url: &String| url.replace("//0.0.0.0:", &host).replace("//[::]:", &host);
        self.addresses.client_addresses = urls.iter().map(with_host).collect();
        self.has_published_addresses = false;
    }

    /// Asks the leader to publish this member's addresses, and after that to make it a voter.
    pub(super) fn request_change(&mut self, local: &mut Local, ticks: u64) {
        let raft = local.replica.raft();
        let (id, membership) = (raft.id(), raft.applied_membership());
        let Some(known) = membership.contacts.get(&id) else { return };
        if raft.applied().index < raft.membership_index() {
            // At the start, the applied membership can be the one in the config, which the cluster does not know.
            return;
        }
        if *known == self.addresses && !self.has_published_addresses {
            self.has_published_addresses = true;
            local.status.update(|status| status.has_published_addresses = true);
        }
        let changes = if !self.has_published_addresses {
            self.updates(local)
        } else if membership.learners.contains(&id) && local.votes.asks_for_vote(raft) {
            vec![Change::Promote(id)]
        } else {
            return;
        };
        if ticks < self.next_request {
            return;
        }
        self.next_request = ticks + self.request_ticks;
        self.request_ticks = (2 * self.request_ticks).min(REQUEST_TICKS_MAX);
        let expected = (changes.len() > 1).then(|| raft.membership_index());
        let request = Request::Change { changes, expected };
        local.step(Input::Ask { token: NO_TOKEN, request });
    }

    /// Returns the changes that publish this member's addresses. With the setting `voters`, they take them from members
    /// that had them before. Those publish their new ones when they start.
    fn updates(&self, local: &Local) -> Vec<Change> {
        let raft = local.replica.raft();
        let others = raft.membership().contacts.iter().filter(|(member, _)| **member != raft.id());
        let holders =
            others.filter(|(_, known)| local.votes.is_automatic() && shares_address(known, &self.addresses));
        let release = |(member, known): (&MemberId, &MemberAddresses)| {
            let mut known = known.clone();
            known.peer_addresses.retain(|address| !self.addresses.peer_addresses.contains(address));
            Change::Update(*member, known)
        };
        holders.map(release).chain([Change::Update(raft.id(), self.addresses.clone())]).collect()
    }
}

/// Proposes an entry, if this member has proposed none since it started. It tells the other members that
/// this member has taken part. Should the disk be lost later, they will not take it for a new initial
/// member.
pub(super) fn propose_first_entry(local: &mut Local) {
    let has_peers = local.replica.raft().membership().members().nth(1).is_some();
    if has_peers && !local.replica.has_applied_own_proposal() && local.replica.waiting() == 0 {
        let command = codec::encode(&Command::Expire).into();
        local.step(Input::Propose { token: NO_TOKEN, command });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offered_urls_get_a_host_and_do_not_replace_those_of_the_settings() {
        let offered = ["http://0.0.0.0:1", "https://[::]:2", "http://10.0.0.0:3"].map(str::to_owned);
        let published = |client_addresses| {
            let peer_addresses = vec!["web-1:2380".to_owned()];
            let mut own =
                OwnEntry::new(MemberAddresses { name: String::new(), peer_addresses, client_addresses });
            own.offer_client_urls(&offered);
            own.addresses.client_addresses
        };
        assert_eq!(published(Vec::new()), ["http://web-1:1", "https://web-1:2", "http://10.0.0.0:3"]);
        assert_eq!(published(vec!["http://public".to_owned()]), ["http://public"]);
    }
}
