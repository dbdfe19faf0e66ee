//! The methods of etcd that are not served, and what to use instead.

use super::wire::{Code, Status};

/// For each unsupported method: its gRPC name, its JSON path below `/v3/`, and advice on what to do instead.
#[rustfmt::skip]
const REFUSED: &[(&str, &str, &str)] = &[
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
