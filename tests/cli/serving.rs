//! `spinney serve`: start, flags and stop.

use std::process::{Command, Output, Stdio};

use crate::servers::{LONG_TIMEOUTS, Server, etcdctl, installed, patient_client, spinney};
use crate::skipped;
use crate::support::launcher::Launch as _;
use crate::support::run::Run as _;

/// Runs `serve` with `flags`, which must fail at the start, and returns its log.
pub(crate) fn refused(flags: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let mut command = spinney();
    command.arg("serve").arg("--data-dir").arg(directory.path().join("data")).args(flags);
    let Output { status, stderr, .. } = command.run();
    assert_eq!(status.code(), Some(1), "{flags:?}");
    assert!(!directory.path().join("data").exists(), "{flags:?} left something behind");
    String::from_utf8(stderr).unwrap()
}

#[test]
fn a_signal_stops_the_server_cleanly() {
    for signal in ["TERM", "INT"] {
        let server = Server::spinney(&[]);
        server.request("PUT", "/v2/keys/a", "value=1");
        server.signal(signal);
        let (status, said, directory) = server.wait();
        assert_eq!(status.code(), Some(0), "{said}");
        assert!(said.contains(&format!("SIG{signal}")) && said.contains("stopped at index"), "{said}");

        let again = Server::spinney_in(directory, &[]);
        assert!(again.request("GET", "/v2/keys/a", "").contains("\"value\":\"1\""));
    }
}

#[test]
fn a_signal_stops_a_server_with_watches() {
    let server = Server::spinney(&[]);
    let mut watch = spinney();
    watch.args(["--endpoints", &server.url, "--no-sync", "watch", "/a"]).stderr(Stdio::null());
    let mut watch = watch.spawn().unwrap();
    server.signal("TERM");
    assert_eq!(server.wait().0.code(), Some(0));
    let _ = watch.kill();
    watch.wait().unwrap();
}

#[test]
fn the_server_continues_if_stderr_is_closed() {
    let mut server = Server::spinney(&[]);
    server.close_stderr();
    server.signal("TERM");
    assert_eq!(server.wait().0.code(), Some(0));
}

#[test]
fn the_log_says_once_if_the_volume_is_too_small_for_the_tree() {
    for (limit, notes) in [("1M", 0), ("1000000G", 1)] {
        let data = crate::support::directory();
        let mut command = spinney();
        command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--tree-bytes", limit]);
        let said =
            command.arg("--data-dir").arg(data.path()).launch_with_log().log_until("serves clients on");
        assert_eq!(said.matches("so deleting keys may not bring writes back").count(), notes, "{said}");
    }
}

#[test]
fn kill_minus_9_loses_nothing() {
    let server = Server::spinney(&[]);
    for number in 0..50 {
        server.request("PUT", &format!("/v2/keys/n/{number}"), "value=1");
    }
    server.signal("KILL");
    let (_, _, directory) = server.wait();
    let again = Server::spinney_in(directory, &[]);
    assert_eq!(again.request("GET", "/v2/keys/n", "").matches("\"key\":\"/n/").count(), 50);
}

#[test]
fn contradictory_and_unsupported_flags_are_rejected_with_a_reason() {
    let contradictions: [(&[&str], &str); 37] = [
        (&["--listen-client-urls", "localhost:2379"], "should begin with http:// or https://"),
        (&["--listen-client-urls", "http://localhost"], "should have a port"),
        (&["--listen-client-urls", "http://0.0.0.0:0"], "--advertise-client-urls"),
        (&["--listen-client-urls", "https://localhost:0"], "needs --cert-file and --key-file"),
        (&["--cert-file", "a"], "--cert-file needs --key-file"),
        (&["--key-file", "a"], "--key-file needs --cert-file"),
        (&["--client-cert-auth"], "--trusted-ca-file"),
        (&["--initial-cluster", "default=http://h:1,n2=http://h:1"], "same address for default and n2: h:1"),
        (
            &["--initial-cluster", "default=https://h:1"],
            "https:// needs --peer-cert-file and --peer-key-file",
        ),
        (&["--listen-peer-urls", "127.0.0.1:0", "--durability", "process"], "does not work in a cluster"),
        (
            &["--listen-peer-urls", "127.0.0.1:0", "--peer-secret-file", "/none"],
            "--peer-secret-file /none: No such",
        ),
        (
            &["--listen-peer-urls", "127.0.0.1:0", "--previous-peer-secret-file", "/none"],
            "--previous-peer-secret-file needs --peer-secret-file",
        ),
        (
            &[
                "--listen-peer-urls",
                "127.0.0.1:0",
                "--peer-secret-file",
                "/dev/null",
                "--previous-peer-secret-file",
                "/none",
            ],
            "--previous-peer-secret-file /none: No such",
        ),
        (
            &[
                "--listen-peer-urls=127.0.0.1:0",
                "--peer-secret-file=/dev/null",
                "--previous-peer-secret-file=/dev/null",
            ],
            "have the same secret",
        ),
        (&["--previous-peer-secret-file", "a"], "needs other members: set --listen-peer-urls"),
        (&["--allow-insecure-peers"], "needs other members: set --listen-peer-urls"),
        (&["--peer-cert-file", "a"], "--peer-cert-file needs --peer-key-file"),
        (&["--listen-peer-urls", "127.0.0.1:0", "--heartbeat-interval", "1"], "at least 10 ms"),
        (
            &[
                "--listen-peer-urls",
                "127.0.0.1:0",
                "--heartbeat-interval",
                "100",
                "--election-timeout",
                "200",
            ],
            "at least five times --heartbeat-interval",
        ),
        (
            &["--initial-cluster", "n2=http://h:2"],
            "lacks this member, default; add it, or set another --name",
        ),
        (&["--initial-cluster", "nonsense"], "should be NAME=URL"),
        (
            &["--initial-cluster", "default=http://h:1", "--initial-advertise-peer-urls", "http://h:2"],
            "http://h:1 in --initial-cluster, but http://h:2 in --initial-advertise-peer-urls",
        ),
        (&["--initial-cluster-state", "existing"], "needs --initial-cluster with a member to join"),
        (&["--initial-cluster-state", "maybe"], "possible values: new, existing"),
        (&["--discovery", "http://h"], "name the members with --initial-cluster"),
        (&["--force-new-cluster"], "--force-new-cluster: "),
        (&["--listen-metrics-urls", "nonsense"], "--listen-metrics-urls \"nonsense\": should begin with"),
        (&["--listen-metrics-urls", "https://localhost:0"], "in --listen-metrics-urls needs --cert-file"),
        (&["--wal-dir", "x"], "part of the data directory; use --data-dir"),
        (&["--cors", "nonsense"], "--cors"),
        (&["--data-dri", "x"], "did you mean --data-dir?"),
        (&["--listen-client-urls", "https://localhost:0", "--cert-file=/none", "--key-file=/none"], "/none"),
        (&["--cert-file=", "--key-file=a"], "--key-file needs --cert-file"),
        (&["--ca-file", "a"], "--trusted-ca-file"),
        (&["--client-cert-allowed-hostname", "a"], "that --trusted-ca-file verifies is accepted"),
        (&["--peer-crl-file", "a"], "revocation lists are not supported"),
        (&["--proxy", "on"], "--proxy is not supported: use `spinney proxy`"),
    ];
    for (flags, why) in contradictions {
        let said = refused(flags);
        assert!(said.contains(why), "{flags:?}: {said}");
    }
}

/// Returns the log of a command that fails because of its URLs, after it has read its flags and `variables`.
fn log_with_variables(words: &[&str], variables: &[(&str, &str)]) -> String {
    let output =
        spinney().args(words).arg("--listen-client-urls=nonsense").envs(variables.iter().copied()).run();
    assert_eq!(output.status.code(), Some(1), "{words:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_variable_that_a_flag_overrides_is_reported_without_the_values() {
    for (command, flag, variable, value, is_reported) in [
        ("serve", "--peer-secret-file=old-secret", "ETCD_PEER_SECRET_FILE", "new-secret", true),
        ("serve", "--peer-secret-file=old-secret", "ETCD_PEER_SECRET_FILE", "\"new-secret\"", true),
        ("serve", "--peer-secret-file=", "ETCD_PEER_SECRET_FILE", "new-secret", true),
        ("serve", "--peer-secret-file=old-secret", "ETCD_PEER_SECRET_FILE", "'old-secret'\r", false),
        ("serve", "--peer-secret-file=old-secret", "ETCD_PEER_SECRET_FILE", "", false),
        ("serve", "--initial-cluster-token=a", "ETCD_INITIAL_CLUSTER", "b=c", false),
        ("serve", "-history=5", "ETCD_HISTORY", "6", true),
        ("serve", "--snapshot-count=5", "ETCD_SNAPSHOT_COUNT", "6", true),
        ("serve", "--force-new-cluster", "ETCD_FORCE_NEW_CLUSTER", "false", true),
        ("serve", "--force-new-cluster", "ETCD_FORCE_NEW_CLUSTER", "1", false),
        ("serve", "--force-new-cluster=false", "ETCD_FORCE_NEW_CLUSTER", "true", true),
        ("proxy", "--proxy-dial-timeout=5", "ETCD_PROXY_DIAL_TIMEOUT", "6", true),
        ("proxy", "--endpoints=http://old-secret:1", "ETCDCTL_ENDPOINTS", "http://new-secret:1", true),
    ] {
        let said = log_with_variables(&[command, flag], &[(variable, value)]);
        assert_eq!(said.contains(&format!("note: {variable} is ignored: --")), is_reported, "{flag}: {said}");
        assert!(!said.contains("old-secret") && !said.contains("new-secret"), "{said}");
    }
}

#[test]
fn a_switch_that_is_false_overrides_its_variable_and_earlier_flags() {
    const REFUSED: &str = "--auto-tls is not supported";
    for value in ["true", "\"true\""] {
        let variables = [("ETCD_AUTO_TLS", value)];
        assert!(log_with_variables(&["serve"], &variables).contains(REFUSED));
        assert!(!log_with_variables(&["serve", "--auto-tls=false"], &variables).contains(REFUSED));
    }
    assert!(!log_with_variables(&["serve", "--auto-tls", "--auto-tls=false"], &[]).contains(REFUSED));
    assert!(log_with_variables(&["serve", "--auto-tls=false", "--auto-tls"], &[]).contains(REFUSED));
}

#[test]
fn variables_beside_a_config_file_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("etcd.yaml");
    std::fs::write(&file, "name: n1\nlisten-client-urls: nonsense\n").unwrap();
    let variables = [("ETCD_NAME", "n1"), ("ETCD_PREVIOUS_PEER_SECRET_FILE", "old-secret")];
    let said = log_with_variables(&["serve", "--config-file", file.to_str().unwrap()], &variables);
    assert!(
        said.contains("ETCD_PREVIOUS_PEER_SECRET_FILE is ignored: set previous-peer-secret-file in"),
        "{said}"
    );
    assert!(!said.contains("ETCD_NAME") && !said.contains("old-secret"), "{said}");
}

#[test]
fn ignored_flags_are_logged() {
    let said = refused(&["--snapshot-count", "5000", "--pre-vote", "--listen-client-urls", "nonsense"]);
    assert!(said.contains("note: --snapshot-count is ignored: a snapshot is taken when the log"), "{said}");
    assert!(said.contains("note: --pre-vote is ignored"), "{said}");
}

#[test]
fn later_flags_of_etcd_are_logged_and_do_not_prevent_the_start() {
    let flags = ["--unsafe-no-fsync", "--log-format=json", "--feature-gates=A=true"];
    let server = Server::spinney(&flags);
    assert!(server.request("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#).starts_with("HTTP/1.1 200"));

    // A missing certificate ends the start after all notes and warnings are logged.
    let failing = ["--listen-client-urls=https://127.0.0.1:0", "--cert-file=missing", "--key-file=missing"];
    let said = refused(&[&flags[..], &failing].concat());
    for flag in flags {
        let name = flag.split('=').next().unwrap();
        assert!(said.contains(&format!("{name} is ignored: ")), "{said}");
    }
}

#[test]
fn invalid_values_of_flags_prevent_the_start() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_url = format!("http://{}", taken.local_addr().unwrap());

    for (flag, value) in [
        ("--max-txn-ops", "many"),
        ("--max-concurrent-streams", "-1"),
        ("--max-request-bytes", "1 MB"),
        ("--quota-backend-bytes", "lots"),
        ("--watch-progress-notify-interval", "soon"),
        ("--tls-max-version", "TLS9"),
        ("--listen-client-http-urls", "nonsense"),
        ("--listen-client-http-urls", &taken_url),
    ] {
        let said = refused(&["--listen-client-urls=http://127.0.0.1:0", &format!("{flag}={value}")]);
        assert!(said.contains(flag), "{flag}={value}: {said}");
    }
}

#[test]
fn a_restriction_that_cannot_be_obeyed_stops_the_start() {
    // The invalid URL would end the start too, but later and with another message.
    let check = |said: String, why: &str| {
        assert!(
            said.contains(why) && !said.contains("nonsense") && !said.contains("sesame"),
            "{why}: {said}"
        );
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let with_file = |text: &str, variables: &[(&str, &str)]| {
        std::fs::write(&file, format!("listen-client-urls: nonsense\n{text}\n")).unwrap();
        log_with_variables(&["serve", "--config-file", file.path().to_str().unwrap()], variables)
    };

    for name in [
        "discovery-token",
        "discovery-endpoints",
        "peer-cert-allowed-cn",
        "enable-v2",
        "enable-grpc-gateway",
        "tls-min-version",
        "auth-token",
        "auth-token-ttl",
    ] {
        let variable = format!("ETCD_{}", name.replace('-', "_").to_uppercase());
        check(log_with_variables(&["serve", &format!("--{name}=x")], &[]), name);
        check(log_with_variables(&["serve"], &[(&variable, "x")]), name);
        check(with_file(&format!("{name}: x"), &[]), name);
    }
    for section in ["client-transport-security", "peer-transport-security"] {
        for name in ["allowed-cn", "allowed-hostname"] {
            check(with_file(&format!("{section}:\n  {name}: [a]"), &[]), name);
        }
    }
    check(with_file("cipher-suites: [A]\npeer-transport-security: {auto-tls: true}", &[]), "cipher-suites");
    check(with_file("discovery-config:\n  token: sesame", &[]), "no discovery service");
    for name in ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"] {
        check(log_with_variables(&["serve"], &[(name, "sesame")]), name);
        check(with_file("", &[(name, "sesame")]), name);
    }
}

#[test]
fn a_config_file_drops_no_restriction() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config_file = format!("--config-file={}", file.path().display());
    for (name, value, in_file, stops) in [
        ("enable-v2", "false", "", true),
        ("enable-v2", "0", "enable-v2: yes", true),
        ("enable-v2", "0", "enable-v2: no", false),
        ("enable-v2", "1", "", false),
        ("client-cert-auth", "true", "", true),
        ("client-cert-auth", "false", "", false),
        ("host-whitelist", "sesame", "host-whitelist: '*'", true),
        ("peer-cert-allowed-cn", "sesame", "", true),
        ("peer-secret-file", "sesame", "", true),
        ("trusted-ca-file", "sesame", "client-transport-security:\n  trusted-ca-file: other", false),
    ] {
        std::fs::write(&file, format!("listen-client-urls: nonsense\n{in_file}\n")).unwrap();
        let variable = format!("ETCD_{}", name.replace('-', "_").to_uppercase());
        let why = if stops { "no effect beside --config-file" } else { "should begin with http://" };
        for said in [
            log_with_variables(&["serve", &config_file, &format!("--{name}={value}")], &[]),
            log_with_variables(&["serve", &config_file], &[(&variable, value)]),
        ] {
            assert!(said.contains(why) && !said.contains("sesame"), "{name}={value}: {said}");
        }
    }
}

#[test]
fn a_restriction_that_is_met_anyway_does_not_stop_the_start() {
    for flag in ["--auth-token=simple,sign-method=RS256", "--auth-token=jwt,ttl=", "--tls-min-version=TLS1.1"]
    {
        let said = log_with_variables(&["serve", flag], &[]);
        assert!(said.contains("should begin with http://"), "{flag}: {said}");
    }
}

#[test]
fn the_v2_api_can_be_turned_off_and_commands_then_say_so() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yml");
    let data = directory.path().join("data");
    let text =
        format!("data-dir: {}\nlisten-client-urls: http://127.0.0.1:0\nenable-v2: no\n", data.display());
    std::fs::write(&file, text).unwrap();

    let config_file = format!("--config-file={}", file.display());
    for (flag, variable) in [("--enable-v2=false", ""), ("--name=a", "false"), (&config_file, "")] {
        let mut command = spinney();
        crate::servers::set_sizes_of_run(&mut command);
        command.env("ETCD_ENABLE_V2", variable);
        let server = Server::serve(command, tempfile::tempdir().unwrap(), &[flag]);
        assert!(server.request("POST", "/v3/kv/put", r#"{"key":"L2E="}"#).starts_with("HTTP/1.1 200"));
        for path in ["/v2/keys/a", "/%762/keys/a", "/v2/members", "/v2/auth/users", "/v2/stats/self"] {
            assert!(server.request("GET", path, "").starts_with("HTTP/1.1 404"), "{flag}: {path}");
        }
        for words in [["get", "/a"], ["export", "/"], ["member", "list"], ["user", "list"]] {
            let said = output(patient_client(), &[["--endpoints", &server.url], words].concat());
            assert!(said.contains("this command needs the v2 API"), "{words:?}: {said}");
        }
    }
}

#[test]
fn enabling_authentication_closes_the_store_and_warns_if_guests_were_granted_all_keys() {
    const REMEDY: &str = "role revoke guest --path '/*' --readwrite";

    let mut server = Server::spinney(&[]);
    let flags = format!("--endpoints {} --timeout 30s --total-timeout 30s -u root:pw", server.url);
    let stderr_of = |words: &str| {
        let output = spinney().args(flags.split(' ')).args(words.split(' ')).run();
        assert!(output.status.success(), "{words}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    stderr_of("user add root:pw");
    assert_eq!(stderr_of("auth enable"), "");
    assert!(server.request("GET", "/v2/keys/", "").starts_with("HTTP/1.1 401"));
    stderr_of(&REMEDY.replace('\'', ""));

    stderr_of("role grant guest --path /* --readwrite");
    stderr_of("auth disable");
    assert!(stderr_of("auth enable").contains(REMEDY));
    server.log_until(REMEDY);
    assert!(server.request("GET", "/spinney/v1/whoami", "").contains(r#""open":true"#));

    stderr_of(&REMEDY.replace('\'', ""));
    assert!(server.request("GET", "/v2/keys/", "").starts_with("HTTP/1.1 401"));
    assert!(!server.request("GET", "/spinney/v1/whoami", "").contains("open"));
    assert_eq!(stderr_of("auth disable") + &stderr_of("auth enable"), "");
}

#[test]
fn all_apis_report_one_version() {
    let server = Server::spinney(&[]);
    assert!(
        server.request("GET", "/version", "").ends_with(r#"{"etcdserver":"3.6.0","etcdcluster":"3.6.0"}"#)
    );
    assert!(server.request("POST", "/v3/maintenance/status", "{}").contains(r#""version":"3.6.0""#));
    assert!(server.request("GET", "/metrics", "").contains(r#"server_version="3.6.0""#));
}

#[test]
fn the_shortest_lease_is_three_election_timeouts() {
    let server = Server::spinney(&["--listen-peer-urls=http://127.0.0.1:0", "--election-timeout=1000"]);
    let lease = server.request("POST", "/v3/lease/grant", r#"{"TTL":1}"#);
    assert!(lease.contains(r#""TTL":"3""#), "{lease}");
}

#[test]
fn flags_that_change_what_clients_get_are_obeyed() {
    let server =
        Server::spinney(&["--max-txn-ops=200", "--max-request-bytes=6000", "--quota-backend-bytes=-1"]);
    let txn = |count| {
        let puts: Vec<_> = (0..count).map(|n| format!(r#"{{"request_put":{{"key":"a{n:03}"}}}}"#)).collect();
        server.request("POST", "/v3/kv/txn", &format!(r#"{{"success":[{}]}}"#, puts.join(",")))
    };
    assert!(txn(200).starts_with("HTTP/1.1 200"));
    assert!(txn(201).contains("too many operations"));

    let large = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "AAAA".repeat(2001));
    assert!(server.request("POST", "/v3/kv/put", &large).contains("request is too large"));

    let server = Server::spinney(&["--enable-grpc-gateway=false"]);
    assert!(server.request("POST", "/v3/kv/put", &large).starts_with("HTTP/1.1 404"));
}

#[test]
fn probes_respond_as_in_etcd() {
    let server = Server::spinney(&[]);
    for (method, path, body) in [
        ("GET", "/readyz", "ok\n"),
        ("GET", "/livez?verbose", "[+]serializable_read ok\nok\n"),
        ("GET", "/livez?verbose&exclude=other&exclude=serializable_read", "ok\n"),
        ("GET", "/readyz/non_learner?verbose=1", "[+]non_learner ok\nok\n"),
        ("GET", "/livez/non_learner", "404 page not found\n"),
        ("PUT", "/readyz", "Method Not Allowed\n"),
    ] {
        let response = server.request(method, path, "");
        assert_eq!(response.split_once("\r\n\r\n").unwrap().1, body, "{path}");
    }
}

/// All flags of etcd 3.4, with their default values.
pub(crate) const ETCD_FLAGS: &str = "\
    --advertise-client-urls=http://localhost:2379 --auth-token=simple --auth-token-ttl=300 --auto-compaction-mode=periodic \
    --auto-compaction-retention=0 --auto-tls=false --backend-batch-interval=0s --backend-batch-limit=0 --bcrypt-cost=10 \
    --cert-file= --cipher-suites= --client-cert-allowed-hostname= --client-cert-auth=false --client-crl-file= --cors=* \
    --debug=false --discovery= --discovery-fallback=proxy --discovery-proxy= --discovery-srv= --discovery-srv-name= \
    --election-timeout=1000 --enable-pprof=false --enable-v2=false --experimental-backend-bbolt-freelist-type=array \
    --experimental-compaction-batch-limit=1000 --experimental-corrupt-check-time=0s \
    --experimental-enable-lease-checkpoint=false --experimental-enable-v2v3= --experimental-initial-corrupt-check=false \
    --experimental-peer-skip-client-san-verification=false --experimental-warning-apply-duration=100ms \
    --experimental-watch-progress-notify-interval=10m --force-new-cluster=false --grpc-keepalive-interval=2h \
    --grpc-keepalive-min-time=5s --grpc-keepalive-timeout=20s --heartbeat-interval=100 --host-whitelist=* \
    --initial-advertise-peer-urls=http://localhost:2380 --initial-cluster=default=http://localhost:2380 \
    --initial-cluster-state=new --initial-cluster-token=etcd-cluster --initial-election-tick-advance=true --key-file= \
    --listen-client-urls=http://localhost:0 --listen-metrics-urls= --listen-peer-urls=http://localhost:0 --log-level=info \
    --log-outputs=default --log-package-levels= --logger=capnslog --max-concurrent-streams=4294967295 \
    --max-request-bytes=1572864 --max-snapshots=5 --max-txn-ops=128 --max-wals=5 --metrics=basic --name=default \
    --peer-auto-tls=false --peer-cert-allowed-cn= --peer-cert-allowed-hostname= --peer-cert-file= \
    --peer-client-cert-auth=false --peer-crl-file= --peer-key-file= --peer-trusted-ca-file= --pre-vote=false --proxy=off \
    --proxy-dial-timeout=1000 --proxy-failure-wait=5000 --proxy-read-timeout=0 --proxy-refresh-interval=30000 \
    --proxy-write-timeout=5000 --quota-backend-bytes=0 --snapshot-count=100000 --strict-reconfig-check=true \
    --trusted-ca-file= --wal-dir=";

#[test]
fn all_flags_of_etcd_are_accepted_with_their_defaults() {
    let flags: Vec<_> = ETCD_FLAGS.split(' ').collect();
    let server = Server::spinney(&flags);
    assert!(server.request("GET", "/version", "").contains("etcdserver"));
    server.signal("TERM");
    assert_eq!(server.wait().0.code(), Some(0));

    let Some(etcd) = installed("etcd") else { return skipped("etcd") };
    let help = Command::new(etcd).arg("--help").run();
    let help = String::from_utf8([help.stdout, help.stderr].concat()).unwrap();
    let named = help.lines().filter_map(|line| line.trim_start().strip_prefix("--")?.split(' ').next());
    let unknown: Vec<_> = named
        .filter(|name| {
            *name != "data-dir" && !flags.iter().any(|flag| flag[2..].split('=').next() == Some(name))
        })
        .collect();
    assert!(help.contains("--wal-dir") && unknown.is_empty(), "{unknown:?}");
}

#[test]
fn environment_variables_follow_the_rules_of_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = spinney();
    command.args(["serve", "--listen-client-urls", "http://localhost:0", "--cors", "nonsense", "--data-dir"]);
    command.arg(directory.path().join("data")).env("ETCD_ENABLE_PPROF", "1").env("ETCD_PRE_VOTE", "F");
    for empty in
        ["NAME", "CERT_FILE", "DATA_DIR", "INITIAL_CLUSTER_STATE", "CLIENT_CERT_AUTH", "WAL_DIR", "DEBUG"]
    {
        command.env(format!("ETCD_{empty}"), "");
    }
    command.env("ETCD_DATADIR", "x").env("ETCD_WATCH_KEY", "/of-exec-watch").env("ETCDCTL_API", "2");
    // As flags, these are refused, or need a boolean.
    command.env("ETCD_ADDR", "h:1").env("ETCD_FORCE", "x");
    let output = command.run();
    let said = String::from_utf8(output.stderr).unwrap();
    let ignored = ["ADDR", "DATADIR", "FORCE"]
        .map(|name| format!("spinney: note: ETCD_{name} is ignored: there is no such flag\n"));
    let expected = "spinney: note: --enable-pprof is ignored: the server has no profiler\n";
    assert!(said.starts_with(&format!("{expected}{}--cors: \"nonsense\" ", ignored.concat())), "{said}");
}

#[test]
fn environment_variables_set_flags() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = spinney();
    command.arg("serve").env("ETCD_DATA_DIR", directory.path().join("data"));
    command.env("ETCD_INITIAL_CLUSTER", "b=http://h:1,c=http://h:2").env("ETCD_NAME", "a");
    let said = String::from_utf8(command.run().stderr).unwrap();
    assert!(said.contains("--initial-cluster lacks this member, a"), "{said}");
}

#[test]
fn directories_and_ports_in_use_and_directories_of_etcd_are_rejected() {
    let server = Server::spinney(&[]);
    let second = |data: &std::path::Path| {
        let mut command = spinney();
        command.args(["serve", "--listen-client-urls", "http://127.0.0.1:0", "--data-dir"]).arg(data);
        let output = command.run();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8(output.stderr).unwrap()
    };
    let said = second(&server.data());
    assert!(said.contains("is a server running on it?"), "{said}");

    let foreign = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(foreign.path().join("member/snap")).unwrap();
    let said = second(foreign.path());
    assert!(said.contains("is a data directory of etcd, which Spinney cannot read"), "{said}");

    let mut command = spinney();
    command
        .args(["serve", "--listen-client-urls", &server.url, "--data-dir"])
        .arg(server.scratch().join("other"));
    let said = String::from_utf8(command.run().stderr).unwrap();
    assert!(said.contains("another program uses the port"), "{said}");
}

#[test]
fn the_list_of_members_has_the_names_and_urls_in_the_flags() {
    let flags = [
        "--name",
        "n1",
        "--advertise-client-urls",
        "http://db.example.com:2379",
        "--cors",
        "http://a.example:80",
    ];
    let server = Server::spinney(&flags);
    let members = server.request("GET", "/v2/members", "");
    assert!(members.contains("\"name\":\"n1\""), "{members}");
    assert!(members.contains("\"clientURLs\":[\"http://db.example.com:2379\"]"), "{members}");
    assert!(members.contains("\"peerURLs\":[\"http://127.0.0.1:9\"]"), "{members}");
    assert!(!members.to_ascii_lowercase().contains("access-control-allow-origin: *"), "{members}");
}

/// Runs a command, and returns its stdout and stderr.
fn output(mut command: Command, words: &[&str]) -> String {
    let output = command.args(words).run();
    String::from_utf8(output.stdout).unwrap() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
#[ignore = "long"]
fn the_classic_session_with_curl_and_etcdctl() {
    let Some(curl) = installed("curl") else { return skipped("curl") };
    let server = Server::spinney(&[]);
    let curl = |words: &[&str], path: &str| {
        let mut command = Command::new(&curl);
        command.args(["-s", "--noproxy", "*"]).args(words);
        output(command, &[&format!("{}{path}", server.url)])
    };
    let client = || {
        let mut command = etcdctl().unwrap_or_else(spinney);
        command.env("ETCDCTL_ENDPOINTS", &server.url).args(LONG_TIMEOUTS);
        command
    };
    assert_eq!(output(client(), &["set", "/message1", "Book1"]), "Book1\n");
    assert_eq!(output(client(), &["get", "/message1"]), "Book1\n");
    let response = curl(&["-XPUT", "-d", "value=Book2"], "/v2/keys/message2");
    assert!(
        response.starts_with(r#"{"action":"set","node":{"key":"/message2","value":"Book2""#),
        "{response}"
    );
    assert_eq!(output(client(), &["mkdir", "/foo-service"]), "");
    assert_eq!(output(client(), &["set", "/foo-service/container1", "localhost:1111"]), "localhost:1111\n");
    assert_eq!(output(client(), &["ls", "/foo-service"]), "/foo-service/container1\n");
    // Index of the next write, because its key may have expired by the time that the command returns.
    let index = (server.index() + 1).to_string();
    assert_eq!(output(client(), &["set", "/foo", "I'm expiring", "--ttl", "1"]), "I'm expiring\n");
    assert_eq!(output(client(), &["-o", "simple", "watch", "--after-index", &index, "/foo"]), "\n");
    let gone = output(client(), &["get", "/foo"]);
    assert!(gone.starts_with("Error:  100: Key not found (/foo) ["), "{gone}");
    let response = curl(&[], "/v2/keys/none");
    assert!(
        response.starts_with(r#"{"errorCode":100,"message":"Key not found","cause":"/none","index":"#),
        "{response}"
    );
    assert_eq!(output(client(), &["rm", "--recursive", "/foo-service"]), "");
    assert!(output(client(), &["cluster-health"]).ends_with("cluster is healthy\n"));
}

#[test]
fn host_whitelist_refuses_other_hosts_and_names_the_flag() {
    let server = Server::spinney(&["--host-whitelist", "localhost,db.example"]);
    assert!(server.request("GET", "/version", "").starts_with("HTTP/1.1 200"));
    let refused = server.request("PUT", "http://other.example/v2/keys/a", "value=1");
    assert!(refused.starts_with("HTTP/1.1 421") && refused.contains("--host-whitelist"), "{refused}");
}

#[test]
fn the_cli_reaches_a_server_under_a_name_that_a_browser_may_not_use() {
    let server = Server::spinney(&[]);
    let refused = server.request("PUT", "http://db.example.com/v2/keys/a", "value=1");
    assert!(refused.starts_with("HTTP/1.1 421"), "{refused}");

    // With the server as its proxy, the CLI sends the name without resolving it.
    let mut command = patient_client();
    command.env("HTTP_PROXY", &server.url).env_remove("NO_PROXY").env_remove("no_proxy");
    let output = command.args(["--endpoints", "http://db.example.com", "set", "/a", "1"]).run();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn client_certificates_are_required_at_every_port_or_nothing_starts() {
    let tls = ["--cert-file=a", "--key-file=b", "--trusted-ca-file=c"];
    for urls in [
        &["--client-cert-auth", "--listen-client-urls=https://localhost:0,http://localhost:0"][..],
        &["--listen-client-urls=http://localhost:0"],
        &["--listen-client-urls=https://localhost:0", "--listen-client-http-urls=http://localhost:0"],
    ] {
        let said = refused(&[&tls[..], urls].concat());
        assert!(said.contains("http://localhost:0 would serve clients without one"), "{urls:?}: {said}");
    }

    let proxy = ["proxy", "--endpoints=http://127.0.0.1:9", "--listen-client-urls=http://localhost:0"];
    let said = String::from_utf8(spinney().args(proxy).arg("--client-cert-auth").run().stderr).unwrap();
    assert!(said.contains("--client-cert-auth requires certificates"), "{said}");
}

#[test]
fn a_misspelled_restriction_in_the_config_file_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "client-transport-security:\n  client-cert-aut: true\n").unwrap();
    let said = refused(&["--config-file", file.path().to_str().unwrap()]);
    assert!(said.contains("client-transport-security has no option client-cert-aut"), "{said}");
}

#[test]
fn a_server_does_not_start_empty_in_place_of_etcd() {
    let directory = crate::support::directory();
    std::fs::create_dir_all(directory.path().join("n1.etcd/member/snap")).unwrap();
    let serve = || {
        let mut command = spinney();
        command.args(["serve", "--name=n1", "--listen-client-urls=http://127.0.0.1:0"]);
        command.current_dir(directory.path());
        command
    };
    for _ in 0..2 {
        let said = String::from_utf8(serve().run().stderr).unwrap();
        assert!(
            said.contains("n1.etcd is a data directory of etcd") && said.contains("--data-dir"),
            "{said}"
        );
    }

    // Once the server has a store of its own, it needs the flag no longer.
    serve().arg("--data-dir=n1.spinney").launch_with_log().wait_for_url();
    serve().launch_with_log().wait_for_url();
}

#[test]
fn by_default_a_new_cluster_waits_for_all_its_members() {
    let directory = crate::support::directory();
    let peers = crate::support::addresses::free_addresses(3);
    let mut command = spinney();
    command
        .args(["serve", "--name=n1", "--listen-client-urls=http://127.0.0.1:0"])
        .current_dir(directory.path());
    command.arg(format!("--listen-peer-urls={}", peers[0]));
    command.arg(format!("--initial-cluster=n1={},n2={},n3={}", peers[0], peers[1], peers[2]));
    command.launch_with_log().log_until("waiting until another member has a cluster, or all are new");
}

#[test]
fn a_missing_role_is_not_granted() {
    let server = Server::spinney(&[]);
    let run = |words: &str| patient_client().args(["--endpoints", &server.url]).args(words.split(' ')).run();
    assert!(run("user add bob:p").status.success() && run("role add a").status.success());
    for (roles, why) in [("a --roles b", "Role b does not exist"), ("a,b", "Repeat --roles")] {
        let Output { status, stderr, .. } = run(&format!("user grant bob --roles {roles}"));
        assert!(!status.success() && String::from_utf8_lossy(&stderr).contains(why), "{roles}");
    }
    assert_eq!(run("user get bob").stdout, b"User: bob\nRoles: \n");
}
