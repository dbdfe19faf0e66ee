//! Rolling deploys of a service whose settings change their type, beside a writer that makes typos.
//!
//! Each replica is a process, either a member or a mirror. The tests check two promises: a replica never silently starts
//! behind the others, and the writer learns at once whether an edit has taken effect. To make a stale state visible, the
//! writer keeps giving `/app/database` new values.
//!
//! `changes` follows docs/guides/settings-changes.md, and `mixed_versions` adds replicas and servers of the previous release.
//! This file contains the steps that both use.

mod changes;
mod deployment;
mod mixed_versions;
mod replica;
mod service;
mod writer;

use deployment::{Deployment, REPLICAS};
use replica::Release::Current;
use service::{Response, Schema};
use writer::{TYPO_REASON, assert_contains};

/// Replaces all replicas with `schema`, one after the other.
fn deploy(deployment: &mut Deployment, schema: Schema) {
    for number in 0..REPLICAS {
        deployment.stop(number);
        start_during_a_typo(deployment, number, schema);
    }
}

/// Starts a stopped replica at the worst moment: it has missed a good edit, and a typo has followed that edit. So it can
/// use neither the current content nor the values that it remembers.
fn start_during_a_typo(deployment: &mut Deployment, number: usize, schema: Schema) {
    let missed = move_database(deployment);
    make_typo(deployment);
    assert_started(deployment.start(number, Current, schema), &missed, Some("/app/workers"));

    // A good edit has to wait for the correction, and the writer is told so.
    let waiting = deployment.new_database();
    let writer = deployment.writer();
    writer.edit_with_warning(&["set", "/app/database", &waiting], &["not active on 3 of 3", TYPO_REASON]);
    writer.edit_without_warning(&["set", "/app/workers", "20"]);
    deployment.wait_for_value("database", waiting);
}

/// Tries to replace a replica with `schema`, which cannot read `bad_key`. Then brings the version `previous` back.
fn assert_deploy_stops(
    deployment: &mut Deployment,
    number: usize,
    schema: Schema,
    bad_key: &str,
    previous: Schema,
) {
    deployment.stop(number);
    let database = move_database(deployment);
    assert_failed(deployment.start(number, Current, schema), bad_key);

    // A typo allows a start to go back, but only as far as the values that the others keep. The error can name
    // either key.
    make_typo(deployment);
    let error = deployment.start(number, Current, schema).unwrap_err();
    assert_contains(&error, &["must not start with older values"]);

    assert_started(deployment.start(number, Current, previous), &database, Some("/app/workers"));
    correct_typo(deployment);
}

/// Makes a good edit, waits until the running replicas have applied it, and returns the new database.
fn move_database(deployment: &mut Deployment) -> String {
    let database = deployment.new_database();
    let warnings = deployment.writer().edit(&["set", "/app/database", &database]);
    // A member that is down may still count as a replica.
    if !warnings.is_empty() {
        assert_eq!(deployment.running_replicas(), 2, "{warnings}");
        assert_contains(&warnings, &["no answer from 1 of 3 replicas; applied by 2"]);
    }
    deployment.wait_for_value("database", database.as_str());
    deployment.wait_for_reports();
    database
}

/// Stores a typo in `/app/workers`, and checks that all running replicas refuse it.
fn make_typo(deployment: &Deployment) {
    let refused = format!("refused by {} of", deployment.running_replicas());
    let expected = [&refused, TYPO_REASON, "to undo the edit: spinney"];
    deployment.writer().edit_with_warning(&["set", "/app/workers", "2O"], &expected);
    deployment
        .wait_for_all("the typo is refused", |state| state.refused_key.as_deref() == Some("/app/workers"));
    deployment.wait_for_reports();
}

fn correct_typo(deployment: &Deployment) {
    deployment.writer().edit_without_warning(&["set", "/app/workers", "20"]);
    deployment.wait_for_value("workers", 20);
}

/// Checks that `--verify` reverts a typo. All replicas must be running.
fn assert_typo_is_reverted(deployment: &Deployment) {
    let writer = deployment.writer();
    let expected = [TYPO_REASON, "taken back, because 3 of 3 replicas refused it"];
    writer.edit_with_error(&["set", "--verify", "/app/workers", "2O"], &expected);
    assert_eq!(writer.get("/app/workers"), "20");
    deployment.wait_for_value("workers", 20);
}

#[track_caller]
fn assert_started(response: Response, database: &str, refused_key: Option<&str>) {
    let state = response.unwrap();
    assert_eq!(state.values["database"], database);
    assert_eq!(state.refused_key.as_deref(), refused_key);
}

/// Checks that a start has failed with an error that names the key and the remedy.
#[track_caller]
fn assert_failed(response: Response, bad_key: &str) {
    assert_contains(
        &response.unwrap_err(),
        &[&format!("cannot read {bad_key}: "), &format!("correct {bad_key}")],
    );
}
