//! TLS between members: flags, files and messages.

use std::process::Output;
use std::thread;
use std::time::Duration;

use super::cluster::{Cluster, json, spinney};
use super::counters;
use crate::support::certificates::Authority;
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Runs `spinney serve` with these flags, which must fail. Returns its log.
fn refused(flags: &[&str]) -> String {
    let directory = crate::support::directory();
    let mut command = spinney();
    command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]).arg(directory.path());
    let Output { status, stderr, .. } = command.args(flags).run();
    let said = String::from_utf8(stderr).unwrap();
    assert_eq!(status.code(), Some(1), "{said}");
    said
}

#[test]
fn invalid_options_for_tls_between_members_are_reported() {
    let authority = Authority::new("members");
    authority.sign("member");
    authority.sign("other");
    let [certificate, key, other, ca] =
        ["member.crt", "member.key", "other.key", "ca.crt"].map(|name| authority.path_argument(name));
    let listen = ["--listen-peer-urls", "https://127.0.0.1:0"];
    let cases: [(&[&str], &str); 9] = [
        (&[], "https:// needs --peer-cert-file and --peer-key-file, or --peer-auto-tls"),
        (&["--peer-cert-file", &certificate], "--peer-cert-file needs --peer-key-file"),
        (&["--peer-key-file", &key], "--peer-key-file needs --peer-cert-file"),
        (&["--peer-trusted-ca-file", &ca], "needs --peer-cert-file and --peer-key-file"),
        (&["--peer-client-cert-auth", "--peer-auto-tls"], "needs --peer-trusted-ca-file"),
        (&["--peer-cert-file", "/none", "--peer-key-file", &key], "cannot read /none: No such file"),
        (
            &["--peer-cert-file", &certificate, "--peer-key-file", &other],
            "it is not the key of the certificate in",
        ),
        (&["--peer-cert-file", &key, "--peer-key-file", &key], "it holds no certificate"),
        (
            &["--peer-cert-file", &certificate, "--peer-key-file", &key, "--peer-trusted-ca-file", &key],
            "it holds no certificate",
        ),
    ];
    for (flags, why) in cases {
        let said = refused(&[&listen[..], flags].concat());
        assert!(said.contains(why) && !said.contains("PRIVATE KEY"), "{flags:?}: {said}");
    }
    let said = refused(&["--peer-auto-tls", "--listen-peer-urls", "http://127.0.0.1:0"]);
    assert!(said.contains("should begin with https://, because --peer-auto-tls is set"), "{said}");
    let said = refused(&["--peer-auto-tls"]);
    assert!(said.contains("--peer-auto-tls needs other members: set --listen-peer-urls"), "{said}");
}

#[test]
fn members_use_tls_and_report_one_without_it() {
    let directory = crate::support::directory();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "a secret of many words\n").unwrap();
    let mut cluster = Cluster::of_three(&["--peer-auto-tls", "--peer-secret-file", secret.to_str().unwrap()]);
    assert!(cluster.set(0, "/a", "1"));
    assert_eq!(cluster.value(2, "/a?quorum=true").as_deref(), Some("1"));
    let members = json(&cluster.request(1, "GET", "/v2/members", None).unwrap());
    let peers = cluster.members[0].peers;
    assert!(members.to_string().contains(&format!("https://{peers}")), "{members}");

    let plain = cluster.new_member();
    let known = format!("n1={peers}");
    let address = cluster.members[plain].peers.to_string();
    let said = refused(&[
        "--name=n4",
        "--listen-peer-urls",
        &address,
        "--peer-secret-file",
        secret.to_str().unwrap(),
        "--initial-cluster-state=existing",
        "--initial-cluster",
        &known,
    ]);
    assert!(said.contains("only one of the members uses TLS"), "{said}");
    wait_until("the member has logged it, too", || {
        cluster.said(0).contains("only one of the members uses TLS")
    });
}

/// Prepares a cluster whose members use the certificate `member.crt`.
pub(super) fn with_certificates(authority: &Authority, members: usize) -> Cluster {
    let mut cluster = Cluster::prepared(members, &[]);
    authority.sign_for("member", &host(&cluster));
    for (flag, file) in [
        ("--peer-cert-file", "member.crt"),
        ("--peer-key-file", "member.key"),
        ("--peer-trusted-ca-file", "ca.crt"),
    ] {
        cluster.flags.extend([flag.to_owned(), authority.path_argument(file)]);
    }
    cluster
}

/// Host of all members.
fn host(cluster: &Cluster) -> String {
    cluster.members[0].peers.ip().to_string()
}

#[test]
#[ignore = "long"]
fn members_with_certificates_join_and_restart() {
    let authority = Authority::new("members");
    let mut cluster = with_certificates(&authority, 2);
    (0..2).for_each(|member| cluster.start(member, "new"));
    cluster.wait_until_healthy();
    let late = cluster.new_member();
    cluster.start(late, "existing");
    cluster.wait_until_no_problems(late);
    cluster.stop(0);
    assert!(cluster.set(late, "/a", "1"));
    cluster.start(0, "new");
    cluster.wait_until_no_problems(0);
    assert_eq!(cluster.value(0, "/a").as_deref(), Some("1"));
}

/// Members that kept their first certificates could not connect to a restarted one.
#[test]
#[ignore = "long"]
fn renewed_certificates_are_used_while_clients_write() {
    const LIFETIME: Duration = Duration::from_secs(20);
    const PROGRESS: usize = 100;
    let authority = Authority::new("members");
    let mut cluster = with_certificates(&authority, 3);
    let host = host(&cluster);
    authority.sign_with_lifetime("member", &host, LIFETIME);
    (0..3).for_each(|member| cluster.start(member, "new"));
    cluster.wait_until_healthy();
    let (counted, changes) = counters::during(&mut cluster, |cluster, load| {
        load.progress(PROGRESS, "with the first certificates");
        authority.sign_for("member", &host);
        thread::sleep(LIFETIME);
        load.progress(PROGRESS, "after the first certificates have expired");
        for member in 0..3 {
            cluster.stop(member);
            cluster.start(member, "new");
            cluster.wait_until_no_problems(member);
            load.progress(PROGRESS, "after a restart");
        }
        vec![0, 1, 2]
    });
    counters::check(&counted, &changes);
}
