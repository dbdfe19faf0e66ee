//! What a transaction asks for: whether it is valid, which rights it needs, and how much it reads.

use bytes::Bytes;

use crate::http::v3::auth::{Access, Rights};
use crate::http::v3::wire::Status;
use crate::http::v3::wire::messages::{
    Compare, CompareResult, CompareTarget, PutRequest, RequestOp, TxnRequest,
};
use crate::store::Store;
use crate::tree::Value;
use crate::tree::v3::{self, KeyRange, OPS_MAX, Op, Relation, Target, Txn};

/// Returns the tree's transaction for `request`. Of several errors, it reports the one that etcd reports.
pub(super) fn parse(request: &TxnRequest) -> Result<Txn, Status> {
    let txn = parse_txn(request, OPS_MAX)?;
    txn.validate()?;
    Ok(txn)
}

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
    let relation = match compare.result {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let target = match compare.target {
        CompareTarget::Version => Target::Version(compare.version),
        CompareTarget::Create => Target::Create(compare.create_revision),
        CompareTarget::Mod => Target::Mod(compare.mod_revision),
        CompareTarget::Value => Target::Value(Value::new(&*compare.value)),
        CompareTarget::Lease => Target::Lease(compare.lease),
    };
    Ok(v3::Compare { range: key_range(required(&compare.key)?, &compare.range_end), relation, target })
}

fn parse_op(op: &RequestOp, ops_max: usize) -> Result<Op, Status> {
    match op {
        RequestOp::Empty => Err(Status::KEY_NOT_FOUND),
        RequestOp::Range(range) => required(&range.key).map(|_| Op::Read { revision: range.revision }),
        RequestOp::Put(put) => parse_put(put).map(Op::Put),
        RequestOp::DeleteRange(delete) => {
            Ok(Op::Delete(key_range(required(&delete.key)?, &delete.range_end)))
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
    let value = (!put.ignore_value).then(|| Value::new(&*put.value));
    Ok(v3::Put { key, value, lease: (!put.ignore_lease).then_some(put.lease) })
}

fn required(key: &Bytes) -> Result<&Bytes, Status> {
    if key.is_empty() { Err(Status::EMPTY_KEY) } else { Ok(key) }
}

pub(super) fn key_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    KeyRange::new(key, range_end)
}

/// Checks the rights to all comparisons, and to the operations of both branches.
pub(super) fn authorize(request: &TxnRequest, rights: &Rights, store: &Store) -> Result<(), Status> {
    if rights.is_unlimited() {
        return Ok(());
    }
    let read = |key, range_end| rights.check(Access::Read, &key_range(key, range_end));
    let write = |key, range_end, prev_kv| {
        rights.check(Access::Write, &key_range(key, range_end))?;
        if prev_kv { read(key, range_end) } else { Ok(()) }
    };
    request.compare.iter().try_for_each(|compare| read(&compare.key, &compare.range_end))?;
    ops(request).try_for_each(|op| match op {
        RequestOp::Empty => Ok(()),
        RequestOp::Range(range) => read(&range.key, &range.range_end),
        RequestOp::Put(put) => {
            write(&put.key, &[], put.prev_kv)?;
            // A key on the lease of another user would keep that user from revoking it.
            rights.check_keys(Access::Write, || store.v3_lease_keys(put.lease))
        }
        RequestOp::DeleteRange(delete) => write(&delete.key, &delete.range_end, delete.prev_kv),
        RequestOp::Txn(nested) => authorize(nested, rights, store),
    })
}

/// Whether the transaction has reads, and each of them accepts the state of this member.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let accepts = |op: &RequestOp| matches!(op, RequestOp::Range(range) if range.serializable);
    ops(request).next().is_some() && ops(request).all(accepts)
}

/// Whether the reads and comparisons may visit more than `keys_max` keys. A read of the past can visit the whole history.
pub(super) fn reads_more_than(request: &TxnRequest, store: &Store, keys_max: usize) -> bool {
    keys_left(request, store, keys_max).is_none()
}

/// Subtracts the keys that `request` visits from `left`, and visits no more than that itself.
fn keys_left(request: &TxnRequest, store: &Store, left: usize) -> Option<usize> {
    let visit = |left: usize, key: &[u8], range_end: &[u8]| match range_end {
        [] => left.checked_sub(1),
        _ => left.checked_sub(
            v3::range(&store.v3_view()?.root, &key_range(key, range_end)).take(left + 1).count(),
        ),
    };
    let left = request
        .compare
        .iter()
        .try_fold(left, |left, compare| visit(left, &compare.key, &compare.range_end))?;
    ops(request).try_fold(left, |left, op| match op {
        RequestOp::Range(range) if range.revision > 0 => None,
        RequestOp::Range(range) => visit(left, &range.key, &range.range_end),
        // Its keys are gone by now, so they cannot be counted.
        RequestOp::DeleteRange(delete) if delete.prev_kv && !delete.range_end.is_empty() => None,
        RequestOp::Txn(nested) => keys_left(nested, store, left),
        RequestOp::Empty | RequestOp::Put(_) | RequestOp::DeleteRange(_) => Some(left),
    })
}

/// Iterates over the operations of both branches.
fn ops(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}
