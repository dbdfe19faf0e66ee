//! Options and messages that no session and no page of the manual shows. Most exist for scripts that were written for etcd.

use crate::own::{good, run};
use crate::servers::{Server, spinney};
use crate::serving::ETCD_FLAGS;
use crate::support::run::Run as _;

/// Flags of `serve` that `ETCD_FLAGS` does not have.
const MORE_SERVE_FLAGS: &str = "--peer-ca-file= --ca-file= --config-file= --gateway= --log-output=stderr";

#[test]
fn etcdctls_flags_are_accepted_with_empty_values() {
    let server = Server::spinney(&["--durability=process"]);
    let words = "--insecure-discovery --discovery-srv= --ca-file= --cert-file= --key-file= set /a 1";
    assert_eq!(good(&server, &Vec::from_iter(words.split(' '))), "1\n");
}

#[test]
fn a_standalone_store_has_no_separate_log_and_nothing_to_recover() {
    let server = Server::spinney(&["--durability=process"]);
    server.signal("TERM");
    let (_, _, directory) = server.wait();
    let [data, copy] = ["data", "copy"].map(|name| directory.path().join(name).display().to_string());
    let backup = ["backup", "--data-dir", &data, "--backup-dir", &copy];

    let (code, _, err) = run(spinney(), &[&backup[..], &["--wal-dir", &data]].concat(), "");
    assert!(code != 0 && err.contains("the log is part of the data directory"), "{err}");
    let (code, _, err) = run(spinney(), &[&backup[..], &["--with-v3"]].concat(), "");
    assert_eq!(code, 0, "{err}");

    let (_, _, err) = run(spinney(), &["recover", "--yes", &data], "");
    assert!(err.starts_with("there is nothing to recover"), "{err}");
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
