//! The transcripts of docs/guides/coming-from-etcd.md and README.md, with the real etcdctl.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::json;

use crate::servers::{Server, clear_variables, installed};
use crate::skipped;
use crate::support::run::Run as _;
use crate::support::transcripts::{Step, transcript};
use crate::support::v3_client::{Client, b64};
use crate::support::{becomes_true, wait_until};

const PAGE: &str = "docs/guides/coming-from-etcd.md";

/// The id of the lease on the page.
const LEASE: &str = "694d7a3b1c2e0f05";

/// Runs the commands of a page, as a reader would.
struct Reader<'a> {
    /// Texts of the page, each with its replacement in this run.
    replacements: Vec<(&'static str, String)>,
    /// The server that commands use by default.
    server: &'a Server,
}

/// A command that runs until it is dropped, in a process group of its own.
struct Job(Child);

impl Job {
    fn start(mut shell: Command, output: &Path) -> Self {
        std::os::unix::process::CommandExt::process_group(&mut shell, 0);
        Self(shell.stdin(Stdio::null()).stdout(File::create(output).unwrap()).spawn().unwrap())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        Command::new("kill").args(["-s", "KILL", "--", &format!("-{}", self.0.id())]).run();
        let _ = self.0.wait();
    }
}

impl<'a> Reader<'a> {
    fn new(server: &'a Server) -> Self {
        let address = server.url.strip_prefix("http://").unwrap().to_owned();
        Self { replacements: vec![("127.0.0.1:2379", address)], server }
    }

    fn follow(&mut self, steps: &[Step]) {
        let output = self.server.scratch().join("output");
        for (place, (command, printed)) in steps.iter().enumerate() {
            let mut shell = self.shell(command);
            let mut run = || {
                let output = shell.run();
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
            };
            if steps.get(place + 1).is_some_and(|(next, _)| next == "^C") {
                let _job = Job::start(shell, &output);
                becomes_true(|| fs::read_to_string(&output).unwrap() == *printed);
                assert_eq!(fs::read_to_string(&output).unwrap(), *printed, "{command}");
            } else if command != "^C" {
                let said = run();
                if command.contains("lease grant") {
                    self.replacements.push((LEASE, said.split(' ').nth(1).unwrap().to_owned()));
                }
                assert_eq!(said, self.here(printed), "{command}");
            }
        }
    }

    fn here(&self, text: &str) -> String {
        self.replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    /// Returns a shell for `command`, whose programs wait long enough for a busy machine.
    fn shell(&self, command: &str) -> Command {
        let functions = self.here(
            r#"spinney() { "$PROGRAM" --endpoints http://127.0.0.1:2379 --timeout 1m --total-timeout 1m "$@"; }
            etcdctl() { command etcdctl --endpoints 127.0.0.1:2379 --dial-timeout 1m --command-timeout 1m "$@"; }"#,
        );
        let mut shell = Command::new("bash");
        clear_variables(&mut shell);
        shell.env("PROGRAM", env!("CARGO_BIN_EXE_spinney"));
        shell.args(["-c", &format!("{functions}\n{}", self.here(command))]);
        shell
    }
}

#[test]
#[ignore = "long"]
fn the_sessions_with_etcdctl_are_correct() {
    if installed("etcdctl").and(installed("curl")).is_none() {
        return skipped("etcdctl, or curl");
    }
    for (page, title) in [(PAGE, "A session"), ("README.md", "With etcd's clients")] {
        Reader::new(&Server::spinney(&[])).follow(&transcript(page, title));
    }
}

#[test]
fn an_existing_store_gets_v3_by_the_flag_that_the_refusal_names() {
    let read = |server: &Server| Client::grpc(server.address()).call("kv/range", json!({"key": b64("/a")}));
    let restart = |server: Server, flags| {
        server.signal("TERM");
        Server::spinney_in(server.wait().2, flags)
    };
    let server = Server::spinney(&["--enable-v3=false"]);
    server.request("PUT", "/v2/keys/a", "value=1");
    let server = restart(server, &[]);
    let refusal = read(&server).unwrap_err();
    assert!(refusal.code == 9 && refusal.message.contains("--enable-v3"), "{refusal:?}");

    let server = restart(server, &["--enable-v3"]);
    wait_until("v3 is enabled", || read(&server).is_ok());
    let existing = json!([{"key": b64("/a"), "create_revision": "1", "mod_revision": "1", "version": "1", "value": b64("1")}]);
    assert_eq!(read(&restart(server, &[])).unwrap()["kvs"], existing);
}
