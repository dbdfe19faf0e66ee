//! Transcripts in the manual: each command is run, and its output compared.

use std::fs;
use std::path::Path;

use spinney::Store;

use crate::servers::{Server, patient_client, spinney};
use crate::support::run::Run as _;
use crate::support::transcripts::{Shell, transcript};

#[cfg(feature = "connect")]
#[test]
fn the_user_of_the_manual_has_the_permissions_of_a_mirror() {
    let server = Server::spinney(&[]);
    let steps = ["Users", "Users for mirrors"].map(|title| transcript("docs/operations/security.md", title));
    Shell::with_server(server.address()).play(&steps.concat());
    let connector = Store::connector([&server.url])
        .user("web", "PASSWORD")
        .request_timeout(crate::support::http_client::HANG_TIMEOUT);
    let store = connector.clone().mirror("/app").mirror("/jobs").connect().unwrap();
    assert!(store.lock("/jobs/nightly").try_acquire().wait().unwrap().is_some());
    let announced = store.announce("/app/web-1", "", std::time::Duration::from_secs(600));
    for refusal in
        [announced.unwrap_err(), store.set("/app/port", 80).unwrap_err(), connector.connect().unwrap_err()]
    {
        assert_eq!(refusal.kind(), spinney::error::ErrorKind::PermissionDenied, "{refusal}");
    }
}

#[test]
fn the_transcript_of_the_commands_is_correct() {
    let steps = transcript("tests/cli/transcripts.md", "A session");
    let ((serve, said), steps) = steps.split_first().unwrap();
    assert!(serve == "spinney serve --data-dir ./data" && said.contains("0 keys, index 3"), "{serve}");
    let server = Server::spinney(&[]);
    Shell::with_server(server.address()).play(steps);
}

#[test]
fn the_transcript_of_users_is_correct() {
    let server = Server::spinney(&[]);
    Shell::with_server(server.address()).play(&transcript("docs/operations/security.md", "Users"));
    let guest = patient_client().args(["--endpoints", &server.url, "get", "/app/port"]).run();
    assert!(!guest.status.success(), "a client without a password may read a key");
}

/// Returns the flags in a help text.
fn flags(help: &str) -> impl Iterator<Item = &str> {
    help.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'))
        .filter(|word| word.starts_with("--") && *word != "--help")
}

#[test]
fn the_manual_names_all_commands_and_all_flags_of_the_server() {
    let page = |name: &str| {
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name)).unwrap()
    };
    let help = |words: &[&str]| String::from_utf8(spinney().arg("help").args(words).run().stdout).unwrap();
    let main_help = help(&[]);
    let commands = crate::own::listed_commands(&main_help);
    assert!(commands.len() > 20, "{commands:?}");
    for command in commands {
        assert!(
            page("reference/cli.md").contains(&format!("`{command}`")),
            "docs/reference/cli.md lacks {command}"
        );
    }
    let pages = [
        "reference/cli.md",
        "guides/cluster.md",
        "operations/security.md",
        "reference/options.md",
        "reference/etcd-differences.md",
    ]
    .map(page)
    .concat();
    for flag in ["serve", "proxy"]
        .iter()
        .flat_map(|command| flags(&help(&[command])).map(str::to_owned).collect::<Vec<_>>())
    {
        assert!(
            ['`', ' ', '='].iter().any(|next| pages.contains(&format!("{flag}{next}"))),
            "no page names {flag}"
        );
    }
}
