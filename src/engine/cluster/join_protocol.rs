//! The protocol for joining a cluster, and for probing which cluster a server's data belongs to. It is used
//! between servers that are not connected as members of one cluster.
//!
//! A request is one frame ([`crate::consensus::net`]) with an encoded [`JoinMessage`], and its response is a
//! frame with an encoded [`JoinResponse`]. A member that does not know the request's version responds with
//! [`JoinResponse::Refused`], which has the same encoding in all versions.

use serde::{Deserialize, Serialize};

use crate::base::collections::SmallMap;
use crate::base::model::entry::{LogPosition, MemberAddresses};
use crate::base::model::ids::{ClusterId, Index, LogIndex, MemberId};
use crate::lineage::Profile;

/// Version of this protocol.
pub const VERSION: u16 = 4;

/// Ids from this value upwards are never given to members. In a request to a version before 0.4, such a
/// sender id says that the sender's data belongs to another cluster: see [`foreign_sender_id`].
pub const FOREIGN_SENDER: MemberId = MemberId::new(1 << 63);

/// Returns the pseudo id that a server uses as the sender of a [`JoinRequestBody::CheckInitialMember`] when its
/// data belongs to a different cluster than the recipient's. The id encodes `index`, the change counter of
/// the sender's tree. A version that does not know such ids responds as it would to any new member.
#[must_use]
pub fn foreign_sender_id(index: Index) -> MemberId {
    MemberId::new(FOREIGN_SENDER.get() | index.get())
}

/// If `from` is a pseudo id made by [`foreign_sender_id`], returns the tree index encoded in it. Returns `None` for
/// the id of a real member.
#[must_use]
pub fn foreign_sender_index(from: MemberId) -> Option<Index> {
    from.get().checked_sub(FOREIGN_SENDER.get()).map(Index::new)
}

/// Addresses at which members listen for their peers.
pub type Addresses = SmallMap<MemberId, Vec<String>>;

/// Request of a server that is not a member, or not yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinMessage {
    /// Version of the protocol.
    pub version: u16,
    /// The request.
    pub body: JoinRequestBody,
}

/// Content of a [`JoinMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRequestBody {
    /// Add a member with this name and these addresses.
    Join(MemberAddresses),
    /// Sent by an initial member that starts with an empty directory. It asks whether it may help to form the
    /// cluster, which it may not if it has taken part before and lost its data. Only the member `to` may
    /// respond.
    CheckInitialMember {
        /// The cluster to which the sender expects both members to belong.
        cluster: ClusterId,
        /// The sender.
        from: MemberId,
        /// The intended recipient.
        to: MemberId,
    },
    /// Requests the running members of a cluster. Versions before 0.3 refuse the request.
    FindMembers {
        /// The cluster of the sender, which is looking for members because it cannot reach a leader.
        cluster: ClusterId,
    },
    /// A probe: carries the sender's profile and requests the recipient's, so that both can detect
    /// conflicting data. Since version 0.4, members use this instead of `CheckInitialMember` and
    /// `FindMembers`.
    Probe(Box<Profile>),
    /// Checks whether the recipient has this cluster token. A member with an empty directory sends this
    /// request if the cluster ids differ, because a newer list of peers also changes the id. Versions before
    /// 0.5 refuse the request.
    CheckToken(String),
    /// Requests the commit index. A member sends this request while its disk blocks it from reading Raft's
    /// messages. Versions before 0.7 refuse the request.
    CommitIndex,
}

/// Response to a [`JoinMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The server was added as a member.
    Welcome {
        /// The cluster that the server has joined.
        cluster: ClusterId,
        /// The id that the cluster has assigned to the new member.
        member: MemberId,
    },
    /// The request was refused, for this reason.
    Refused(String),
    /// The requesting initial member may not start with an empty directory, because it has taken part before
    /// or the membership has changed since the cluster was formed. It must join as a new member.
    AlreadyMember,
    /// As far as the responder knows, the requesting initial member has not taken part in the cluster before.
    NotSeen {
        /// Newest term and log entry of the responder.
        position: LogPosition,
        /// Current addresses of the other members.
        addresses: Addresses,
    },
    /// The request was for another member, or for another cluster.
    WrongMember,
    /// Addresses of the responder, and of the peers that it is connected to.
    Members(Addresses),
    /// The responder's profile.
    Profile(Box<Profile>),
    /// The response to [`JoinRequestBody::CheckToken`].
    HasToken(bool),
    /// The response to [`JoinRequestBody::CommitIndex`]. `None` unless the responder and its leader are both
    /// healthy.
    CommitIndex(Option<LogIndex>),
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
    pub fn new(body: JoinRequestBody) -> Self {
        Self { version: VERSION, body }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::codec;
    use crate::base::model::entry::EntryId;
    use crate::base::model::ids::Term;

    #[test]
    fn golden_bytes() {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let addresses = MemberAddresses {
            name: "n4".to_owned(),
            peer_addresses: vec!["h:7".to_owned()],
            client_addresses: vec!["c".to_owned()],
        };
        let message = |body| hex(codec::encode(&JoinMessage::new(body)));
        assert_eq!(message(JoinRequestBody::Join(addresses)), "0400026e340103683a37010163");
        let cluster = ClusterId::new(7);
        let member = MemberId::new(2);
        assert_eq!(
            message(JoinRequestBody::CheckInitialMember { cluster, from: MemberId::new(1), to: member }),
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
        assert_eq!(message(JoinRequestBody::CheckToken("t".to_owned())), "04040174");
        assert_eq!(response(JoinResponse::HasToken(true)), "0701");
        assert_eq!(message(JoinRequestBody::CommitIndex), "0405");
        assert_eq!(response(JoinResponse::CommitIndex(Some(last.index))), "080109");
        assert_eq!(message(JoinRequestBody::FindMembers { cluster }), "040207");
        assert_eq!(
            response(JoinResponse::Members([(member, vec!["h:7".to_owned()])].into())),
            "0501020103683a37"
        );
    }
}
