//! Guarded transactions of etcd's v3 API.
//!
//! A v3 transaction chooses its branch by comparisons, which may read keys outside the guarded directories.
//! It is therefore not enough to require that those directories are unchanged. The command also requires that
//! the transaction takes the same branches as it did during the check.

use std::sync::Arc;

use super::{GuardedDirectory, TRIES_MAX, is_within, run_checks};
use crate::engine::Engine;
use crate::engine::result::pending::WriteAnswer;
use crate::engine::shared::Deadline;
use crate::error::Error;
use crate::state::replica::WriteResult;
use crate::state::tree::v3::{self, Action, Txn};
use crate::state::tree::{Command, Effect};

/// Writes `command`, whose action is `txn`, if the validation functions of `directories` approve it.
pub(super) fn write(
    engine: &Engine,
    command: &v3::Command,
    txn: &Txn,
    directories: &[Arc<GuardedDirectory>],
    deadline: Deadline,
) -> WriteAnswer {
    let mut is_latest = false;
    for _ in 0..TRIES_MAX {
        let verdict = check(engine, txn, directories);

        // `command.checks` contains conditions that the client's permissions are unchanged. If one fails, the
        // client may have lost its access. A retry cannot help then, and the client must not see the result
        // of the validation.
        if command.checks.iter().any(|condition| engine.tree().check(condition).is_err()) {
            return Ok(WriteResult::V3(Box::new(Err(v3::Error::Stale))));
        }

        let checked = match verdict {
            Ok(Ok(mut checked)) => {
                checked.checks.extend_from_slice(&command.checks);
                v3::Command { author: command.author.clone(), ..checked }
            }
            // Validation may have failed because this member lags behind writes that the caller has seen.
            // Catch up once, and check again.
            _ if !is_latest => {
                engine.wait_for_linearizable_read_until(deadline)?;
                is_latest = true;
                continue;
            }
            Ok(Err(refused)) => return Ok(WriteResult::V3(Box::new(Err(refused)))),
            Err(error) => return Err(error),
        };

        // `Stale` means that the tree has changed since the write was validated, so try again.
        match engine.write_until(Command::V3(Box::new(checked)), deadline)? {
            WriteResult::V3(result) if matches!(*result, Err(v3::Error::Stale)) => {}
            result => return Ok(result),
        }
    }
    Err(Error::Busy)
}

/// Makes a dry run of `txn` on the current tree, and lets the validation functions (guards) of `directories`
/// check the result.
///
/// Returns a conditional command, which either changes the directories exactly as in the dry run or fails.
/// The inner error means that the tree has rejected the transaction. The outer error means that a guard has
/// refused it, or that there is no memory for the dry run.
fn check(
    engine: &Engine,
    txn: &Txn,
    directories: &[Arc<GuardedDirectory>],
) -> Result<Result<v3::Command, v3::Error>, Error> {
    let tree = engine.tree();
    let before = tree.root().clone();
    let index = tree.index();
    let time = tree.time();
    drop(tree);

    let action = Action::Txn(txn.clone());
    let _memory = engine.admission().reserve_v3_preview(&before, &action)?;

    // During the dry run, look for keys in the validated directories that the transaction attaches to a
    // lease. They are refused, because their deletion at the end of the lease could not be validated.
    let mut leased = None;
    let note_lease = |Effect { change, revision, .. }| {
        let is_put = revision != 0 && !change.action.is_removal();
        let is_guarded = || directories.iter().any(|guarded| is_within(change.key(), &guarded.dir));
        if is_put && change.node.lease().is_some() && is_guarded() {
            leased = Some(change.key().clone());
        }
    };
    let after = match v3::preview(before.clone(), index, time, txn.clone(), note_lease) {
        Ok((after, _)) => after,
        Err(refused) => return Ok(Err(refused)),
    };
    if let Some(key) = leased {
        let reason = "a key in a guarded directory cannot have a lease, because no guard can refuse its end";
        return Err(Error::Refused { key, reason: reason.to_owned() });
    }

    let checks = run_checks(&before, &after, index, directories)?.conditions(directories).collect();
    Ok(Ok(v3::Command { action, author: None, checks, branches: Some(v3::branches(&before, txn)) }))
}
