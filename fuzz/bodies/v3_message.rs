//! Decodes messages of the v3 API from protobuf and from JSON. A message survives a round trip through both.

use std::fmt::Debug;

use messages::*;
use schema::Message;

// These files are private in the crate, and import nothing else from the crate.
#[path = "../../src/http/v3/wire/json.rs"]
mod json;
#[allow(dead_code, reason = "the other messages have no other kind of field")]
#[path = "../../src/http/v3/wire/messages.rs"]
mod messages;
#[path = "../../src/http/v3/wire/protobuf.rs"]
mod protobuf;
#[path = "../../src/http/v3/wire/schema.rs"]
mod schema;

pub(crate) fn run(bytes: &[u8]) {
    check::<TxnRequest>(bytes);
    check::<WatchRequest>(bytes);
    check::<WatchResponse>(bytes);
    check::<LeaseGrantRequest>(bytes);
    check::<MemberAddRequest>(bytes);
    check::<MemberIdRequest>(bytes);
    check::<MemberUpdateRequest>(bytes);
    check::<MoveLeaderRequest>(bytes);
    check::<AlarmRequest>(bytes);
    check::<HashKvRequest>(bytes);
    check::<HashKvResponse>(bytes);
    check::<ProclaimRequest>(bytes);
    check::<AuthenticateRequest>(bytes);
    check::<messages::UserAddRequest>(bytes);
    check::<messages::UserChangePasswordRequest>(bytes);
    check::<messages::UserGrantRoleRequest>(bytes);
    check::<messages::UserRevokeRoleRequest>(bytes);
    check::<messages::RoleGrantPermissionRequest>(bytes);
    check::<messages::RoleRevokePermissionRequest>(bytes);
    check::<messages::RoleGetResponse>(bytes);
}

fn check<M: Message + Default + PartialEq + Debug>(bytes: &[u8]) {
    for message in [from_protobuf::<M>(bytes), from_json(bytes)].into_iter().flatten() {
        let (mut as_protobuf, mut as_json) = (Vec::new(), Vec::new());
        protobuf::encode(&message, &mut as_protobuf);
        json::encode(&message, &mut as_json);
        assert!(schema::estimated_bytes(&message) <= as_protobuf.len());
        assert_eq!(from_protobuf(&as_protobuf).as_ref(), Some(&message));
        assert_eq!(from_json(&as_json).as_ref(), Some(&message));
    }
}

fn from_protobuf<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    let mut message = M::default();
    protobuf::decode(&mut message, bytes.to_vec().into()).ok().map(|()| message)
}

fn from_json<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    let mut message = M::default();
    json::decode(&mut message, bytes).ok().map(|()| message)
}
