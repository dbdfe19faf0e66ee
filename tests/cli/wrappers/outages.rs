//! Wrappers that start while the cluster is down, or wait while it has lost its data.

use super::{LONG, Site};
use crate::servers::Server;
use crate::support::addresses::free_addresses;
use crate::support::wait_until;

/// Starts a server at an address that stays free when the server is killed.
fn restartable_site() -> Site {
    Site::of(Server::spinney(&["--listen-client-urls", &format!("http://{}", free_addresses(1)[0])]))
}

/// Starts the killed server of `site` again, with its data and at its address.
fn restart(site: Site) -> Site {
    let url = site.server.url.clone();
    let (_, _, directory) = site.server.wait();
    Site::of(Server::spinney_in(directory, &["--listen-client-urls", &url]))
}

#[test]
fn with_caches_a_service_starts_during_an_outage_and_catches_up_afterwards() {
    let mut site = restartable_site();
    site.store.set("/app/a", 1).unwrap();
    let register = "spinney register /web/1 h:80 --ttl 600 --cache key.cache";
    let run = "spinney run --env /app --cache env.cache";
    assert_eq!(site.run(&format!("{register} -- {run} -- true")).0, 0);
    wait_until("the key is deleted", || site.store.get_latest("/web/1").is_err());
    site.server.kill();

    let (code, said) = site.run(&format!("{run} --total-timeout 50ms -- printenv APP__A"));
    assert!(code == 0 && said.starts_with("1\nspinney: the cluster is unavailable"), "{said}");
    let (code, said) = site.run("spinney run --env /other --cache env.cache --total-timeout 50ms -- true");
    assert!(code == 125 && said.contains("the cache env.cache was ignored"), "{said}");

    site.script("job", "echo start $APP__A >> log; idle");
    let _job = site.start(&format!(
        "{register} --total-timeout 1s -- {run} --total-timeout 1s --on-change restart -- sh job"
    ));
    site.wait_for("log", "start 1");

    let site = restart(site);
    wait_until("the key is registered", || site.store.get("/web/1").is_ok());
    site.store.set("/app/a", 2).unwrap();
    site.wait_for("log", "start 2");
}

#[test]
fn register_moves_to_a_new_cluster_despite_its_cache() {
    let site = restartable_site();
    site.store.set("/other", 1).unwrap();
    let register = "spinney register /web/1 h:80 --ttl 600 --cache key.cache";
    assert_eq!(site.run(&format!("{register} -- true")).0, 0);

    let new = restartable_site();
    std::fs::copy(site.path("key.cache"), new.path("key.cache")).unwrap();
    let _registered = new.start(register);
    wait_until("the key is registered", || new.store.get("/web/1").is_ok());
}

#[test]
fn a_file_that_is_no_cache_is_reported_and_kept() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    let (code, said) = site.run("echo precious > notes; spinney run --env /app --cache notes -- true");
    assert!(code == 0 && said.contains("cannot write the cache notes"), "{said}");
    assert_eq!(site.read("notes"), "precious\n");
}

#[test]
#[ignore = "long"]
fn a_waiting_lock_outlasts_a_wiped_cluster_and_continues_when_the_data_is_back() {
    let mut site = restartable_site();
    let holder = site.store.lock("/job").ttl(LONG).acquire().wait().unwrap();
    // If the kill loses the response to its write, the waiter spends one timeout before it tries again.
    let mut waiter = site.start("spinney lock /job --ttl 8 --total-timeout 20s -- touch ran");
    site.wait_for_contenders(2);

    site.server.kill();
    let wiped = Site::of(Server::spinney(&["--listen-client-urls", &site.server.url]));
    wiped.store.set("/other", 1).unwrap();
    site.wait_for("stderr", "restart the program; still waiting for the lock");
    assert!(!site.path("ran").exists());
    drop(wiped);

    let site = restart(site);
    site.store.delete(holder.key()).unwrap();
    assert_eq!(waiter.code(), Some(0));
    assert!(site.path("ran").exists());
}
