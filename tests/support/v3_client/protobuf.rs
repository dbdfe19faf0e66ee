//! Protocol Buffers of etcd's v3 API, from and to the JSON that etcd's gateway has for the same message.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use super::{b64, bytes, items};

/// One method per line: its path in JSON below `/v3/`, its path in gRPC, its request and its response.
const METHODS: &str = "
    kv/range             /etcdserverpb.KV/Range               RangeRequest RangeResponse
    kv/put               /etcdserverpb.KV/Put                 PutRequest PutResponse
    kv/deleterange       /etcdserverpb.KV/DeleteRange         DeleteRangeRequest DeleteRangeResponse
    kv/txn               /etcdserverpb.KV/Txn                 TxnRequest TxnResponse
    kv/compaction        /etcdserverpb.KV/Compact             CompactionRequest HeaderResponse
    watch                /etcdserverpb.Watch/Watch            WatchRequest WatchResponse
    lease/grant          /etcdserverpb.Lease/LeaseGrant       LeaseGrantRequest LeaseGrantResponse
    lease/revoke         /etcdserverpb.Lease/LeaseRevoke      LeaseId HeaderResponse
    kv/lease/revoke      /etcdserverpb.Lease/LeaseRevoke      LeaseId HeaderResponse
    lease/keepalive      /etcdserverpb.Lease/LeaseKeepAlive   LeaseId LeaseKeepAliveResponse
    lease/timetolive     /etcdserverpb.Lease/LeaseTimeToLive  LeaseTimeToLiveRequest LeaseTimeToLiveResponse
    lease/leases         /etcdserverpb.Lease/LeaseLeases      Empty LeaseLeasesResponse
    lock/lock            /v3lockpb.Lock/Lock                  LockRequest LockResponse
    lock/unlock          /v3lockpb.Lock/Unlock                UnlockRequest HeaderResponse
    election/campaign    /v3electionpb.Election/Campaign      CampaignRequest CampaignResponse
    election/proclaim    /v3electionpb.Election/Proclaim      ProclaimRequest HeaderResponse
    election/leader      /v3electionpb.Election/Leader        LeaderRequest LeaderResponse
    election/observe     /v3electionpb.Election/Observe       LeaderRequest LeaderResponse
    election/resign      /v3electionpb.Election/Resign        ResignRequest HeaderResponse
    maintenance/status   /etcdserverpb.Maintenance/Status     Empty StatusResponse
    maintenance/alarm    /etcdserverpb.Maintenance/Alarm      AlarmRequest AlarmResponse
    maintenance/defragment /etcdserverpb.Maintenance/Defragment Empty HeaderResponse
    maintenance/snapshot /etcdserverpb.Maintenance/Snapshot   Empty SnapshotResponse
    maintenance/hash     /etcdserverpb.Maintenance/Hash       Empty HashResponse
    maintenance/hashkv   /etcdserverpb.Maintenance/HashKV     HashKvRequest HashKvResponse
    maintenance/transfer-leadership /etcdserverpb.Maintenance/MoveLeader MoveLeaderRequest HeaderResponse
    cluster/member/add   /etcdserverpb.Cluster/MemberAdd      MemberAddRequest MemberAddResponse
    cluster/member/promote /etcdserverpb.Cluster/MemberPromote  MemberIdRequest MemberListResponse
    cluster/member/update /etcdserverpb.Cluster/MemberUpdate   MemberUpdateRequest MemberListResponse
    cluster/member/remove /etcdserverpb.Cluster/MemberRemove   MemberIdRequest MemberListResponse
    cluster/member/list  /etcdserverpb.Cluster/MemberList     MemberListRequest MemberListResponse
    auth/authenticate    /etcdserverpb.Auth/Authenticate      AuthenticateRequest AuthenticateResponse
    auth/enable          /etcdserverpb.Auth/AuthEnable        Empty HeaderResponse
    auth/disable         /etcdserverpb.Auth/AuthDisable       Empty HeaderResponse
    auth/user/add        /etcdserverpb.Auth/UserAdd           UserAddRequest HeaderResponse
    auth/user/get        /etcdserverpb.Auth/UserGet           NameRequest RolesResponse
    auth/user/list       /etcdserverpb.Auth/UserList          Empty UserListResponse
    auth/user/delete     /etcdserverpb.Auth/UserDelete        NameRequest HeaderResponse
    auth/user/changepw   /etcdserverpb.Auth/UserChangePassword UserChangePasswordRequest HeaderResponse
    auth/user/grant      /etcdserverpb.Auth/UserGrantRole     UserGrantRoleRequest HeaderResponse
    auth/user/revoke     /etcdserverpb.Auth/UserRevokeRole    UserRevokeRoleRequest HeaderResponse
    auth/role/add        /etcdserverpb.Auth/RoleAdd           NameRequest HeaderResponse
    auth/role/get        /etcdserverpb.Auth/RoleGet           RoleRequest RoleGetResponse
    auth/role/list       /etcdserverpb.Auth/RoleList          Empty RolesResponse
    auth/role/delete     /etcdserverpb.Auth/RoleDelete        RoleRequest HeaderResponse
    auth/role/grant      /etcdserverpb.Auth/RoleGrantPermission RoleGrantPermissionRequest HeaderResponse
    auth/role/revoke     /etcdserverpb.Auth/RoleRevokePermission RoleRevokePermissionRequest HeaderResponse
    auth/status          /etcdserverpb.Auth/AuthStatus        Empty AuthStatusResponse
    /grpc.health.v1.Health/Check /grpc.health.v1.Health/Check         HealthCheckRequest HealthCheckResponse
    /grpc.health.v1.Health/Watch /grpc.health.v1.Health/Watch         HealthCheckRequest HealthCheckResponse
";

/// The methods that respond with a stream in JSON.
const STREAMING: [&str; 4] = ["watch", "lease/keepalive", "election/observe", "maintenance/snapshot"];

/// One message per line, with its fields as `name:type`. They are numbered from 1, unless they end with `=number`.
///
/// `*` marks a repeated field. `!` marks a member of a `oneof`, which is sent even if it has the default value.
/// An enum is the list of its names.
const SCHEMA: &str = "
    Header cluster_id:uint member_id:uint revision:int raft_term:uint
    Empty
    HeaderResponse header:Header
    KeyValue key:bytes create_revision:int mod_revision:int version:int value:bytes lease:int
    Event type:PUT|DELETE kv:KeyValue prev_kv:KeyValue
    RangeRequest key:bytes range_end:bytes limit:int revision:int sort_order:NONE|ASCEND|DESCEND \
        sort_target:KEY|VERSION|CREATE|MOD|VALUE serializable:bool keys_only:bool count_only:bool \
        min_mod_revision:int max_mod_revision:int min_create_revision:int max_create_revision:int
    RangeResponse header:Header kvs:*KeyValue more:bool count:int
    PutRequest key:bytes value:bytes lease:int prev_kv:bool ignore_value:bool ignore_lease:bool
    PutResponse header:Header prev_kv:KeyValue
    DeleteRangeRequest key:bytes range_end:bytes prev_kv:bool
    DeleteRangeResponse header:Header deleted:int prev_kvs:*KeyValue
    Compare result:EQUAL|GREATER|LESS|NOT_EQUAL target:VERSION|CREATE|MOD|VALUE|LEASE key:bytes version:!int \
        create_revision:!int mod_revision:!int value:!bytes lease:!int range_end:bytes=64
    RequestOp request_range:RangeRequest request_put:PutRequest request_delete_range:DeleteRangeRequest \
        request_txn:TxnRequest
    ResponseOp response_range:RangeResponse response_put:PutResponse response_delete_range:DeleteRangeResponse \
        response_txn:TxnResponse
    TxnRequest compare:*Compare success:*RequestOp failure:*RequestOp
    TxnResponse header:Header succeeded:bool responses:*ResponseOp
    CompactionRequest revision:int physical:bool
    WatchRequest create_request:WatchCreate cancel_request:WatchCancel progress_request:Empty
    WatchCreate key:bytes range_end:bytes start_revision:int progress_notify:bool filters:*NOPUT|NODELETE \
        prev_kv:bool watch_id:int fragment:bool
    WatchCancel watch_id:int
    WatchResponse header:Header watch_id:int created:bool canceled:bool compact_revision:int cancel_reason:string \
        fragment:bool events:*Event=11
    LeaseGrantRequest TTL:int ID:int
    LeaseGrantResponse header:Header ID:int TTL:int error:string
    LeaseKeepAliveResponse header:Header ID:int TTL:int
    LeaseTimeToLiveRequest ID:int keys:bool
    LeaseTimeToLiveResponse header:Header ID:int TTL:int grantedTTL:int keys:*bytes
    LeaseLeasesResponse header:Header leases:*LeaseId
    LeaseId ID:int
    LockRequest name:bytes lease:int
    LockResponse header:Header key:bytes
    UnlockRequest key:bytes
    LeaderKey name:bytes key:bytes rev:int lease:int
    CampaignRequest name:bytes lease:int value:bytes
    CampaignResponse header:Header leader:LeaderKey
    ProclaimRequest leader:LeaderKey value:bytes
    LeaderRequest name:bytes
    LeaderResponse header:Header kv:KeyValue
    ResignRequest leader:LeaderKey
    StatusResponse header:Header version:string dbSize:int leader:uint raftIndex:uint raftTerm:uint \
        raftAppliedIndex:uint errors:*string dbSizeInUse:int isLearner:bool storageVersion:string dbSizeQuota:int
    AlarmRequest action:GET|ACTIVATE|DEACTIVATE memberID:uint alarm:NONE|NOSPACE|CORRUPT
    AlarmMember memberID:uint alarm:NONE|NOSPACE|CORRUPT
    AlarmResponse header:Header alarms:*AlarmMember
    SnapshotResponse header:Header remaining_bytes:uint blob:bytes version:string
    HashResponse header:Header hash:uint32
    HashKvRequest revision:int
    HashKvResponse header:Header hash:uint32 compact_revision:int hash_revision:int
    MoveLeaderRequest targetID:uint
    Member ID:uint name:string peerURLs:*string clientURLs:*string isLearner:bool
    MemberAddRequest peerURLs:*string isLearner:bool
    MemberAddResponse header:Header member:Member members:*Member
    MemberIdRequest ID:uint
    MemberUpdateRequest ID:uint peerURLs:*string
    MemberListRequest linearizable:bool
    MemberListResponse header:Header members:*Member
    AuthenticateRequest name:string password:string
    AuthenticateResponse header:Header token:string
    AuthStatusResponse header:Header enabled:bool authRevision:uint
    NameRequest name:string
    RoleRequest role:string
    RolesResponse header:Header roles:*string
    UserAddOptions no_password:bool
    UserAddRequest name:string password:string options:UserAddOptions hashedPassword:string
    UserChangePasswordRequest name:string password:string hashedPassword:string
    UserGrantRoleRequest user:string role:string
    UserRevokeRoleRequest name:string role:string
    UserListResponse header:Header users:*string
    Permission permType:READ|WRITE|READWRITE key:bytes range_end:bytes
    RoleGetResponse header:Header perm:*Permission
    RoleGrantPermissionRequest name:string perm:Permission
    RoleRevokePermissionRequest role:string key:bytes range_end:bytes
    HealthCheckRequest service:string
    HealthCheckResponse status:UNKNOWN|SERVING|NOT_SERVING|SERVICE_UNKNOWN
";

/// Wire types.
const VARINT: u64 = 0;
const DELIMITED: u64 = 2;

/// A line of [`METHODS`].
pub(super) struct Method {
    pub(super) grpc_path: String,
    pub(super) request: &'static str,
    pub(super) response: &'static str,
    pub(super) is_streaming: bool,
}

impl Method {
    /// Returns the method at `/v3/{path}`. An unknown path stands for itself, and has empty messages.
    pub(super) fn at(path: &str) -> Self {
        static LINES: LazyLock<Vec<Vec<&str>>> =
            LazyLock::new(|| METHODS.trim().lines().map(|line| line.split_whitespace().collect()).collect());

        let (grpc_path, request, response) = match LINES.iter().find(|words| words[0] == path) {
            Some(words) => (words[1], words[2], words[3]),
            None => (path, "Empty", "Empty"),
        };
        Self { grpc_path: grpc_path.to_owned(), request, response, is_streaming: STREAMING.contains(&path) }
    }
}

struct Field {
    name: &'static str,
    number: u64,
    kind: &'static str,
    is_repeated: bool,
    is_always_sent: bool,
}

static MESSAGES: LazyLock<BTreeMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let message = |line: &'static str| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.zip(1..).map(Field::parse).collect()))
    };
    SCHEMA.lines().filter_map(message).collect()
});

impl Field {
    fn parse((word, position): (&'static str, u64)) -> Self {
        let (word, number) =
            word.split_once('=').map_or((word, position), |(word, n)| (word, n.parse().unwrap()));
        let (name, kind) = word.split_once(':').unwrap();
        let (is_repeated, is_always_sent) = (kind.starts_with('*'), kind.starts_with(['*', '!']));
        Self { name, number, kind: kind.trim_start_matches(['*', '!']), is_repeated, is_always_sent }
    }

    fn write(&self, value: &Value, output: &mut Vec<u8>) {
        let content = match self.kind {
            "int" | "uint" => return self.write_number(integer(value), output),
            "bool" => return self.write_number(value.as_bool().unwrap().into(), output),
            "bytes" => bytes(value),
            "string" => value.as_str().unwrap().into(),
            names if names.contains('|') => {
                let named = names.split('|').position(|name| value == name);
                return self
                    .write_number(named.map_or_else(|| integer(value), |number| number as u64), output);
            }
            message => encode(message, value),
        };
        if self.is_always_sent || !matches!(self.kind, "bytes" | "string") || !content.is_empty() {
            write_varint(self.number << 3 | DELIMITED, output);
            write_varint(content.len() as u64, output);
            output.extend(content);
        }
    }

    fn write_number(&self, number: u64, output: &mut Vec<u8>) {
        if self.is_always_sent || number != 0 {
            write_varint(self.number << 3 | VARINT, output);
            write_varint(number, output);
        }
    }

    fn read(&self, wire_type: u64, input: &mut &[u8]) -> Value {
        let number = read_varint(input);
        if wire_type == VARINT {
            return match self.kind {
                "int" => json!((number as i64).to_string()),
                "uint" => json!(number.to_string()),
                "uint32" => json!(number),
                "bool" => json!(number != 0),
                names => json!(names.split('|').nth(number as usize).unwrap()),
            };
        }
        assert_eq!(wire_type, DELIMITED, "{}", self.name);
        let content = input.split_off(..number as usize).unwrap();
        match self.kind {
            "bytes" => json!(b64(content)),
            "string" => json!(str::from_utf8(content).unwrap()),
            message => decode(message, content),
        }
    }
}

/// Encodes `value` as the message with the name `message`. This ignores the fields of other messages, so a
/// test can send one request to several methods.
pub(super) fn encode(message: &str, value: &Value) -> Vec<u8> {
    let mut output = Vec::new();
    for (name, value) in value.as_object().unwrap() {
        let Some(field) = MESSAGES[message].iter().find(|field| field.name == name) else {
            assert!(
                MESSAGES.values().flatten().any(|field| field.name == name),
                "no message has a field {name}"
            );
            continue;
        };
        let values = if field.is_repeated { items(value) } else { std::slice::from_ref(value) };
        values.iter().filter(|value| !value.is_null()).for_each(|value| field.write(value, &mut output));
    }
    output
}

/// Decodes the message with the name `message`. Panics at a field that [`SCHEMA`] lacks.
pub(super) fn decode(message: &str, mut input: &[u8]) -> Value {
    let mut object = Map::new();
    while !input.is_empty() {
        let tag = read_varint(&mut input);
        let field = MESSAGES[message].iter().find(|field| field.number == tag >> 3);
        let field = field.unwrap_or_else(|| panic!("{message} has no field {}", tag >> 3));
        let value = field.read(tag & 7, &mut input);
        if field.is_repeated {
            object.entry(field.name).or_insert(json!([])).as_array_mut().unwrap().push(value);
        } else {
            object.insert(field.name.to_owned(), value);
        }
    }
    Value::Object(object)
}

fn write_varint(mut number: u64, output: &mut Vec<u8>) {
    while number >= 0x80 {
        output.push(number as u8 | 0x80);
        number >>= 7;
    }
    output.push(number as u8);
}

fn read_varint(input: &mut &[u8]) -> u64 {
    let length = input.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1;
    input
        .split_off(..length)
        .unwrap()
        .iter()
        .rev()
        .fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
}

/// Returns the 64 bits of a signed or unsigned number, with or without quotes.
fn integer(value: &Value) -> u64 {
    value.to_string().trim_matches('"').parse::<i128>().unwrap() as u64
}
