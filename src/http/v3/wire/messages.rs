//! The messages of the served methods, with the names and tags of etcd's `rpc.proto`, `kv.proto`,
//! `v3lock.proto` and `v3election.proto`. Those files document the fields.

use bytes::Bytes;

use super::schema::{Enum, Field, Message, Slot, Value, enums, fields, messages, oneofs};

enums! {
    SortOrder { None "NONE", Ascend "ASCEND", Descend "DESCEND"; else Unknown }
    SortTarget { Key "KEY", Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE"; else Unknown }
    CompareResult { Equal "EQUAL", Greater "GREATER", Less "LESS", NotEqual "NOT_EQUAL"; else Unknown }
    CompareTarget { Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE", Lease "LEASE"; else Unknown }
    ServingStatus { Unknown "UNKNOWN", Serving "SERVING", NotServing "NOT_SERVING", ServiceUnknown "SERVICE_UNKNOWN" }
    EventType { Put "PUT", Delete "DELETE" }
    PermissionType { Read "READ", Write "WRITE", ReadWrite "READWRITE" }
    FilterType { NoPut "NOPUT", NoDelete "NODELETE"; else Unknown }
    AlarmAction { Get "GET", Activate "ACTIVATE", Deactivate "DEACTIVATE" }
    AlarmType { None "NONE", NoSpace "NOSPACE", Corrupt "CORRUPT" }
}

oneofs! {
    RequestOp {
        1 "request_range" Range(RangeRequest), 2 "request_put" Put(PutRequest),
        3 "request_delete_range" DeleteRange(DeleteRangeRequest), 4 "request_txn" Txn(TxnRequest),
    }
    ResponseOp {
        1 "response_range" Range(RangeResponse), 2 "response_put" Put(PutResponse),
        3 "response_delete_range" DeleteRange(DeleteRangeResponse), 4 "response_txn" Txn(TxnResponse),
    }
    WatchRequest {
        1 "create_request" Create(WatchCreateRequest), 2 "cancel_request" Cancel(WatchCancelRequest),
        3 "progress_request" Progress(Empty),
    }
}

messages! {
    // gRPC's `health.proto`
    HealthCheckRequest { 1 service: String }
    HealthCheckResponse { 1 status: ServingStatus }

    /// Stands in for every etcd request type without fields.
    Empty {}
    /// Stands in for every etcd response type that contains only a header.
    HeaderResponse { 1 header: ResponseHeader }
    ResponseHeader { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64 }
    KeyValue {
        1 key: Bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: Bytes, 6 lease: i64,
    }

    // KV
    RangeRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 limit: i64, 4 revision: i64, 5 sort_order: SortOrder,
        6 sort_target: SortTarget, 7 serializable: bool, 8 keys_only: bool, 9 count_only: bool,
        10 min_mod_revision: i64, 11 max_mod_revision: i64, 12 min_create_revision: i64, 13 max_create_revision: i64,
    }
    RangeResponse { 1 header: ResponseHeader, 2 kvs: Vec<KeyValue>, 3 more: bool, 4 count: i64 }
    PutRequest {
        1 key: Bytes, 2 value: Bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool, 6 ignore_lease: bool,
    }
    PutResponse { 1 header: ResponseHeader, 2 prev_kv: Option<KeyValue> }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: bool }
    DeleteRangeResponse { 1 header: ResponseHeader, 2 deleted: i64, 3 prev_kvs: Vec<KeyValue> }
    /// A condition of a transaction. `target` selects which of the fields 4 to 8 is compared, and the rest of
    /// those fields are ignored.
    Compare {
        1 result: CompareResult, 2 target: CompareTarget, 3 key: Bytes, 4 version: i64, 5 create_revision: i64,
        6 mod_revision: i64, 7 value: Bytes, 8 lease: i64, 64 range_end: Bytes,
    }
    TxnRequest { 1 compare: Vec<Compare>, 2 success: Vec<RequestOp>, 3 failure: Vec<RequestOp> }
    TxnResponse { 1 header: ResponseHeader, 2 succeeded: bool, 3 responses: Vec<ResponseOp> }
    CompactionRequest { 1 revision: i64, 2 physical: bool }

    // Watch
    WatchCreateRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 start_revision: i64, 4 progress_notify: bool, 5 filters: Vec<FilterType>,
        6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: i64 }
    WatchResponse {
        1 header: ResponseHeader, 2 watch_id: i64, 3 created: bool, 4 canceled: bool, 5 compact_revision: i64,
        6 cancel_reason: String, 7 fragment: bool, 11 events: Vec<Event>,
    }
    Event { 1 kind "type": EventType, 2 kv: KeyValue, 3 prev_kv: Option<KeyValue> }

    // Lease
    LeaseGrantRequest { 1 ttl "TTL": i64, 2 id "ID": i64 }
    LeaseGrantResponse { 1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64 }
    /// Stands in for etcd's `LeaseRevokeRequest`, `LeaseKeepAliveRequest` and `LeaseStatus`, which all
    /// contain only a lease id.
    LeaseId { 1 id "ID": i64 }
    LeaseKeepAliveResponse { 1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64 }
    LeaseTimeToLiveRequest { 1 id "ID": i64, 2 keys: bool }
    LeaseTimeToLiveResponse {
        1 header: ResponseHeader, 2 id "ID": i64, 3 ttl "TTL": i64, 4 granted_ttl "grantedTTL": i64, 5 keys: Vec<Bytes>,
    }
    LeaseLeasesResponse { 1 header: ResponseHeader, 2 leases: Vec<LeaseId> }

    // Lock and Election
    LockRequest { 1 name: Bytes, 2 lease: i64 }
    LockResponse { 1 header: ResponseHeader, 2 key: Bytes }
    UnlockRequest { 1 key: Bytes }
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: i64, 4 lease: i64 }
    CampaignRequest { 1 name: Bytes, 2 lease: i64, 3 value: Bytes }
    CampaignResponse { 1 header: ResponseHeader, 2 leader: LeaderKey }
    LeaderRequest { 1 name: Bytes }
    LeaderResponse { 1 header: ResponseHeader, 2 kv: KeyValue }
    ProclaimRequest { 1 leader: Option<LeaderKey>, 2 value: Bytes }
    ResignRequest { 1 leader: Option<LeaderKey> }

    // Maintenance, Cluster and Auth
    StatusResponse {
        1 header: ResponseHeader, 2 version: String, 3 db_size "dbSize": i64, 4 leader: u64,
        5 raft_index "raftIndex": u64, 6 raft_term "raftTerm": u64, 7 raft_applied_index "raftAppliedIndex": u64,
        8 errors: Vec<String>, 9 db_size_in_use "dbSizeInUse": i64, 10 is_learner "isLearner": bool,
        11 storage_version "storageVersion": String, 12 db_size_quota "dbSizeQuota": i64,
    }
    AlarmRequest { 1 action: AlarmAction, 2 member_id "memberID": u64, 3 alarm: AlarmType }
    AlarmMember { 1 member_id "memberID": u64, 2 alarm: AlarmType }
    AlarmResponse { 1 header: ResponseHeader, 2 alarms: Vec<AlarmMember> }
    SnapshotResponse { 2 remaining_bytes: u64, 3 blob: Bytes, 4 version: String }
    HashResponse { 1 header: ResponseHeader, 2 hash: u32 }
    HashKvRequest { 1 revision: i64 }
    HashKvResponse { 1 header: ResponseHeader, 2 hash: u32, 3 compact_revision: i64, 4 hash_revision: i64 }
    MoveLeaderRequest { 1 target_id "targetID": u64 }
    Member {
        1 id "ID": u64, 2 name: String, 3 peer_urls "peerURLs": Vec<String>, 4 client_urls "clientURLs": Vec<String>,
        5 is_learner "isLearner": bool,
    }
    MemberAddRequest { 1 peer_urls "peerURLs": Vec<String>, 2 is_learner "isLearner": bool }
    MemberAddResponse { 1 header: ResponseHeader, 2 member: Member, 3 members: Vec<Member> }
    /// Stands in for etcd's `MemberPromoteRequest` and `MemberRemoveRequest`.
    MemberIdRequest { 1 id "ID": u64 }
    MemberUpdateRequest { 1 id "ID": u64, 2 peer_urls "peerURLs": Vec<String> }
    MemberListRequest { 1 linearizable: bool }
    /// Also stands in for the responses of `MemberPromote`, `MemberUpdate` and `MemberRemove`.
    MemberListResponse { 1 header: ResponseHeader, 2 members: Vec<Member> }
    AuthenticateRequest { 1 name: String, 2 password: String }
    AuthenticateResponse { 1 header: ResponseHeader, 2 token: String }
    AuthStatusResponse { 1 header: ResponseHeader, 2 enabled: bool, 3 auth_revision "authRevision": u64 }
    /// Stands in for etcd's `AuthUserGetRequest`, `AuthUserDeleteRequest` and `AuthRoleAddRequest`.
    NameRequest { 1 name: String }
    /// Stands in for etcd's `AuthRoleGetRequest` and `AuthRoleDeleteRequest`.
    RoleRequest { 1 role: String }
    /// Stands in for etcd's `AuthUserGetResponse` and `AuthRoleListResponse`.
    RolesResponse { 1 header: ResponseHeader, 2 roles: Vec<String> }
    UserAddOptions { 1 no_password: bool }
    UserAddRequest {
        1 name: String, 2 password: String, 3 options: UserAddOptions, 4 hashed_password "hashedPassword": String,
    }
    UserChangePasswordRequest { 1 name: String, 2 password: String, 3 hashed_password "hashedPassword": String }
    UserGrantRoleRequest { 1 user: String, 2 role: String }
    UserRevokeRoleRequest { 1 name: String, 2 role: String }
    UserListResponse { 1 header: ResponseHeader, 2 users: Vec<String> }
    Permission { 1 kind "permType": PermissionType, 2 key: Bytes, 3 range_end: Bytes }
    RoleGetResponse { 1 header: ResponseHeader, 2 perm: Vec<Permission> }
    RoleGrantPermissionRequest { 1 name: String, 2 perm: Option<Permission> }
    RoleRevokePermissionRequest { 1 role: String, 2 key: Bytes, 3 range_end: Bytes }
}
