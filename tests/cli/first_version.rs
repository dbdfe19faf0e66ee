//! Commands and flags of the CLI's first version, and the environment variables of its server. Scripts use
//! them, so they must work in every later version.
//!
//! If a line fails, mend the CLI: a flag with a new name keeps the old one as an alias.

use crate::own::{Outcome, good, on, run};
use crate::servers::{Server, spinney};
use crate::serving::ETCD_FLAGS;
use crate::support::run::Run as _;

/// Commands that succeed on a new server, in this order. The first write has index 4.
const ONLINE: &str = r#"
    set --ttl 60 /a 1
    set --swap-with-index 4 --swap-with-value 1 /a 2
    mk --ttl 60 /b 1
    rm --with-index 6 --with-value 1 /b
    mk --in-order /queue 1
    update --ttl 60 /a 3
    get --sort --quorum /a
    get -q /a
    mkdir --ttl 60 /d
    updatedir --ttl 60 /d
    setdir --ttl 60 /e
    ls --sort --recursive --quorum -p /
    ls -r -q /
    tree --depth 2 --keys-only /
    edit /a
    export --format toml --with-ttl /
    export --format json /queue
    import --prune --yes --one-by-one --format json /i -
    import -y --format json /i -
    import --dry-run --format json /i -
    rm --dir --recursive /queue
    rm -r /i
    rmdir /d
    watch --recursive --after-index 3 /a
    watch -r --forever=false -f=false --after-index 3 /a
    cluster-health --forever=false -f=false
    member list
    role add r
    role grant --path /a --read r
    role grant --path /b --write r
    role grant --path /c --readwrite r
    role revoke --path /a --read r
    role revoke --path /b --write r
    role revoke --path /c --rw r
    role get r
    role list
    role remove r
    user list
    --no-sync --output simple --username root:secret --timeout 2s --total-timeout 5s --debug get /a
    --insecure-discovery --discovery-srv= -D= --ca-file= --cert-file= --key-file= -o simple get /a
    --version
    -v
"#;

/// Commands that fail after their flags are parsed, each with a part of its message.
const INCOMPLETE: &[(&str, &str)] = &[
    ("watch --forever --recursive --after-index 1", "key required"),
    ("watch -f -r", "key required"),
    ("exec-watch --recursive --after-index 1", "key and command to exec required"),
    ("exec-watch -r", "key and command to exec required"),
    ("user add", "Please provide a username"),
    ("user get", "Please provide a username"),
    ("user grant --roles r", "Please provide a username"),
    ("user revoke --roles r", "Please provide a username"),
    ("user passwd", "Please provide a username"),
    ("user remove", "Please provide a username"),
    ("auth enable x", "No arguments accepted"),
    ("auth disable x", "No arguments accepted"),
    ("member add", "Provide a name"),
    ("member update", "Provide an ID"),
    ("member remove", "Provide a single member ID"),
    (
        "backup --data-dir a --backup-dir b --wal-dir a --backup-wal-dir b",
        "the log is part of the data directory",
    ),
    (
        "proxy --readonly --client-cert-auth --trusted-ca-file a --cert-file b --key-file c --proxy-refresh-interval 1 \
         --proxy-failure-wait 1 --proxy-dial-timeout 1 --listen-client-urls nonsense",
        "--listen-client-urls",
    ),
];

/// Commands for the data directory of a server that has stopped.
const OFFLINE: &str = "
    backup --data-dir DATA --backup-dir COPY --with-v3
    export --data-dir DATA /
    import --data-dir DATA --yes --format json / -
";

/// Flags of `serve` that `ETCD_FLAGS` does not have.
const MORE_SERVE_FLAGS: &str = "--peer-ca-file= --ca-file= --config-file= --gateway= --log-output=stderr";

/// Runs a command whose arguments have no spaces. The editor changes nothing.
fn play(server: &str, line: &str) -> Outcome {
    let mut command = spinney();
    command.env("EDITOR", "true").env("VISUAL", "true").args(["--endpoints", server]);
    run(command, &line.split_whitespace().collect::<Vec<_>>(), r#"{"x":"1"}"#)
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

#[test]
#[ignore = "long"]
fn commands_and_their_flags_are_accepted() {
    let server = Server::spinney(&["--durability=process", "--log-output=stderr"]);
    for line in lines(ONLINE) {
        let (code, out, err) = play(&server.url, line);
        assert_eq!(code, 0, "{line}: {out}{err}");
    }
    for (line, message) in INCOMPLETE {
        let (code, out, err) = play(&server.url, line);
        assert!(code != 0 && err.contains(message), "{line}: {out}{err}");
    }

    let url = server.url.clone();
    server.signal("TERM");
    let (_, _, directory) = server.wait();
    let [data, copy] = ["data", "copy"].map(|name| directory.path().join(name).display().to_string());
    for line in lines(OFFLINE) {
        let (code, out, err) = play(&url, &line.replace("DATA", &data).replace("COPY", &copy));
        assert_eq!(code, 0, "{line}: {out}{err}");
    }
    for flag in ["--yes", "-y", "--dry-run"] {
        let (_, _, err) = play(&url, &format!("recover {flag} {data}"));
        assert!(err.starts_with("there is nothing to recover"), "{flag}: {err}");
    }
}

#[test]
fn an_export_with_ttl_has_only_keys_and_values() {
    let server = Server::spinney(&["--durability=process"]);
    good(&server, &["set", "--ttl", "60", "/a", "1"]);
    good(&server, &["set", "/_hidden", "2"]);
    let (code, out, err) = on(&server, &["export", "--with-ttl", "/"]);
    assert_eq!((code, out.as_str()), (0, "{\n  \"a\": \"1\"\n}\n"));
    assert!(err.contains("1 key will not expire after an import"), "{err}");
}

#[test]
fn variables_of_serve_are_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = spinney();
    for flag in ETCD_FLAGS.split(' ').chain(MORE_SERVE_FLAGS.split(' ')) {
        let (name, value) = flag.trim_start_matches("--").split_once('=').unwrap();
        command.env(format!("ETCD_{}", name.replace('-', "_").to_uppercase()), value);
    }
    // An invalid flag stops the server after it has read the variables.
    command.env("ETCD_DATA_DIR", directory.path().join("data")).args(["serve", "--cors", "nonsense"]);
    let log = String::from_utf8(command.run().stderr).unwrap();
    assert!(log.contains("\n--cors: \"nonsense\"") && !log.contains("there is no such flag"), "{log}");
}
