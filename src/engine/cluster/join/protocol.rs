//! Protocol for joining a cluster, and for asking whose data a server has. It is used before there is a session.
//!
//! A request is one frame ([`crate::consensus::net`]) with an encoded [`JoinMessage`], and its response is one with an
//! encoded [`JoinResponse`]. A member that does not know the request's version answers with
//! [`JoinResponse::Refused`], which has the same encoding in all versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::entry::{LogPosition, MemberAddresses};
use crate::base::model::ids::{ClusterId, Index, MemberId};
use crate::lineage::Profile;

/// Version of this protocol.
pub const VERSION: u16 = 4;

/// Lowest id of an [`outsider`]. No member has this id, or a higher one.
pub const OUTSIDER: MemberId = MemberId::new(1 << 63);

/// Returns the sender of a [`JoinQuestion::CheckInitialMember`] that belongs to another cluster than the member that it
/// asks, and whose data has `index`. An earlier version replies as to any new member.
#[must_use]
pub fn outsider(index: Index) -> MemberId {
    MemberId::new(OUTSIDER.get() | index.get())
}

/// Returns the index of the sender's data, if it is an [`outsider`].
#[must_use]
pub fn outsider_index(from: MemberId) -> Option<Index> {
    from.get().checked_sub(OUTSIDER.get()).map(Index::new)
}

/// Addresses at which members listen for their peers.
pub type Addresses = BTreeMap<MemberId, Vec<String>>;

/// Request of a server that is not a member, or not yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinMessage {
    /// Version of the protocol.
    pub version: u16,
    /// The request.
    pub question: JoinQuestion,
}

/// Content of a [`JoinMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinQuestion {
    /// Add a member with this name and these addresses.
    Join(MemberAddresses),
    /// Bootstrap: may this initial member take part, although its directory is empty? Only the member `to`
    /// may answer.
    CheckInitialMember {
        /// Cluster to which both belong.
        cluster: ClusterId,
        /// The member that asks.
        from: MemberId,
        /// The member that is asked.
        to: MemberId,
    },
    /// Which members of this cluster are running? Versions before 0.3 refuse the question.
    FindMembers {
        /// Cluster of the member that asks, which reaches no leader.
        cluster: ClusterId,
    },
    /// Here is the sender's profile; what is yours? Since 0.4, this replaces the two questions above between members.
    Introduce(Box<Profile>),
}

/// Response to a [`JoinMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The server was added as a member.
    Welcome {
        /// Cluster that it belongs to now.
        cluster: ClusterId,
        /// Its id.
        member: MemberId,
    },
    /// The request was refused, for this reason.
    Refused(String),
    /// The initial member has taken part before, or the membership has changed since the beginning. It must
    /// join as a new member.
    AlreadyMember,
    /// The initial member has not taken part before, as far as this member knows.
    NotSeen {
        /// Newest term and log entry of the member that answers.
        position: LogPosition,
        /// Current addresses of the other members.
        addresses: Addresses,
    },
    /// The request was for another member, or for another cluster.
    WrongMember,
    /// Addresses of the member that answers, and of those that it is connected to.
    Members(Addresses),
    /// Describes the member that answers.
    Profile(Box<Profile>),
}

impl JoinResponse {
    /// Response of a member that has stopped.
    pub(crate) fn stopped() -> Self {
        Self::Refused("this member does not take part in the cluster any more".to_owned())
    }
}

impl JoinMessage {
    /// Creates a message of this version.
    #[must_use]
    pub fn new(question: JoinQuestion) -> Self {
        Self { version: VERSION, question }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::codec;
    use crate::base::model::entry::EntryId;
    use crate::base::model::ids::{LogIndex, Term};

    #[test]
    fn golden_bytes() {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let addresses = MemberAddresses {
            name: "n4".to_owned(),
            peer_addresses: vec!["h:7".to_owned()],
            client_addresses: vec!["c".to_owned()],
        };
        let message = |question| hex(codec::encode(&JoinMessage::new(question)));
        assert_eq!(message(JoinQuestion::Join(addresses)), "0400026e340103683a37010163");
        let (cluster, member) = (ClusterId::new(7), MemberId::new(2));
        assert_eq!(
            message(JoinQuestion::CheckInitialMember { cluster, from: MemberId::new(1), to: member }),
            "0401070102"
        );
        let response = |response: JoinResponse| hex(codec::encode(&response));
        assert_eq!(response(JoinResponse::Welcome { cluster, member }), "000702");
        assert_eq!(response(JoinResponse::Refused("no".to_owned())), "01026e6f");
        assert_eq!(response(JoinResponse::AlreadyMember), "02");
        let last = EntryId { term: Term::new(3), index: LogIndex::new(9) };
        let position = LogPosition { term: Term::new(4), last };
        let addresses = [(member, vec!["h:7".to_owned()])].into();
        assert_eq!(response(JoinResponse::NotSeen { position, addresses }), "0304030901020103683a37");
        assert_eq!(response(JoinResponse::WrongMember), "04");
        assert_eq!(message(JoinQuestion::FindMembers { cluster }), "040207");
        assert_eq!(
            response(JoinResponse::Members([(member, vec!["h:7".to_owned()])].into())),
            "0501020103683a37"
        );
    }
}
