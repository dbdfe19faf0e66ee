//! This member's own entry in the membership: it publishes its addresses, and asks for a vote.

use super::{NO_TOKEN, REQUEST_TICKS_MAX};
use crate::engine::cluster::driver::Driver;
use crate::model::codec;
use crate::model::entry::MemberAddresses;
use crate::raft::{Change, Request};
use crate::replica::Input;
use crate::tree::Command;

/// The entry that this member should have, and its requests for it.
pub(super) struct OwnEntry {
    /// This member's name and addresses.
    addresses: MemberAddresses,
    stays_learner: bool,
    /// Whether the settings have no client URLs, so that those of a server are published.
    takes_offered_urls: bool,
    /// Whether the cluster has committed `addresses`. Later changes by other members hold until this one
    /// restarts.
    has_published_addresses: bool,
    /// Tick from which on this member may request the next change of its own entry.
    next_request: u64,
    /// Number of ticks between that request and the one after it.
    request_ticks: u64,
}

impl OwnEntry {
    pub(super) fn new(addresses: MemberAddresses, stays_learner: bool) -> Self {
        let takes_offered_urls = addresses.client_addresses.is_empty();
        Self {
            addresses,
            stays_learner,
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
}

impl Driver {
    /// Asks the leader to publish this member's addresses, and after that to make it a voter.
    pub(super) fn request_own_change(&mut self) {
        let raft = self.replica.raft();
        let (local, membership) = (raft.id(), raft.applied_membership());
        let Some(known) = membership.contacts.get(&local) else { return };
        if raft.applied().index < raft.membership_index() {
            // At the start, the applied membership can be the one in the settings, which the cluster does not know.
            return;
        }
        if *known == self.join.own.addresses && !self.join.own.has_published_addresses {
            self.join.own.has_published_addresses = true;
            self.status.update(|status| status.has_published_addresses = true);
        }
        let change = if !self.join.own.has_published_addresses {
            Change::Update(local, self.join.own.addresses.clone())
        } else if membership.learners.contains(&local) && !self.join.own.stays_learner {
            Change::Promote(local)
        } else {
            return;
        };
        let (ticks, OwnEntry { next_request, request_ticks, .. }) = (self.join.ticks, &mut self.join.own);
        if ticks < *next_request {
            return;
        }
        *next_request = ticks + *request_ticks;
        *request_ticks = (2 * *request_ticks).min(REQUEST_TICKS_MAX);
        let request = Request::Change { changes: vec![change], expected: None };
        self.step(Input::Ask { token: NO_TOKEN, request });
    }

    /// Proposes an entry, if this member has proposed none since it started. It tells the other members that
    /// this member has taken part. Should the disk be lost later, they will not take it for a new initial
    /// member.
    pub(super) fn propose_first_entry(&mut self) {
        let has_peers = self.replica.raft().membership().members().nth(1).is_some();
        if has_peers && !self.replica.has_applied_own_proposal() && self.replica.waiting() == 0 {
            let command = codec::encode(&Command::Expire).into();
            self.step(Input::Propose { token: NO_TOKEN, command });
        }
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
            let mut own = OwnEntry::new(
                MemberAddresses { name: String::new(), peer_addresses, client_addresses },
                false,
            );
            own.offer_client_urls(&offered);
            own.addresses.client_addresses
        };
        assert_eq!(published(Vec::new()), ["http://web-1:1", "https://web-1:2", "http://10.0.0.0:3"]);
        assert_eq!(published(vec!["http://public".to_owned()]), ["http://public"]);
    }
}
