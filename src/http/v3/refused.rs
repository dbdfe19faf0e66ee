//! The methods of etcd that are not served, and what to use instead.

use super::wire::{Code, Status};

/// For each unsupported method: its gRPC name, its JSON path below `/v3/`, and advice on what to do instead.
#[rustfmt::skip]
const REFUSED: &[(&str, &str, &str)] = &[
    ("Cluster/MemberAdd", "cluster/member/add", "use `spinney member add`"),
    ("Cluster/MemberRemove", "cluster/member/remove", "use `spinney member remove`"),
    ("Cluster/MemberUpdate", "cluster/member/update", "use `spinney member update`"),
    ("Cluster/MemberPromote", "cluster/member/promote", "the leader gives out the votes; see `spinney member list`"),
    ("Maintenance/Snapshot", "maintenance/snapshot", "use `spinney snapshot save`"),
    ("Maintenance/Hash", "maintenance/hash", "to compare members, read the same range and revision from each"),
    ("Maintenance/HashKV", "maintenance/hashkv", "to compare members, read the same range and revision from each"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership", "use `spinney move-leader`"),
    ("Maintenance/Downgrade", "maintenance/downgrade", "`spinney export` writes the keys for another version"),
    ("KV/RangeStream", "kv/rangestream", "use Range with a limit"),
];

/// If `path` (gRPC or JSON) names an etcd method that Spinney does not support, returns an error that
/// suggests an alternative.
pub(super) fn refusal(path: &str) -> Option<Status> {
    let path =
        ["/etcdserverpb.", "/v3/", "/v3beta/"].into_iter().find_map(|prefix| path.strip_prefix(prefix))?;
    let (method, _, instead) = REFUSED.iter().find(|(grpc, json, _)| path == *grpc || path == *json)?;
    Some(Status::new(Code::Unimplemented, format_args!("Spinney does not serve {method}: {instead}")))
}
