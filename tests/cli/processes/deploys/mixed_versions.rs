//! Deploys in which some replicas or servers still run the previous release of Spinney.
//!
//! These tests need [that release](OldRelease), which `.ci/run upgrades` builds.

use super::deployment::{Deployment, REPLICAS, UNCACHED_MIRROR};
use super::replica::Release::{self, Current, Earlier};
use super::service::Schema::{DurationTimeout, OptionalRetries, OptionalTls, Original};
use super::{
    assert_deploy_stops, assert_failed, assert_started, assert_typo_is_reverted, deploy, make_typo,
    move_database,
};
use crate::processes::upgrades::OldRelease;

fn is_skipped() -> bool {
    OldRelease::from_env().is_none()
}

#[test]
#[ignore = "long"]
fn no_mirror_starts_with_the_retired_database() {
    if is_skipped() {
        return;
    }
    let mut deployment = Deployment::of_mirrors(Earlier, &[Current]);
    for number in 0..REPLICAS {
        deployment.stop(number);
    }
    // The server remembers how far the earlier mirrors have come, although they are gone.
    for release in [Current, Earlier] {
        assert_failed(deployment.start(UNCACHED_MIRROR, release, DurationTimeout), "/app/timeout");
    }
}

#[test]
#[ignore = "long"]
fn mirrors_are_upgraded_before_their_server() {
    if is_skipped() {
        return;
    }
    let deployment = &mut Deployment::of_mirrors(Earlier, &[Earlier]);
    assert_deploy_stops(deployment, UNCACHED_MIRROR, DurationTimeout, "/app/timeout", Original);
    deploy(deployment, OptionalRetries);
    assert_typo_is_reverted(deployment);
}

#[test]
#[ignore = "long"]
fn mirrors_are_upgraded_after_their_server() {
    if is_skipped() {
        return;
    }
    let deployment = &mut Deployment::of_mirrors(Earlier, &[Current]);
    assert_typo_is_reverted(deployment);
    assert_deploy_stops(deployment, UNCACHED_MIRROR, DurationTimeout, "/app/timeout", Original);
    deploy(deployment, OptionalRetries);
}

#[test]
#[ignore = "long"]
fn mirrors_are_upgraded_at_servers_of_both_versions() {
    if is_skipped() {
        return;
    }
    let deployment = &mut Deployment::of_mirrors(Earlier, &[Current, Earlier, Earlier]);
    assert_deploy_stops(deployment, 0, DurationTimeout, "/app/timeout", Original);
    deploy(deployment, OptionalRetries);
    assert_typo_is_reverted(deployment);
}

#[test]
#[ignore = "long"]
fn members_are_upgraded() {
    if is_skipped() {
        return;
    }
    let deployment = &mut Deployment::of_members(Earlier);
    assert_deploy_stops(deployment, 0, DurationTimeout, "/app/timeout", Original);
    // The writer's member is upgraded now, while the one with the guard still runs the earlier version.
    assert_typo_is_reverted(deployment);
    deploy(deployment, OptionalRetries);
}

#[test]
#[ignore = "long"]
fn a_replica_joins_earlier_ones_that_refuse_the_same_value() {
    if is_skipped() {
        return;
    }
    join_earlier_replica(Deployment::of_members(Earlier));
    join_earlier_replica(Deployment::of_mirrors(Earlier, &[Current]));
    join_earlier_replica(Deployment::of_mirrors(Earlier, &[Earlier]));
}

/// Restarts a replica with the old type after another one has moved on with the new type. This works only if it
/// recognises its own problem in the report of an earlier replica.
fn join_earlier_replica(mut deployment: Deployment) {
    let kept = move_database(&mut deployment);
    deployment.writer().edit(&["set", "/app/timeout", "45s"]);
    deployment.wait_for_all("the new form is refused", |state| state.refused_key.is_some());
    deployment.stop(0);
    assert_started(deployment.start(0, Current, DurationTimeout), &kept, None);

    let newest = deployment.new_database();
    let expected = ["not active on 2 of 3 replicas; applied by 1"];
    deployment.writer().edit_with_warning(&["set", "/app/database", &newest], &expected);
    deployment.stop(2);
    assert_started(deployment.start(2, Current, Original), &kept, Some("/app/timeout"));
}

#[test]
#[ignore = "long"]
fn this_version_starts_from_the_caches_of_both() {
    if is_skipped() {
        return;
    }
    start_from_caches(Earlier);
    start_from_caches(Current);
}

fn start_from_caches(written_by: Release) {
    // Replica 0 leaves a cache with good content, and replica 1 one from the time of a typo.
    let mut deployment = Deployment::of_mirrors(written_by, &[Current]);
    let database = move_database(&mut deployment);
    deployment.stop(0);
    make_typo(&deployment);
    deployment.stop(1);
    deployment.kill_servers();

    for number in [0, 1] {
        let state = deployment.run_once(number, Current, Original).unwrap();
        assert_eq!(state.values["database"], database, "cache {number} of {written_by:?}");

        // The cache contains the history, too, and with it the retired database.
        assert_failed(deployment.run_once(number, Current, DurationTimeout), "/app/timeout");
    }
}

#[test]
#[ignore = "long"]
fn the_first_values_of_earlier_replicas_apply_as_stored_keys() {
    if is_skipped() {
        return;
    }
    add_field_with_first_value(Deployment::of_members(Earlier));
    add_field_with_first_value(Deployment::of_mirrors(Earlier, &[Earlier]));
}

fn add_field_with_first_value(mut deployment: Deployment) {
    let first =
        serde_json::json!({"database": "localhost", "retries": 3, "timeout": 1, "tls": true, "workers": 1});
    deployment.first_values = Some(first);
    let restart = |deployment: &mut Deployment, number, release, schema| {
        deployment.stop(number);
        let values = deployment.start(number, release, schema).unwrap().values;
        assert!(values["database"] == "db-0" && values["retries"] == 0, "{values}");
        values
    };

    // The earlier version runs without `retries`, and the upgrade leaves it so.
    restart(&mut deployment, 1, Earlier, OptionalRetries);
    restart(&mut deployment, 2, Current, OptionalRetries);

    // The earlier version stores the first value of a new field, which this version reads, too.
    assert_eq!(restart(&mut deployment, 1, Earlier, OptionalTls)["tls"], true);
    assert_eq!(restart(&mut deployment, 2, Current, OptionalTls)["tls"], true);

    deployment.writer().edit(&["rm", "/app/tls"]);
    for release in [Earlier, Current] {
        assert_eq!(restart(&mut deployment, 1, release, OptionalTls)["tls"], false);
    }
    move_database(&mut deployment);
}
