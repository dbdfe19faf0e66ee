//! The members that this one connects to, and their addresses.

use std::collections::BTreeMap;

use crate::engine::cluster::driver::Driver;
use crate::engine::cluster::open::without_scheme;
use crate::model::entry::MemberAddresses;

impl Driver {
    /// Sets the peers of the network, and forgets former members. Members of the applied membership stay peers until a
    /// change is applied: a leader that removes itself must receive the acknowledgements for that change.
    pub(in crate::engine::cluster) fn set_peers(&mut self) {
        let raft = self.replica.raft();
        let all = raft.applied_membership().contacts.iter().chain(&raft.membership().contacts);
        let mut members: BTreeMap<_, _> = all.map(|(member, addresses)| (*member, addresses)).collect();
        members.remove(&raft.id());
        let peers =
            members.iter().map(|(member, known)| (*member, addresses_to_dial(known, &self.join.known_peers)));
        // An entry without a name waits for a server, which knows no member to dial.
        let mut learners = raft.membership().learners.clone();
        learners.retain(|learner| members.get(learner).is_some_and(|known| !known.name.is_empty()));
        self.endpoint.set_members(&peers.collect(), &learners);

        // A connected member may be one that this member has yet to learn of.
        let is_peer = |member: &_| members.contains_key(member) || self.sessions.contains_key(member);
        self.versions.retain(|member, _| is_peer(member));
        self.space_reporters.retain(is_peer);
        self.stats.retain(is_peer);
    }
}

/// The addresses that a member has published, then those that the settings have for its name. So members find each
/// other even if all of them have moved. The handshake checks that the right member answers.
fn addresses_to_dial(member: &MemberAddresses, known_peers: &[(String, String)]) -> Vec<String> {
    let mut addresses = member.peer_addresses.clone();
    for (_, address) in known_peers.iter().filter(|(name, _)| *name == member.name) {
        let address = without_scheme(address).to_owned();
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}
