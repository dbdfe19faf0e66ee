//! Users, TLS and Unix sockets, and what a command learns of them.

use super::Site;
use crate::servers::{Server, etcdctl};
use crate::skipped;
use crate::support::addresses::free_addresses;
use crate::support::certificates::Authority;
use crate::support::wait_until;

#[test]
fn only_a_nested_wrapper_gets_the_password_unless_a_flag_passes_it() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.server.enable_authentication("hunter2", "/app/*");
    assert_eq!(site.run("spinney -u root:root role remove guest; true").0, 0);
    let url = site.server.url.replace("//", "//hunter2:hunter2@");
    for start in [
        "spinney -u hunter2:hunter2",
        "ETCDCTL_USERNAME=hunter2:hunter2 spinney ",
        "ETCDCTL_USER=hunter2:hunter2 spinney ",
        "ETCDCTL_USER=hunter2:hunter2 ETCDCTL_USERNAME=hunter2:hunter2 spinney ",
        "ETCDCTL_USER=hunter2 ETCDCTL_PASSWORD=hunter2 spinney ",
        &format!("ETCDCTL_ENDPOINTS={url} spinney "),
    ] {
        let (code, variables) =
            site.run(&format!("{start} run --env /app -- spinney run --env /app --prefix B -- env"));
        assert!(
            code == 0 && variables.contains("B__A=1") && !variables.contains("hunter2"),
            "{start}: {variables}"
        );
        let passed =
            site.run(&format!("{start} run --env /app --pass-password -- sh -c 'spinney get /app/a'"));
        assert_eq!(passed, (0, "1\n".to_owned()), "{start}");
    }
    for line in [
        "-u hunter2:wrong run --env /app",
        "-u hunter2:hunter2 lock /app/lock",
        "-u hunter2:hunter2 register /app/b 1",
    ] {
        let (code, said) = site.run(&format!("spinney {line} -- sleep 300"));
        assert!(
            code == 125 && said.contains("not authorized") && !said.contains("Connector"),
            "{line}: {said}"
        );
    }
}

#[test]
fn a_wrapped_etcdctl_may_name_its_endpoints_and_does_not_print_the_password() {
    let Some(_) = etcdctl() else { return skipped("etcdctl") };
    let site = Site::new();
    site.store.set("/app/a", "found").unwrap();
    let get = "etcdctl --dial-timeout 1m --command-timeout 1m get /app/a --print-value-only";
    let url = &site.server.url;
    let found = (0, "found\n".to_owned());
    assert_eq!(site.run(&format!("spinney lock --ttl 600 /job -- {get} --endpoints {url}")), found);

    assert_eq!(site.run("spinney role add guest").0, 0);
    site.server.enable_authentication("reader", "/app/*");
    // The manual of 0.5 gave these lines for scripts.
    let remedy = "unset ETCDCTL_ENDPOINTS; export ETCDCTL_USER=\"$ETCDCTL_USERNAME\"; unset ETCDCTL_USERNAME";
    site.script("job", &format!("{remedy}; {get} --endpoints {url}"));
    for job in [get, &format!("{get} --user=root:root"), "sh job"] {
        assert_eq!(
            site.run(&format!("spinney -u reader:reader run --env /app --pass-password -- {job}")),
            found
        );
    }

    site.script("both", &format!("{get}; spinney get /app/a"));
    for start in ["spinney -u reader:reader", "ETCDCTL_USER=reader:reader spinney"] {
        let (code, said) = site.run(&format!("{start} run --env /app --pass-password -- sh both"));
        assert!(
            code == 0 && said.starts_with("found\nfound\n") && !said.contains("reader:"),
            "{start}: {said}"
        );
    }
}

#[test]
fn nested_wrappers_inherit_a_socket_and_certificates_from_flags() {
    let (ca, directory) = (Authority::new("ours"), tempfile::tempdir().unwrap());
    let socket = format!("unix:{}/s", directory.path().display());
    let site = Site::of(Server::spinney(&["--listen-client-urls", &format!("http://127.0.0.1:0,{socket}")]));
    let secure = ca.serve();
    ca.sign("client");
    let [trusted, certificate, key] =
        ["ca.crt", "client.crt", "client.key"].map(|name| ca.path(name).display().to_string());
    let tls = format!("{} --ca-file {trusted} --cert-file {certificate} --key-file {key}", secure.url);
    for flags in [socket, tls] {
        let line = format!(
            "unset ETCDCTL_ENDPOINTS; spinney --endpoints {flags} lock --ttl 600 /job -- spinney locks"
        );
        let (code, said) = site.run(&line);
        assert!(code == 0 && said.starts_with("/job  holds  exclusive  token "), "{flags}: {said}");
    }
}

#[test]
#[ignore = "long"]
fn a_service_outlasts_a_cluster_that_loses_its_data_and_keeps_its_variables() {
    // The address is this test's own, so it is still free for the second server.
    let url = format!("http://{}", free_addresses(1)[0]);
    let mut site = Site::of(Server::spinney(&["--listen-client-urls", &url]));
    site.server.raise_index(100);
    site.store.set("/app/a", 1).unwrap();
    site.script("job", "echo start $APP__A >> log; idle");
    let _job =
        site.start("spinney register /web/1 h:80 -- spinney run --env /app --on-change restart -- sh job");
    site.wait_for("log", "start 1");
    wait_until("the key is registered", || site.store.get("/web/1").is_ok());

    site.server.kill();
    let new = Site::of(Server::spinney(&["--listen-client-urls", &url]));
    new.store.set("/app/a", 2).unwrap();
    new.server.raise_index(200);
    site.wait_for("stderr", "the data of another store");
    wait_until("the key is registered again", || new.store.get("/web/1").is_ok());
    // A restart of the command would follow within this time.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(site.read("log"), "start 1\n");
}

#[test]
fn a_wrapper_that_loses_its_permissions_says_so_and_keeps_its_command() {
    let site = Site::new();
    site.script("job", "echo up > log; await done; exit 3");
    let mut job = site.start("spinney register /web/1 h:80 --ttl 600 -- sh job");
    site.wait_for("log", "up");
    wait_until("the key is registered", || site.store.get("/web/1").is_ok());
    assert_eq!(site.run("spinney role add guest").0, 0);
    site.server.enable_authentication("reader", "/app/*");
    site.wait_for("stderr", "--username");
    site.touch("done");
    assert_eq!(job.code(), Some(3));
}
