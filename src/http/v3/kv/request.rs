//! Inspects a transaction before it runs: validates it, checks the client's permissions, and estimates its
//! cost.

use std::collections::BTreeSet;

use crate::http::auth::{Access, Denial, EffectivePermissions};
use crate::http::transport::limits::Limits;
use crate::http::v3::wire::messages::*;
use crate::http::v3::wire::{Status, estimated_bytes};
use crate::state::tree::Value;
use crate::state::tree::v3::{self, KeyRange, Op, Relation, Target, Txn, Write};
use crate::store::Store;

/// Validates `request`, checks that `permissions` allow it, and converts it into the tree's transaction type.
/// If several things are wrong, the checks generally report the same error as etcd would.
pub(super) fn admit(
    request: &TxnRequest,
    permissions: &EffectivePermissions,
    store: &Store,
    limits: &Limits,
) -> Result<Txn, Status> {
    let txn = parse_txn(request, limits.v3_txn_ops)?;
    if limits.v3_write_bytes.is_some_and(|limit| estimated_bytes(request) > limit)
        && txn.writes().next().is_some()
    {
        return Err(Status::REQUEST_TOO_LARGE);
    }

    // Each range can scan all keys. So nested transactions may together contain only as many ranges as a flat
    // transaction can hold in its comparisons and two branches.
    if count_ranges(request) > limits.v3_txn_ops.saturating_mul(3) {
        return Err(Status::TOO_MANY_OPS);
    }

    if !permissions.is_unchecked() {
        permissions.check_credentials()?;
        authorize(request, permissions)?;
        // Attaching a key to a lease requires write access to the lease's other keys. Otherwise a client
        // could attach a key that the lease's owner may not delete, and so keep the owner from revoking it.
        let leases =
            txn.writes().filter_map(|write| if let Write::Put(put) = write { put.lease } else { None });
        for lease in BTreeSet::from_iter(leases) {
            permissions.check_keys(Access::Write, || store.v3_lease_keys(lease))?;
        }
    }

    // Searching for duplicate keys is expensive, so unlike etcd, do it only after checking the permissions.
    txn.validate_with_limit(limits.v3_txn_ops)?;
    Ok(txn)
}

/// Converts a transaction whose three lists may each contain up to `ops_max` items. Nested transactions are
/// limited to what the longest list leaves of that budget.
fn parse_txn(request: &TxnRequest, ops_max: usize) -> Result<Txn, Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = ops_max.checked_sub(longest).ok_or(Status::TOO_MANY_OPS)?;
    let branch = |ops: &[RequestOp]| ops.iter().map(|op| parse_op(op, left)).collect::<Result<_, _>>();
    Ok(Txn {
        compares: request.compare.iter().map(parse_compare).collect::<Result<_, _>>()?,
        success: branch(&request.success)?,
        failure: branch(&request.failure)?,
    })
}

fn parse_compare(compare: &Compare) -> Result<v3::Compare, Status> {
    let range = KeyRange::new(required(&compare.key)?, &*compare.range_end);
    let (relation, target) = known_comparison(compare).unwrap_or_else(|| unknown_comparison(compare));
    Ok(v3::Compare { range, relation, target })
}

/// Converts the operator and the target of a comparison. Returns `None` if either is unknown.
fn known_comparison(compare: &Compare) -> Option<(Relation, Target)> {
    let relation = match compare.result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Unknown => return None,
    };
    let target = match compare.target {
        CompareTarget::Version => Target::Version(compare.version),
        CompareTarget::Create => Target::Create(compare.create_revision),
        CompareTarget::Mod => Target::Mod(compare.mod_revision),
        CompareTarget::Value => Target::Value(Value::new(&*compare.value)),
        CompareTarget::Lease => Target::Lease(compare.lease),
        CompareTarget::Unknown => return None,
    };
    Some((relation, target))
}

/// Replaces a comparison that has an unknown operator or target by an ordinary comparison with the same
/// outcome as in etcd. In etcd, an unknown target counts as equal, and an unknown operator holds unless it is
/// applied to the value of a missing key.
fn unknown_comparison(compare: &Compare) -> (Relation, Target) {
    let if_key_exists = (Relation::Greater, Target::Version(0));
    let always = (Relation::Greater, Target::Version(-1));
    let never = (Relation::Less, Target::Version(0));
    match (compare.result, compare.target) {
        (CompareResult::Unknown, CompareTarget::Value) => if_key_exists,
        (CompareResult::Unknown | CompareResult::Equal, _) => always,
        _ => never,
    }
}

fn parse_op(op: &RequestOp, ops_max: usize) -> Result<Op, Status> {
    match op {
        RequestOp::Empty => Err(Status::KEY_NOT_FOUND),
        RequestOp::Range(range) if range.sort_target == SortTarget::Unknown => {
            Err(Status::INVALID_SORT_OPTION)
        }
        RequestOp::Range(range) => required(&range.key).map(|_| Op::Read { revision: range.revision }),
        RequestOp::Put(put) => parse_put(put).map(Op::Put),
        RequestOp::DeleteRange(delete) => {
            Ok(Op::Delete(KeyRange::new(required(&delete.key)?, &*delete.range_end)))
        }
        RequestOp::Txn(nested) => parse_txn(nested, ops_max).map(Op::Txn),
    }
}

fn parse_put(put: &PutRequest) -> Result<v3::Put, Status> {
    let key = required(&put.key)?.to_vec();
    if put.ignore_value && !put.value.is_empty() {
        return Err(Status::VALUE_PROVIDED);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Status::LEASE_PROVIDED);
    }

    let value = if put.ignore_value { None } else { Some(Value::new(&*put.value)) };
    let lease = if put.ignore_lease { None } else { Some(put.lease) };
    Ok(v3::Put { key, value, lease })
}

fn required(key: &[u8]) -> Result<&[u8], Status> {
    if key.is_empty() { Err(Status::EMPTY_KEY) } else { Ok(key) }
}

fn count_ranges(request: &TxnRequest) -> usize {
    let in_op = |op: &RequestOp| match op {
        RequestOp::Range(RangeRequest { range_end, .. })
        | RequestOp::DeleteRange(DeleteRangeRequest { range_end, .. }) => usize::from(!range_end.is_empty()),
        RequestOp::Txn(nested) => count_ranges(nested),
        RequestOp::Empty | RequestOp::Put(_) => 0,
    };
    let in_compares = request.compare.iter().filter(|compare| !compare.range_end.is_empty()).count();
    in_compares + ops(request).map(in_op).sum::<usize>()
}

/// Checks that `permissions` allow every comparison, and every operation in the success and failure branches.
fn authorize(request: &TxnRequest, permissions: &EffectivePermissions) -> Result<(), Denial> {
    let read =
        |key: &[u8], range_end: &[u8]| permissions.check_range(Access::Read, &KeyRange::new(key, range_end));
    let write = |key: &[u8], range_end: &[u8], prev_kv| {
        permissions.check_range(Access::Write, &KeyRange::new(key, range_end))?;
        if prev_kv { read(key, range_end) } else { Ok(()) }
    };

    for compare in &request.compare {
        read(&compare.key, &compare.range_end)?;
    }
    for op in ops(request) {
        match op {
            RequestOp::Empty => {}
            RequestOp::Range(range) => read(&range.key, &range.range_end)?,
            RequestOp::Put(put) => write(&put.key, &[], put.prev_kv)?,
            RequestOp::DeleteRange(delete) => write(&delete.key, &delete.range_end, delete.prev_kv)?,
            RequestOp::Txn(nested) => authorize(nested, permissions)?,
        }
    }
    Ok(())
}

/// Whether any branch of the transaction contains a put or a deletion.
pub(super) fn may_write(request: &TxnRequest) -> bool {
    ops(request).any(|op| match op {
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => true,
        RequestOp::Txn(nested) => may_write(nested),
        RequestOp::Empty | RequestOp::Range(_) => false,
    })
}

/// Returns true if the transaction consists of one or more reads that are all marked `serializable`. It can
/// then be served from this member's possibly stale state, without contacting the leader.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let accepts = |op: &RequestOp| matches!(op, RequestOp::Range(range) if range.serializable);
    ops(request).next().is_some() && ops(request).all(accepts)
}

/// Returns true if the transaction may read keys at a revision before `current`.
pub(super) fn may_read_past(request: &TxnRequest, current: v3::Revision) -> bool {
    ops(request).any(|op| match op {
        RequestOp::Range(range) => (1..current).contains(&range.revision),
        RequestOp::Txn(nested) => may_read_past(nested, current),
        RequestOp::Empty | RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// Subtracts the number of keys that `request` may visit from the budget `left`, and returns the remainder.
/// Stops counting and returns `None` as soon as the budget is exceeded. A read at a past revision always
/// exceeds it, because such a read may first have to index the history.
pub(super) fn keys_left(request: &TxnRequest, store: &Store, mut left: usize) -> Option<usize> {
    let visit = |left: usize, key: &[u8], end: &[u8]| match end {
        [] => Some(1),
        _ => Some(v3::range(&store.v3_view()?.root, &KeyRange::new(key, end)).take(left + 1).count()),
    };

    for compare in &request.compare {
        left = left.checked_sub(visit(left, &compare.key, &compare.range_end)?)?;
    }
    for op in ops(request) {
        match op {
            RequestOp::Range(range) if range.revision > 0 => return None,
            RequestOp::Range(RangeRequest { key, range_end, .. })
            | RequestOp::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true }) => {
                left = left.checked_sub(visit(left, key, range_end)?)?;
            }
            RequestOp::Txn(nested) => left = keys_left(nested, store, left)?,
            RequestOp::Empty | RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    Some(left)
}

/// Iterates over the operations of both branches.
fn ops(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}
