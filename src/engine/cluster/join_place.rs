//! Decides whether a joining server is added as a new member, takes a reserved entry, or replaces a member.

use std::fmt;

use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;
use crate::consensus::raft::Change;

/// The maximum number of members, including learners. There is a limit because every member connects to every
/// other, and every membership change writes the whole list to the log.
pub(crate) const MEMBERS_MAX: usize = 128;

/// How a joining server fits into the existing membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinPlace {
    /// The server becomes an additional member.
    New,
    /// The server becomes the member that an operator added in advance for its address. That member has no
    /// name yet, or has the server's name and has never run.
    Reserved(MemberId),
    /// The server has the same name as this member and replaces it, under a new id. The old member must not
    /// be running.
    Replaces(MemberId),
}

/// Why a joining server cannot be added to the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinRefusal {
    /// A running member has this name.
    NameInUse(String),
    /// The given member already uses one of the joining server's addresses.
    AddressInUse(MemberId),
    Full,
}

impl JoinPlace {
    /// Decides whether the joining `server` replaces a member with the same name, takes an entry that an
    /// operator reserved for its address, or is added as a new member. No membership change may be in
    /// progress.
    pub(crate) fn find(
        membership: &Membership,
        server: &MemberAddresses,
        has_run: impl Fn(MemberId) -> bool,
    ) -> Self {
        for (&member, known) in &membership.contacts {
            if known.name == server.name {
                let is_unused = membership.learners.contains(&member) && !has_run(member);
                let is_reserved = is_unused && shares_address(known, server);
                return if is_reserved { Self::Reserved(member) } else { Self::Replaces(member) };
            }
        }
        for (&member, known) in &membership.contacts {
            if known.name.is_empty() && shares_address(known, server) {
                return Self::Reserved(member);
            }
        }
        Self::New
    }

    /// Returns the existing member that the joining server becomes or replaces, if any.
    pub(crate) fn member(self) -> Option<MemberId> {
        match self {
            Self::New => None,
            Self::Reserved(member) | Self::Replaces(member) => Some(member),
        }
    }

    pub(crate) fn replaced(self) -> Option<MemberId> {
        match self {
            Self::Replaces(member) => Some(member),
            Self::New | Self::Reserved(_) => None,
        }
    }

    /// Returns the membership changes that let `server` join: as a new member, in an entry reserved for it,
    /// or as the replacement of a member. The last change contains the server's addresses.
    ///
    /// If another member uses one of those addresses, it is removed if `is_gone` returns true for it.
    /// Otherwise the server is refused.
    pub(crate) fn changes(
        self,
        membership: &Membership,
        server: MemberAddresses,
        is_gone: impl Fn(MemberId) -> bool,
    ) -> Result<Vec<Change>, JoinRefusal> {
        let mut changes = Vec::new();
        for (&member, known) in &membership.contacts {
            if Some(member) != self.member() && shares_address(known, &server) {
                if !is_gone(member) {
                    return Err(JoinRefusal::AddressInUse(member));
                }
                changes.push(Change::Remove(member));
            }
        }

        match self {
            Self::New if changes.is_empty() && is_full(membership) => return Err(JoinRefusal::Full),
            Self::New => changes.push(Change::Add(server)),
            Self::Reserved(member) => changes.push(Change::Update(member, server)),
            Self::Replaces(member) => changes.extend([Change::Remove(member), Change::Add(server)]),
        }
        Ok(changes)
    }
}

/// These texts go to the joining server. They name no option, because only that server knows its spellings.
impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameInUse(name) => write!(
                f,
                "the name {name:?} belongs to a member that is running: choose another name, or stop that member \
                 and try again"
            ),
            Self::AddressInUse(member) => write!(
                f,
                "another member has this address: choose another one, or remove that member with `spinney member \
                 remove {member}`"
            ),
            Self::Full => write!(
                f,
                "the cluster has {MEMBERS_MAX} members, which is the maximum: remove those that are gone for good, with \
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
        /// Servers join a cluster that is almost full and has two reserved entries. Their names and addresses
        /// come from small sets, so that they often collide.
        #[test]
        fn joins_keep_names_and_addresses_unique_and_remove_only_namesakes(
            joins in proptest::collection::vec((0..8_usize, 0..8_usize), 1..12),
        ) {
            let others = (2..MEMBERS_MAX - 2).map(|n| server(&format!("old {n}"), 100 + n));
            let all = [server("", 0), server("", 1)].into_iter().chain(others);
            let mut membership = Membership::initial((1..).map(MemberId::new).zip(all));
            for (id, (name, address)) in (1000..).map(MemberId::new).zip(joins) {
                let server = server(&name.to_string(), address);
                let Ok(changes) = JoinPlace::find(&membership, &server, |_| true).changes(&membership, server.clone(), |_| false) else {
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
