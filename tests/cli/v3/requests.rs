//! Random requests of etcd's v3 API, with odd keys of every kind.
//!
//! A comment marks each request that is left out because `docs/reference/etcd-differences.md` lists it as a difference,
//! or because etcd's own response is not determined.

use serde_json::{Value, json};

use crate::support::Random;
use crate::support::v3_client::{b64, bytes, items, number};

/// Parts of keys: names that sort around the slash, and each kind that the tree has to escape or might confuse.
const PARTS: [&[u8]; 28] = [
    b"a",
    b"a",
    b"b",
    b"a-b",
    b"a.b",
    b"a0",
    b"ab",
    b"",
    b"",
    b".",
    b"..",
    b"~",
    b"_spinney",
    b"leases",
    b"_hidden",
    b"_%",
    b"_%value",
    b"_%ff",
    b"_",
    b"_&",
    b"\0",
    b"a\0",
    b"\xff",
    b"a\xff",
    b"\xc3",
    b"\xc3\xa9",
    b" ",
    b"%2F",
];

const VALUES: [&[u8]; 7] = [b"", b"0", b"1", b"10", b"text", b"\0", b"\xff\xfe"];

/// Ids of leases. They are chosen here, so that both servers have the same.
const LEASES: [i64; 6] = [1, 2, 255, 0x694d_7a3b_1c2e_0f05, i64::MAX, -7];

/// Number of keys that requests choose from at one time. Few enough that requests meet.
const KEYS: usize = 32;

/// A method's name, and its request.
pub(super) type Call = (&'static str, Value);

/// The generator. It follows etcd's responses, so that most requests name revisions and leases that exist.
pub(super) struct Requests {
    pub(super) random: Random,
    keys: Vec<Vec<u8>>,
    pub(super) revision: i64,
    compacted: i64,
    leases: Vec<i64>,
    /// Result of the last campaign.
    leader: Option<Value>,
}

/// Position of an operation, which limits its fields.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Alone,
    ReadingTransaction,
    WritingTransaction,
}

impl Requests {
    pub(super) fn new(seed: u64) -> Self {
        let (random, keys) = (Random::new(seed), vec![b"/a".to_vec(); KEYS]);
        let mut requests = Self { random, keys, revision: 1, compacted: 0, leases: Vec::new(), leader: None };
        (0..2 * KEYS).for_each(|_| requests.replace_key());
        requests
    }

    /// Takes note of etcd's `response` to `call`.
    pub(super) fn follow(&mut self, (method, request): &Call, response: &Value) {
        if response.get("code").is_some() {
            return;
        }
        self.revision = self.revision.max(number(&response["header"]["revision"]));
        match *method {
            "kv/compaction" => self.compacted = number(&request["revision"]),
            "lease/grant" => self.leases.push(number(&request["ID"])),
            "kv/lease/revoke" => self.leases.retain(|&lease| lease != number(&request["ID"])),
            "election/campaign" => self.leader = Some(response["leader"].clone()),
            _ => {}
        }
    }

    pub(super) fn next(&mut self) -> Call {
        if self.random.one_in(20) {
            self.replace_key();
        }
        match self.random.below(100) {
            0..30 => ("kv/put", self.put()),
            30..55 => ("kv/range", self.range(Place::Alone)),
            55..63 => ("kv/deleterange", self.delete(Place::Alone)),
            63..83 => ("kv/txn", self.transaction(Place::WritingTransaction, 2)),
            83..88 => ("kv/txn", self.transaction(Place::ReadingTransaction, 2)),
            88..97 => self.lease_call(),
            _ => self.lock_call(),
        }
    }

    pub(super) fn compaction(&mut self) -> Call {
        ("kv/compaction", json!({"revision": self.some_revision().max(1), "physical": self.random.one_in(2)}))
    }

    /// Returns the request that creates a watch.
    pub(super) fn watch(&mut self) -> Value {
        let mut watch = self.interval(2);
        self.maybe(&mut watch, 2, "prev_kv", |_| json!(true));
        self.maybe(&mut watch, 4, "filters", |this| json!([this.pick(&["NOPUT", "NODELETE"])]));
        self.maybe(&mut watch, 8, "fragment", |_| json!(true));
        // At the revision of the compaction itself, etcd 3.4 loses deletions and previous values.
        let start = self.some_revision().max(0);
        if start != self.compacted {
            self.maybe(&mut watch, 2, "start_revision", |_| json!(start));
        }
        // etcd keeps the id of a compacted watch in use.
        if !self.is_compacted(&watch) {
            self.maybe(&mut watch, 3, "watch_id", |this| json!(this.pick(&[77, 78])));
        }
        watch
    }

    /// Whether `watch` starts below the last compaction.
    pub(super) fn is_compacted(&self, watch: &Value) -> bool {
        (1..self.compacted).contains(&number(&watch["start_revision"]))
    }

    fn put(&mut self) -> Value {
        let mut put = json!({"key": b64(self.key())});
        let (keeps_value, keeps_lease) = (self.random.one_in(16), self.random.one_in(16));
        if !keeps_value || self.random.one_in(8) {
            put["value"] = self.value();
        }
        self.maybe(&mut put, if keeps_lease { 8 } else { 4 }, "lease", Self::lease);
        self.maybe(&mut put, 3, "prev_kv", |_| json!(true));
        put["ignore_value"] = json!(keeps_value);
        put["ignore_lease"] = json!(keeps_lease);
        put
    }

    fn range(&mut self, place: Place) -> Value {
        let mut range = self.interval(4);
        self.maybe(&mut range, 3, "limit", |this| json!(this.pick(&[1, 1, 2, 3, 10, -1])));
        if place != Place::WritingTransaction {
            self.maybe(&mut range, 3, "revision", |this| json!(this.some_revision()));
        }
        for flag in ["serializable", "keys_only", "count_only"] {
            self.maybe(&mut range, 8, flag, |_| json!(true));
        }
        for filter in ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"] {
            self.maybe(&mut range, 12, filter, |this| json!(this.some_revision()));
        }
        if self.random.one_in(3) {
            // The comparison needs the values to tell which keys are equal in the order.
            let targets = ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
            range["sort_target"] =
                json!(self.pick(&targets[..if range["keys_only"] == true { 4 } else { 5 }]));
            // With a target but no order, etcd applies the limit before it sorts.
            let orders = ["ASCEND", "DESCEND", "NONE"];
            range["sort_order"] =
                json!(self.pick(&orders[..if number(&range["limit"]) > 0 { 2 } else { 3 }]));
        }
        range
    }

    fn delete(&mut self, place: Place) -> Value {
        let mut delete =
            if self.random.one_in(4) { self.interval(8) } else { json!({"key": b64(self.key())}) };
        // etcd overlooks that such a range has a key of a put, and then writes the key twice.
        if place != Place::Alone && !is_bounded(&delete) {
            delete["range_end"] = json!("");
        }
        self.maybe(&mut delete, 2, "prev_kv", |_| json!(true));
        delete
    }

    fn transaction(&mut self, place: Place, depth: u32) -> Value {
        let compare: Vec<Value> = (0..self.pick(&[0, 1, 1, 1, 2, 3])).map(|_| self.comparison()).collect();
        json!({"compare": compare, "success": self.branch(place, depth), "failure": self.branch(place, depth)})
    }

    fn branch(&mut self, place: Place, depth: u32) -> Vec<Value> {
        if self.random.one_in(500) {
            let read = json!({"request_range": {"key": b64(self.key())}});
            return vec![read; self.pick(&[127, 128, 129])];
        }
        let mut operations: Vec<Value> = (0..self.random.below(4)).map(|_| self.operation(place)).collect();
        // One at most: etcd overlooks that the second deletes a key which the first has put.
        if depth > 0 && self.random.one_in(6) {
            let nested = json!({"request_txn": self.transaction(place, depth - 1)});
            operations.insert(self.random.below(operations.len() as u64 + 1) as usize, nested);
        }
        operations
    }

    fn operation(&mut self, place: Place) -> Value {
        match self.random.below(5) {
            0 | 1 if place == Place::WritingTransaction => json!({"request_put": self.put()}),
            2 if place == Place::WritingTransaction => json!({"request_delete_range": self.delete(place)}),
            _ => json!({"request_range": self.range(place)}),
        }
    }

    fn comparison(&mut self) -> Value {
        let mut compare =
            if self.random.one_in(5) { self.interval(8) } else { json!({"key": b64(self.key())}) };
        let revision = if self.random.one_in(2) { 0 } else { self.some_revision() };
        let (target, field, operand) = match self.random.below(5) {
            0 => ("VERSION", "version", json!(self.random.below(4))),
            1 => ("CREATE", "create_revision", json!(revision)),
            2 => ("MOD", "mod_revision", json!(revision)),
            3 => ("VALUE", "value", self.value()),
            _ => ("LEASE", "lease", if self.random.one_in(2) { json!(0) } else { self.lease() }),
        };
        compare["result"] = json!(self.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]));
        compare["target"] = json!(target);
        if !self.random.one_in(30) {
            compare[field] = operand;
        }
        compare
    }

    fn lease_call(&mut self) -> Call {
        let id = json!(self.pick(&LEASES).to_string());
        match self.random.below(9) {
            // No lease ends by itself during the test.
            0..3 => ("lease/grant", json!({"ID": id, "TTL": self.pick(&[7_200_i64, 86_400, 9_000_000_001])})),
            3 => ("kv/lease/revoke", json!({"ID": id})),
            4 | 5 => ("lease/keepalive", json!({"ID": id})),
            6 | 7 => ("lease/timetolive", json!({"ID": id, "keys": self.random.one_in(2)})),
            _ => ("lease/leases", json!({})),
        }
    }

    /// Each lease has a lock and an election of its own, so that no call waits.
    fn lock_call(&mut self) -> Call {
        if self.leases.is_empty() {
            return self.lease_call();
        }
        let lease = self.pick(&self.leases.clone());
        let (lock, election) = (format!("/lock{lease}"), b64(format!("election{lease}")));
        let sign = if lease < 0 { "-" } else { "" };
        match (self.random.below(6), self.leader.clone()) {
            (0, _) => ("lock/lock", json!({"name": b64(lock), "lease": lease.to_string()})),
            (1, _) => ("lock/unlock", json!({"key": b64(format!("{lock}/{sign}{:x}", lease.abs()))})),
            (2, _) => ("election/leader", json!({"name": election})),
            (3, Some(leader)) if self.leases.contains(&number(&leader["lease"])) => {
                ("election/proclaim", json!({"leader": leader, "value": self.value()}))
            }
            (4, Some(leader)) => ("election/resign", json!({"leader": leader})),
            _ => (
                "election/campaign",
                json!({"name": election, "lease": lease.to_string(), "value": self.value()}),
            ),
        }
    }

    /// Returns `key` and `range_end`. One in `single` is a single key.
    fn interval(&mut self, single: u64) -> Value {
        let (mut key, mut other) = (self.key(), self.key());
        if self.random.one_in(single) {
            return json!({"key": b64(key)});
        }
        // A bound need not be a key, nor end where a part ends.
        for bound in [&mut key, &mut other] {
            match self.random.below(6) {
                0 => bound.truncate(1 + self.random.below(bound.len() as u64 + 1) as usize),
                1 => bound.push(self.pick(b"/\0\xff.0")),
                _ => {}
            }
        }
        let (key, end) = match self.random.below(12) {
            0 => (vec![0], vec![0]),
            1 => (key, vec![0]),
            2 => (key, other),
            3..7 => (key.clone().min(other.clone()), key.max(other)),
            _ => (key.clone(), end_of_prefix(key)),
        };
        json!({"key": b64(key), "range_end": b64(end)})
    }

    fn key(&mut self) -> Vec<u8> {
        if self.random.one_in(300) {
            return Vec::new();
        }
        self.keys[self.random.below(KEYS as u64) as usize].clone()
    }

    /// Replaces one of the keys, mostly by the child, parent or sibling of another.
    fn replace_key(&mut self) {
        let mut key = self.key();
        let parent = key.iter().rposition(|&byte| byte == b'/').unwrap_or(0);
        let part = self.pick(&PARTS);
        match self.random.below(8) {
            0 => key = part.to_vec(),
            1 => key = [b"/", part].concat(),
            2 | 3 => key.truncate(parent),
            4 => key = [&key[..parent], b"/", part].concat(),
            _ => key = [&key[..], b"/", part].concat(),
        }
        if !key.is_empty() {
            self.keys[self.random.below(KEYS as u64) as usize] = key;
        }
    }

    fn value(&mut self) -> Value {
        if self.random.one_in(100) {
            return b64(vec![b'v'; self.random.below(2_000) as usize]).into();
        }
        b64(self.pick(&VALUES)).into()
    }

    fn lease(&mut self) -> Value {
        let is_any = self.leases.is_empty() || self.random.one_in(10);
        let leases = if is_any { LEASES.to_vec() } else { self.leases.clone() };
        json!(self.pick(&leases).to_string())
    }

    /// Returns a revision: mostly a recent one, sometimes one at the edge of the history or beyond it.
    fn some_revision(&mut self) -> i64 {
        let near = self.random.below(3) as i64 - 1;
        match self.random.below(10) {
            0 => self.compacted + near,
            1 => self.revision + near,
            2 | 3 => self.compacted + self.random.below((self.revision - self.compacted) as u64 + 1) as i64,
            _ => (self.revision - self.random.below(40) as i64).max(1),
        }
    }

    /// Sets the field `name` in one of `chances` cases.
    fn maybe(&mut self, message: &mut Value, chances: u64, name: &str, value: impl Fn(&mut Self) -> Value) {
        if self.random.one_in(chances) {
            message[name] = value(self);
        }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.below(all.len() as u64) as usize]
    }
}

/// Returns the range end that selects all keys with `prefix`, as etcd's client computes it.
fn end_of_prefix(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if last < 0xff {
            prefix.push(last + 1);
            return prefix;
        }
    }
    vec![0]
}

/// Whether `range_end` is above `key`.
fn is_bounded(interval: &Value) -> bool {
    bytes(&interval["range_end"]) > bytes(&interval["key"])
}

/// Whether a watch gets events of the type `kind`: `PUT` or `DELETE`.
pub(super) fn passes(watch: &Value, kind: &str) -> bool {
    !items(&watch["filters"]).contains(&json!(format!("NO{kind}")))
}
