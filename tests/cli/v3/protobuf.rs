//! Protocol Buffers of etcd's v3 API, from and to the JSON that etcd's gateway has for the same message.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};

/// One message per line, with its fields as `name:type`. They are numbered from 1, unless they end with `=number`.
///
/// `*` marks a repeated field. `!` marks a member of a `oneof`, which is sent even if it has the default value.
/// An enum is the list of its names.
const SCHEMA: &str = "
    Header cluster_id:uint member_id:uint revision:int raft_term:uint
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
    CompactionResponse header:Header
    WatchRequest create_request:WatchCreate cancel_request:WatchCancel
    WatchCreate key:bytes range_end:bytes start_revision:int progress_notify:bool filters:*NOPUT|NODELETE \
        prev_kv:bool watch_id:int fragment:bool
    WatchCancel watch_id:int
    WatchResponse header:Header watch_id:int created:bool canceled:bool compact_revision:int cancel_reason:string \
        fragment:bool events:*Event=11
    LeaseGrantRequest TTL:int ID:int
    LeaseGrantResponse header:Header ID:int TTL:int error:string
    LeaseRevokeRequest ID:int
    LeaseRevokeResponse header:Header
    LeaseKeepAliveRequest ID:int
    LeaseKeepAliveResponse header:Header ID:int TTL:int
    LeaseTimeToLiveRequest ID:int keys:bool
    LeaseTimeToLiveResponse header:Header ID:int TTL:int grantedTTL:int keys:*bytes
    LeaseLeasesRequest
    LeaseLeasesResponse header:Header leases:*LeaseStatus
    LeaseStatus ID:int
    LockRequest name:bytes lease:int
    LockResponse header:Header key:bytes
    UnlockRequest key:bytes
    UnlockResponse header:Header
    LeaderKey name:bytes key:bytes rev:int lease:int
    CampaignRequest name:bytes lease:int value:bytes
    CampaignResponse header:Header leader:LeaderKey
    ProclaimRequest leader:LeaderKey value:bytes
    ProclaimResponse header:Header
    LeaderRequest name:bytes
    LeaderResponse header:Header kv:KeyValue
    ResignRequest leader:LeaderKey
    ResignResponse header:Header
";

/// Wire types.
const VARINT: u64 = 0;
const DELIMITED: u64 = 2;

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
            "int" => return self.write_number(number(value) as u64, output),
            "bool" => return self.write_number(value.as_bool().unwrap().into(), output),
            "bytes" => bytes(value),
            names if names.contains('|') => {
                return self
                    .write_number(names.split('|').position(|name| value == name).unwrap() as u64, output);
            }
            message => encode(message, value),
        };
        if self.is_always_sent || self.kind != "bytes" || !content.is_empty() {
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
                "bool" => json!(number != 0),
                names => json!(names.split('|').nth(number as usize).unwrap()),
            };
        }
        assert_eq!(wire_type, DELIMITED, "{}", self.name);
        let content = input.split_off(..number as usize).unwrap();
        match self.kind {
            "bytes" => base64(content),
            "string" => json!(str::from_utf8(content).unwrap()),
            message => decode(message, content),
        }
    }
}

/// Encodes `value` as the message with the name `message`.
pub(super) fn encode(message: &str, value: &Value) -> Vec<u8> {
    let mut output = Vec::new();
    for (name, value) in value.as_object().unwrap() {
        let field = MESSAGES[message].iter().find(|field| field.name == name);
        let field = field.unwrap_or_else(|| panic!("{message} has no field {name}"));
        let values = if field.is_repeated { list(value) } else { std::slice::from_ref(value) };
        values.iter().for_each(|value| field.write(value, &mut output));
    }
    output
}

/// Decodes the message with the name `message`. Panics at a field that etcd 3.4 does not have.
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

/// Returns a number with or without quotes; 0 for an absent field.
pub(super) fn number(value: &Value) -> i64 {
    value.as_str().map(|text| text.parse().unwrap()).or(value.as_i64()).unwrap_or(0)
}

/// Returns the elements of a repeated field; none for an absent field.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the content of a field with bytes; none for an absent field.
pub(super) fn bytes(value: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(value.as_str().unwrap_or("")).unwrap()
}

pub(super) fn base64(bytes: impl AsRef<[u8]>) -> Value {
    json!(BASE64_STANDARD.encode(bytes))
}

/// Returns `value` with escaped text in place of base64, for the message of a failed test.
pub(super) fn readable(value: &Value) -> Value {
    let field = |(name, value): (&String, &Value)| match name.as_str() {
        "key" | "range_end" | "value" | "name" if value.is_string() => {
            (name.clone(), json!(bytes(value).escape_ascii().to_string()))
        }
        _ => (name.clone(), readable(value)),
    };
    match value {
        Value::Object(fields) => Value::Object(fields.iter().map(field).collect()),
        Value::Array(elements) => elements.iter().map(readable).collect(),
        other => other.clone(),
    }
}
