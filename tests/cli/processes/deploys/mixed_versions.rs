//! Deploys in which some replicas or servers still run an earlier version of Spinney, from 0.3 on.
//!
//! These tests need two programs of that version: `spinney` in `SPINNEY_OLD_PROGRAM`, and the service in
//! `SPINNEY_OLD_SERVICE`. `.ci/run upgrades` builds both.

use super::deployment::{Deployment, REPLICAS, UNCACHED_MIRROR};
use super::replica::Release::{self, Current, Earlier};
use super::replica::earlier_service;
use super::service::Schema::{DurationTimeout, OptionalRetries, OptionalTls, Original};
use super::writer::{TYPO_REASON, assert_contains};
use super::{
    assert_deploy_stops, assert_failed, assert_started, assert_typo_is_reverted, correct_typo, deploy,
    make_typo, move_database,
};

fn is_skipped() -> bool {
    let is_missing = earlier_service().is_none();
    if is_missing {
        eprintln!("skipped: SPINNEY_OLD_SERVICE names no service of an earlier version");
    }
    is_missing
}

/// Replaces all replicas with earlier ones. Those of 0.3 start by their own rules, so the typos come between their starts.
fn roll_back_to_earlier_release(deployment: &mut Deployment) {
    for number in (0..REPLICAS).rev() {
        deployment.stop(number);
        let database = move_database(deployment);
        assert_started(deployment.start(number, Earlier, Original), &database, None);
        make_typo(deployment);
        correct_typo(deployment);
    }
}

/// Shows that the trap in the history works. Otherwise the other tests could pass for lack of a readable state.
#[test]
#[ignore = "long"]
fn only_a_mirror_of_0_3_starts_with_the_retired_database() {
    if is_skipped() {
        return;
    }
    let mut deployment = Deployment::of_mirrors(Earlier, &[Current]);
    for number in 0..REPLICAS {
        deployment.stop(number);
    }
    // The server remembers how far the earlier mirrors have come, although they are gone.
    assert_failed(deployment.start(UNCACHED_MIRROR, Current, DurationTimeout), "/app/timeout");
    let earlier = deployment.start(UNCACHED_MIRROR, Earlier, DurationTimeout);
    if Earlier.is_0_3() {
        assert_started(earlier, "retired", Some("/app/timeout"));
    } else {
        assert_failed(earlier, "/app/timeout");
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

    if Earlier.is_0_3() {
        // The server gives no verdict, so `--verify` has to say that the typo stays unchecked.
        let writer = deployment.writer();
        let warning = writer.edit(&["set", "--verify", "/app/workers", "2O"]);
        assert_contains(&warning, &["stored, but could not be verified", "earlier version"]);
        assert_eq!(writer.get("/app/workers"), "2O");
        correct_typo(deployment);
    } else {
        assert_typo_is_reverted(deployment);
    }

    roll_back_to_earlier_release(deployment);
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
    roll_back_to_earlier_release(deployment);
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

    if Earlier.is_0_3() {
        // A server of 0.3 does not say which of its mirrors have a guard, so the command only warns.
        let writer = deployment.writer();
        writer.edit_with_warning(
            &["set", "--verify", "/app/workers", "2O"],
            &["refused by 3 of 3", TYPO_REASON],
        );
        assert_eq!(writer.get("/app/workers"), "2O");
        correct_typo(deployment);
    } else {
        assert_typo_is_reverted(deployment);
    }

    roll_back_to_earlier_release(deployment);
}

#[test]
#[ignore = "long"]
fn members_are_upgraded_and_rolled_back() {
    if is_skipped() {
        return;
    }
    let deployment = &mut Deployment::of_members(Earlier);
    assert_deploy_stops(deployment, 0, DurationTimeout, "/app/timeout", Original);
    // The writer's member is upgraded now, while the one with the guard still runs the earlier version.
    assert_typo_is_reverted(deployment);
    deploy(deployment, OptionalRetries);
    roll_back_to_earlier_release(deployment);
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

/// Version 0.3 cannot read the newer cache. The rollbacks above show that it starts from its server instead.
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
    // Version 0.3 writes no cache during a typo. The restart makes sure that it has saved the good edit before.
    deployment.stop(1);
    assert_started(deployment.start(1, written_by, Original), &database, None);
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
fn first_values_are_written_once_beside_earlier_replicas() {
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

    // The next release adds a field, which a rollback of Spinney keeps.
    assert_eq!(restart(&mut deployment, 2, Current, OptionalTls)["tls"], true);
    assert_eq!(restart(&mut deployment, 2, Earlier, OptionalTls)["tls"], true);

    deployment.writer().edit(&["rm", "/app/tls"]);
    for release in [Earlier, Current] {
        assert_eq!(restart(&mut deployment, 1, release, OptionalTls)["tls"], false);
    }
    move_database(&mut deployment);
}
