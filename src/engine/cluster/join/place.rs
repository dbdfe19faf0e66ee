//! Decides which entry of the membership a joining server gets.

use std::fmt;

use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::Change;

/// Maximum number of members, learners included. Each member has a connection to each other one that runs, and each
/// change writes the whole list to the log.
pub(crate) const MEMBERS_MAX: usize = 128;

/// Entry of the membership for a joining server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// A further entry.
    New,
    /// The entry that was added in advance for its address. Such an entry has no name.
    Reserved(MemberId),
    /// A new entry instead of the one with its name. That member must not be running.
    Replaces(MemberId),
}

/// Reason why a server gets no entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    /// A running member has this name.
    NameInUse(String),
    /// This member has one of its addresses.
    AddressInUse(MemberId),
    Full,
}

impl Place {
    /// Finds the place of the server with these addresses in a membership that is not joint.
    pub(crate) fn find(membership: &Membership, server: &MemberAddresses) -> Self {
        let find = |matches: &dyn Fn(&MemberAddresses) -> bool| {
            membership.contacts.iter().find(|(_, known)| matches(known)).map(|(member, _)| *member)
        };
        let replaces = find(&|known| known.name == server.name).map(Self::Replaces);
        let reserved = || find(&|known| known.name.is_empty() && shares_address(known, server));
        replaces.or_else(|| reserved().map(Self::Reserved)).unwrap_or(Self::New)
    }

    /// The existing entry that the server takes or replaces.
    pub(crate) fn member(self) -> Option<MemberId> {
        match self {
            Self::New => None,
            Self::Reserved(member) | Self::Replaces(member) => Some(member),
        }
    }

    pub(crate) fn replaced(self) -> Option<MemberId> {
        self.member().filter(|_| matches!(self, Self::Replaces(_)))
    }

    /// Returns the changes that put the server in this place. The last one has its addresses. Members that
    /// have one of these are removed, if `is_gone` says so.
    pub(crate) fn changes(
        self,
        membership: &Membership,
        server: MemberAddresses,
        is_gone: impl Fn(MemberId) -> bool,
    ) -> Result<Vec<Change>, Refused> {
        let others = membership.contacts.iter().filter(|(member, _)| Some(**member) != self.member());
        let holders = others.filter(|(_, known)| shares_address(known, &server));
        let remove = |member| {
            if is_gone(member) { Ok(Change::Remove(member)) } else { Err(Refused::AddressInUse(member)) }
        };
        let mut changes = holders.map(|(member, _)| remove(*member)).collect::<Result<Vec<_>, _>>()?;
        match self {
            Self::New if changes.is_empty() && is_full(membership) => return Err(Refused::Full),
            Self::New => changes.push(Change::Add(server)),
            Self::Reserved(member) => changes.push(Change::Update(member, server)),
            Self::Replaces(member) => changes.extend([Change::Remove(member), Change::Add(server)]),
        }
        Ok(changes)
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameInUse(name) => write!(
                f,
                "the name {name:?} belongs to a member that is running: choose another name (setting `member`), or stop \
                 that member and try again"
            ),
            Self::AddressInUse(member) => write!(
                f,
                "another member has this address: choose another one, or remove that member with `spinney member \
                 remove {member}`"
            ),
            Self::Full => write!(
                f,
                "the cluster has {MEMBERS_MAX} members, which is the maximum: remove those that have ended, with \
                 `spinney member remove`"
            ),
        }
    }
}

/// Whether no further member can be added.
pub(crate) fn is_full(membership: &Membership) -> bool {
    membership.contacts.len() >= MEMBERS_MAX
}

pub(crate) fn shares_address(one: &MemberAddresses, other: &MemberAddresses) -> bool {
    one.peer_addresses.iter().any(|address| other.peer_addresses.contains(address))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn server(name: &str, address: usize) -> MemberAddresses {
        MemberAddresses {
            name: name.to_owned(),
            peer_addresses: vec![format!("h:{address}")],
            ..Default::default()
        }
    }

    proptest! {
        /// Servers with few names and addresses join a cluster that is almost full, and has two reserved entries.
        #[test]
        fn joins_keep_names_and_addresses_unique_and_remove_only_namesakes(
            joins in proptest::collection::vec((0..8_usize, 0..8_usize), 1..12),
        ) {
            let others = (2..MEMBERS_MAX - 2).map(|n| server(&format!("old {n}"), 100 + n));
            let all = [server("", 0), server("", 1)].into_iter().chain(others);
            let mut membership = Membership::initial((1..).map(MemberId::new).zip(all));
            for (id, (name, address)) in (1000..).map(MemberId::new).zip(joins) {
                let server = server(&name.to_string(), address);
                let Ok(changes) = Place::find(&membership, &server).changes(&membership, server.clone(), |_| false) else {
                    let is_taken = membership.contacts.values().any(|known| shares_address(known, &server));
                    prop_assert!(is_taken || is_full(&membership));
                    continue;
                };
                let members = &mut membership.contacts;
                for change in changes {
                    match change {
                        Change::Add(added) => prop_assert!(members.insert(id, added).is_none()),
                        Change::Update(member, new) => prop_assert_eq!(members.insert(member, new).unwrap().name, ""),
                        Change::Remove(member) => prop_assert_eq!(&members.remove(&member).unwrap().name, &server.name),
                        other => panic!("{other:?}"),
                    }
                }
                prop_assert!(members.values().any(|known| *known == server) && members.len() <= MEMBERS_MAX);
                prop_assert_eq!(members.values().filter(|known| known.name == server.name).count(), 1);
                let addresses: BTreeSet<_> = members.values().map(|known| &known.peer_addresses).collect();
                prop_assert_eq!(addresses.len(), members.len());
            }
        }
    }
}
