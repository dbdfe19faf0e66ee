//! Adding, renaming, retyping and removing a field: carelessly, safely, and back again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use serde_json::json;
use spinney::Store;

use super::deployment::{Deployment, GUARDED_MEMBER, REPLICAS, UNCACHED_MIRROR};
use super::replica::Release::Current;
use super::service::Schema::{
    DurationTimeout, EitherTimeout, NoTimeout, OptionalRetries, Original, RenamedTimeout, RequiredRetries,
};
use super::writer::{TYPO_REASON, assert_contains};
use super::{
    assert_deploy_stops, assert_failed, assert_started, assert_typo_is_reverted, deploy, move_database,
    service,
};
use crate::processes::cluster::url;
use crate::support::http_client::HANG_TIMEOUT;

/// Makes two tests from a function that takes a [`Deployment`].
macro_rules! on_members_and_mirrors {
    ($scenario:ident) => {
        mod $scenario {
            use super::{Current, Deployment};

            #[test]
            #[ignore = "long"]
            fn on_members() {
                super::$scenario(&mut Deployment::of_members(Current));
            }

            #[test]
            #[ignore = "long"]
            fn on_mirrors() {
                super::$scenario(&mut Deployment::of_mirrors(Current, &[Current; 3]));
            }
        }
    };
}

#[test]
fn a_careless_retype_stops_the_deploy() {
    let mut deployment = Deployment::of_mirrors(Current, &[Current]);
    assert_deploy_stops(&mut deployment, UNCACHED_MIRROR, DurationTimeout, "/app/timeout", Original);
}

fn a_field_is_added(deployment: &mut Deployment) {
    assert_deploy_stops(deployment, 2, RequiredRetries, "/app/retries", Original);

    // A field with a default needs no key.
    deploy(deployment, OptionalRetries);
    deployment.wait_for_value("retries", 0);
    deployment.writer().edit_without_warning(&["set", "/app/retries", "3"]);
    deployment.wait_for_value("retries", 3);

    // The rollback needs no edit, because the old version ignores the key.
    deploy(deployment, Original);

    // A field without a default needs its key first.
    deployment.writer().edit_with_warning(&["set", "/app/retries", "5"], &["no replica knows /app/retries"]);
    deploy(deployment, RequiredRetries);
    deployment.wait_for_value("retries", 5);
}

on_members_and_mirrors!(a_field_is_added);

fn a_field_is_renamed(deployment: &mut Deployment) {
    assert_deploy_stops(deployment, 2, RenamedTimeout, "/app/timeout_seconds", Original);

    let writer = deployment.writer();
    writer.edit_with_warning(
        &["set", "/app/timeout_seconds", "30"],
        &["no replica knows /app/timeout_seconds"],
    );
    deploy(deployment, RenamedTimeout);
    deployment.wait_for_value("timeout_seconds", 30);
    writer.edit_without_warning(&["rm", "/app/timeout"]);

    // The rollback needs the old key again.
    assert_deploy_stops(deployment, 0, Original, "/app/timeout", RenamedTimeout);
    writer.edit_with_warning(&["set", "/app/timeout", "45"], &["no replica knows /app/timeout"]);
    deploy(deployment, Original);
    deployment.wait_for_value("timeout", 45);
}

on_members_and_mirrors!(a_field_is_renamed);

fn a_field_is_retyped(deployment: &mut Deployment) {
    assert_eq!(dry_run_with_duration(deployment), ["/app/timeout"]);
    assert_deploy_stops(deployment, 2, DurationTimeout, "/app/timeout", Original);

    // The value changes its form while all replicas can read both forms.
    let writer = deployment.writer();
    deploy(deployment, EitherTimeout);
    writer.edit_without_warning(&["set", "/app/timeout", "45s"]);
    assert!(dry_run_with_duration(deployment).is_empty());
    deploy(deployment, DurationTimeout);
    deployment.wait_for_value("timeout", json!({"secs": 45, "nanos": 0}));

    // The rollback has to take the same steps backwards.
    assert_deploy_stops(deployment, 0, Original, "/app/timeout", DurationTimeout);
    deploy(deployment, EitherTimeout);
    writer.edit_without_warning(&["set", "/app/timeout", "45"]);
    deploy(deployment, Original);
    deployment.wait_for_value("timeout", 45);
}

on_members_and_mirrors!(a_field_is_retyped);

/// Returns the keys that the version with a `Duration` cannot read, as a pipeline would ask for them.
fn dry_run_with_duration(deployment: &Deployment) -> Vec<String> {
    let connector = Store::connector([url(deployment.writer().address)]);
    let store = connector.mirror("/app").request_timeout(HANG_TIMEOUT).connect().unwrap();
    let problems = store.settings::<service::DurationTimeout>("/app").dry_run().wait().unwrap();
    problems.iter().map(|problem| problem.key.to_string()).collect()
}

fn a_field_is_removed(deployment: &mut Deployment) {
    // The key cannot be deleted while the replicas need it.
    let missing = "/app/timeout: the key is missing";
    let writer = deployment.writer();
    writer.edit_with_error(&["rm", "--verify", "/app/timeout"], &[missing, "was taken back"]);
    if !deployment.has_mirrors() {
        deployment.writer_at_member(GUARDED_MEMBER).edit_with_error(&["rm", "/app/timeout"], &[missing]);
    }
    assert_eq!(writer.get("/app/timeout"), "30");

    deploy(deployment, NoTimeout);
    writer.edit_without_warning(&["rm", "--verify", "/app/timeout"]);

    // The rollback needs the key again.
    assert_deploy_stops(deployment, 1, Original, "/app/timeout", NoTimeout);
    writer.edit_with_warning(&["set", "/app/timeout", "45"], &["no replica knows /app/timeout"]);
    deploy(deployment, Original);
    deployment.wait_for_value("timeout", 45);
}

on_members_and_mirrors!(a_field_is_removed);

/// The writer forces a retype through by storing the new form first, although the old replicas refuse it.
fn old_replicas_restart_in_the_middle_of_a_deploy(deployment: &mut Deployment) {
    assert_typo_is_reverted(deployment);
    let kept = move_database(deployment);
    let writer = deployment.writer();
    writer.edit_with_warning(&["set", "/app/timeout", "45s"], &["refused by 3 of 3", "/app/timeout"]);
    deployment.stop(0);
    assert_started(deployment.start(0, Current, DurationTimeout), &kept, None);

    // From now on, edits reach only the new version.
    let newest = deployment.new_database();
    let expected = ["not active on 2 of 3 replicas; applied by 1", "/app/timeout"];
    let (code, _, warnings) = writer.run(&["set", "/app/database", &newest]);
    assert_eq!(code, 4, "{warnings}");
    assert_contains(&warnings, &expected);

    // An old replica joins the other old one, after a clean shutdown as well as after a crash.
    deployment.stop(1);
    assert_started(deployment.start(1, Current, Original), &kept, Some("/app/timeout"));
    deployment.kill(2);
    assert_started(deployment.start(2, Current, Original), &kept, Some("/app/timeout"));

    // So does a replica that is rolled back, although it had newer values. The manual states this limit.
    deployment.stop(0);
    assert_started(deployment.start(0, Current, Original), &kept, Some("/app/timeout"));

    // Once the last old replica is gone, a rollback fails instead.
    for number in 0..REPLICAS {
        deployment.stop(number);
        assert_started(deployment.start(number, Current, DurationTimeout), &newest, None);
    }
    deployment.stop(1);
    assert_failed(deployment.start(1, Current, Original), "/app/timeout");

    // Setting the key back lets it start, with all other edits.
    writer.edit_with_warning(&["set", "/app/timeout", "45"], &["refused by 2 of", "/app/timeout"]);
    assert_started(deployment.start(1, Current, Original), &newest, None);
}

on_members_and_mirrors!(old_replicas_restart_in_the_middle_of_a_deploy);

/// In the other tests, the writer pauses while a replica starts. Here it goes on making typos and correcting them.
fn starts_race_with_the_writer(deployment: &mut Deployment) {
    for schema in [OptionalRetries, EitherTimeout, NoTimeout, Original] {
        for number in 0..REPLICAS {
            deployment.kill(number);
            let database = move_database(deployment);
            let writer = deployment.writer();
            let has_started = &AtomicBool::new(false);
            let (typo_sender, typos) = mpsc::channel();

            std::thread::scope(|scope| {
                scope.spawn(move || {
                    for _ in 0..100 {
                        writer
                            .edit_with_warning(&["set", "/app/workers", "2O"], &["refused by", TYPO_REASON]);
                        typo_sender.send(()).unwrap();
                        writer.edit(&["set", "/app/workers", "20"]);
                        if has_started.load(Ordering::Relaxed) {
                            break;
                        }
                    }
                });
                typos.recv().unwrap();
                let careless = deployment.start(number, Current, DurationTimeout);
                assert!(careless.is_err(), "{careless:?}");
                let state = deployment.start(number, Current, schema).unwrap();
                has_started.store(true, Ordering::Relaxed);
                assert_eq!(state.values["database"], database);
            });
            deployment.wait_for_value("workers", 20);
        }
    }
}

on_members_and_mirrors!(starts_race_with_the_writer);
