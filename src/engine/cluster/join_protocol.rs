//! The protocol for joining a cluster, and for probing which cluster a server's data belongs to. It is used
//! between servers that are not connected as members of one cluster.
//!
//! A request is one frame ([`crate::consensus::net`]) with an encoded [`JoinMessage`], and its response is a
//! frame with an encoded [`JoinResponse`]. A member that does not know the request's version responds with
//! [`JoinResponse::Refused`], which has the same encoding in all versions.

use serde::{Deserialize, Serialize};

use crate::base::collections::SmallMap;
use crate::base::model::entry::{LogPosition, MemberAddresses};
use crate::base::model::ids::{ClusterId, LogIndex, MemberId};
use crate::lineage::Profile;

/// Version of this protocol.
pub const VERSION: u16 = 4;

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
    /// Asks the member `to` whether it holds data of a cluster that `from` belongs to. `--force-new-cluster` sends
    /// this request, because it has no effect on the recipient.
    CheckInitialMember {
        /// The cluster to which the sender expects both members to belong.
        cluster: ClusterId,
        /// The sender.
        from: MemberId,
        /// The intended recipient.
        to: MemberId,
    },
    /// Checks that a member runs at the address. Any response shows that. The id is unused, and keeps the encoding.
    Ping(ClusterId),
    /// A probe: carries the sender's profile and requests the recipient's, so that both can detect
    /// conflicting data.
    Probe(Box<Profile>),
    /// Checks whether the recipient has this cluster token. A member with an empty directory sends this
    /// request if the cluster ids differ, because a newer list of peers also changes the id.
    CheckToken(String),
    /// Requests the commit index. A member sends this request while its disk blocks it from reading Raft's
    /// messages.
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
    /// The sender of `CheckInitialMember` has taken part in the cluster, or the membership has changed since the
    /// cluster was formed.
    AlreadyMember,
    /// As far as the responder knows, the sender of `CheckInitialMember` has not taken part in the cluster.
    NotSeen {
        /// Newest term and log entry of the responder.
        position: LogPosition,
        /// Current addresses of the other members.
        addresses: Addresses,
    },
    /// The request was for another member, or for another cluster. This is also the response to a ping.
    WrongMember,
    /// Never sent. It keeps the numbers of the later variants.
    Unused,
    /// The responder's profile.
    Profile(Box<Profile>),
    /// The response to [`JoinRequestBody::CheckToken`].
    HasToken(bool),
    /// The response to [`JoinRequestBody::CommitIndex`]. `None` unless the responder and its leader are both
    /// healthy.
    CommitIndex(Option<LogIndex>),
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
            stays_learner: false,
        };
        let message = |body| hex(codec::encode(&JoinMessage::new(body)));
        let learner = MemberAddresses { stays_learner: true, ..addresses.clone() };
        assert_eq!(message(JoinRequestBody::Join(addresses)), "0400026e340103683a37010163");
        assert_eq!(hex(codec::encode(&learner)), "026e340103683a37020163086c6561726e65723a");
        assert_eq!(codec::decode::<MemberAddresses>(&codec::encode(&learner)).unwrap(), learner);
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
        assert_eq!(message(JoinRequestBody::Ping(cluster)), "040207");
    }
}
