//! Transcripts in the manual that run several servers on fixed ports. Each server has a terminal of its own, so
//! these tests start the servers themselves, and compare their logs.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::servers::spinney;
use crate::support::addresses::{exclusive_host, unique_host};
use crate::support::launcher::{Launch as _, Process, signal_process};
use crate::support::run::{Run as _, wait_for_exit};
use crate::support::transcripts::{Step, transcript};
use crate::support::{becomes_true, directory, wait_until};

/// Address of the servers in the manual. The test replaces it by one of its own, and keeps the ports.
const HOST: &str = "127.0.0.1";

/// Page and title of a section.
type Section = (&'static str, &'static str);

const START: Section = ("docs/guides/cluster.md", "On one machine");

/// Returns the transcript of a section. `here` replaces the addresses.
fn steps((page, title): Section, here: impl Fn(&str) -> String) -> Vec<Step> {
    let steps = transcript(page, title);
    steps.iter().map(|(command, printed)| (here(command), here(printed))).collect()
}

/// Lines that only some runs print: for entries that are not known to be committed, for members that look for one
/// that was replaced, for short problems on a busy machine, for members that start late, for the time of a
/// backup, and for the v3 API, which a new cluster gets with its last member. The manual also omits the version.
const OCCASIONAL: [&str; 13] = [
    "this is Spinney ",
    // This depends on the machine.
    "the volume of the data directory has ",
    "the v3 API is ",
    "at the end of its log that may not have been committed",
    // A member that starts slowly logs what it is waiting for, and the reason depends on the timing.
    "waiting for ",
    "waiting to ",
    "waiting until another member has a cluster",
    "a majority of the members has answered",
    "the address belongs to another member",
    " problem: ",
    " resolved after ",
    "saved: ",
    "the leader is ",
];

/// Lines of each start and stop of a member. The manual shows them once.
const ROUTINE: [&str; 6] = [
    " is open: ",
    "and serves members on",
    "the web page is at",
    "serves clients on",
    "SIGINT: stopping",
    "stopped at index",
];

/// Returns `log` without routine lines, unless the page shows them.
fn as_shown(log: &str, printed: &str) -> String {
    let is_routine = |text: &str| ROUTINE.iter().any(|routine| text.contains(routine));
    log.split_inclusive('\n').filter(|line| is_routine(printed) || !is_routine(line)).collect()
}

/// Masks the parts of an output that differ between runs: the cluster id, which depends on the addresses, the
/// leader, terms, and indexes, since each election may add an entry. Removes occasional lines.
fn comparable(text: &str) -> String {
    let mut words = Vec::new();
    let is_in_all_runs = |line: &&str| !OCCASIONAL.iter().any(|text| line.contains(text));
    for line in text.lines().filter(is_in_all_runs) {
        let mut before = "";
        for word in line.split(' ') {
            words.push(match word {
                id if before == "cluster" && id.ends_with(',') => "ID,",
                id if ["cluster", "cluster:"].contains(&before) && id.len() > 20 => "ID",
                _ if before == "index" || before == "term" => "INDEX",
                word if is_large_number(word.trim_end_matches([';', ',', ':'])) => "INDEX",
                "isLeader=true" | "isLeader=false" => "isLeader=?",
                word => word,
            });
            before = word;
        }
        words.push("\n");
    }
    words.join(" ")
}

/// Whether `word` is an index, or the id of a member that joined at one: 4 or more, maybe in hexadecimal digits.
fn is_large_number(word: &str) -> bool {
    word.contains(|c: char| c.is_ascii_digit())
        && u64::from_str_radix(word, 16).is_ok_and(|number| number > 3)
}

/// A running server, and the path of its log.
struct Serving(Process, std::path::PathBuf);

impl Serving {
    fn start(words: &[&str], directory: &Path, variables: &[(String, String)], number: usize) -> Self {
        let log = directory.join(format!("{number}.log"));
        let mut command = spinney();
        command.args(words).current_dir(directory).envs(variables.iter().cloned());
        command.stdin(Stdio::null()).stderr(File::create(&log).unwrap());
        Self(command.launch(), log)
    }

    /// Waits until the server has started and its log is as printed, and shows the difference otherwise.
    fn assert_logs(&self, printed: &str) {
        let has_started = || self.said().contains("serves clients on");
        let log = || comparable(&as_shown(&self.said(), printed));
        let _ = becomes_true(|| has_started() && log() == comparable(printed));
        assert_eq!(log(), comparable(printed));
        assert!(has_started(), "{}", self.said());
    }

    /// Stops the server with SIGINT, as a terminal does.
    fn interrupt(&mut self) {
        signal_process(&self.0, "INT");
        assert!(wait_for_exit(&mut self.0).expect("it does not end").success());
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.1).unwrap()
    }
}

/// Runs the commands of the page, as a reader would.
struct Reader<'a> {
    directory: &'a Path,
    variables: Vec<(String, String)>,
    servers: Vec<Serving>,
    /// Number of started servers.
    started: usize,
    /// Lines on the page for the last servers that were started. They are complete when a quorum runs.
    unchecked: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(directory: &'a Path, host: &str) -> Self {
        let variables = vec![("ETCDCTL_ENDPOINTS".to_owned(), format!("http://{host}:2379"))];
        Self { directory, variables, servers: Vec::new(), started: 0, unchecked: Vec::new() }
    }

    /// Runs a command, and compares its output with the page.
    fn follow(&mut self, (command, printed): &Step) {
        let words: Vec<&str> = command.split(' ').collect();
        if !command.starts_with("spinney serve") {
            self.assert_logs();
        }
        match words[..] {
            ["export", ref assignments @ ..] => {
                for assignment in assignments {
                    let (name, value) = assignment.split_once('=').unwrap();
                    self.variables.push((name.to_owned(), value.to_owned()));
                }
            }
            ["unset", unset] => self.variables.retain(|(name, _)| name != unset),
            ["^C"] => {
                let mut first = self.servers.remove(0);
                let before = first.said().len();
                first.interrupt();
                assert_eq!(comparable(&as_shown(&first.said()[before..], printed)), comparable(printed));
            }
            ["spinney", "serve", ..] => {
                let server = Serving::start(&words[1..], self.directory, &self.variables, self.started);
                // An initial member opens its store only when the others run.
                let signs = ["and serves members on", "waiting until another member has a cluster"];
                let has_begun = becomes_true(|| signs.iter().any(|sign| server.said().contains(sign)));
                assert!(has_begun, "{command}: {}", server.said());
                self.servers.push(server);
                self.started += 1;
                self.unchecked.push(printed.clone());
            }
            ["spinney", ref words @ ..] => {
                // The manual shows the output after the members have found each other.
                let mut output = String::new();
                let _ = becomes_true(|| {
                    let mut command = spinney();
                    command.args(words).current_dir(self.directory).envs(self.variables.iter().cloned());
                    output = String::from_utf8(command.run().stdout).unwrap();
                    comparable(&output) == comparable(printed)
                });
                assert_eq!(comparable(&output), comparable(printed), "{command}");
            }
            _ => {
                let output = Command::new("sh").args(["-c", command]).current_dir(self.directory).run();
                assert_eq!(String::from_utf8(output.stdout).unwrap(), *printed, "{command}");
            }
        }
    }

    /// Compares the logs of the last servers that were started.
    fn assert_logs(&mut self) {
        let from = self.servers.len() - self.unchecked.len();
        self.servers[from..]
            .iter()
            .zip(&self.unchecked)
            .for_each(|(server, printed)| server.assert_logs(printed));
        self.unchecked.clear();
    }

    /// Starts the cluster of three members that the other sections begin with.
    fn start_cluster(&mut self, here: impl Fn(&str) -> String) {
        let start = steps(START, here);
        let (members, _) = start.split_at(4);
        assert!(members[3].0.contains(" --name n3"), "{members:?}");
        members.iter().for_each(|step| self.follow(step));
        self.assert_logs();
    }
}

#[test]
#[ignore = "long"]
fn the_transcripts_about_the_members_of_a_cluster_are_correct() {
    let Some(host) = exclusive_host() else { return };
    let directory = directory();
    let here = |text: &str| text.replace(HOST, &host);
    let mut reader = Reader::new(directory.path(), &host);
    reader.start_cluster(here);
    for step in &steps(("docs/guides/cluster.md", "Add, move and remove members"), here) {
        reader.follow(step);
    }
}

#[test]
#[ignore = "long"]
fn the_transcript_of_an_upgrade_is_correct() {
    let Some(host) = exclusive_host() else { return };
    let directory = directory();
    let here = |text: &str| text.replace(HOST, &host);
    let mut reader = Reader::new(directory.path(), &host);
    reader.start_cluster(here);
    steps(("docs/operations/upgrading.md", "Upgrade"), here).iter().for_each(|step| reader.follow(step));
}

#[test]
#[ignore = "long"]
fn the_secret_changes_as_described_if_a_flag_names_it() {
    change_the_secret(&["--peer-secret-file", "secret"], None);
}

#[test]
#[ignore = "long"]
fn the_secret_changes_as_described_if_a_variable_names_it() {
    change_the_secret(&[], Some(("ETCD_PEER_SECRET_FILE", "secret")));
}

fn change_the_secret(flags: &[&str], variable: Option<(&str, &str)>) {
    let Some(host) = exclusive_host() else { return };
    let directory = directory();
    let serve = [&["spinney serve"], flags].concat().join(" ");
    let here = |text: &str| text.replace(HOST, &host).replace("spinney serve", &serve);
    fs::write(directory.path().join("secret"), [7; 32]).unwrap();
    let mut reader = Reader::new(directory.path(), &host);
    reader.variables.extend(variable.map(|(name, value)| (name.to_owned(), value.to_owned())));
    reader.start_cluster(here);
    let commands = steps(START, here).into_iter().map(|(command, _)| command);
    let commands: Vec<_> = commands.filter(|command| command.starts_with("spinney serve")).take(3).collect();
    for step in &steps(("docs/operations/security.md", "Rotate the secret"), here) {
        reader.follow(step);
        if !step.0.starts_with("mv") && !step.0.starts_with("rm") {
            continue;
        }
        for command in &commands {
            reader.servers.remove(0).interrupt();
            let words: Vec<_> = command.split(' ').skip(1).collect();
            let server = Serving::start(&words, directory.path(), &reader.variables, reader.started);
            reader.servers.push(server);
            reader.started += 1;
            let health = || {
                let mut command = spinney();
                command.arg("cluster-health").envs(reader.variables.iter().cloned()).run().status.success()
            };
            wait_until("the cluster is healthy", health);
        }
    }
    let words: Vec<_> = commands[0].split(' ').skip(1).collect();
    reader.servers.remove(0).interrupt();
    fs::write(directory.path().join("secret"), [7; 32]).unwrap();
    let refused = Serving::start(&words, directory.path(), &reader.variables, reader.started);
    wait_until("the old secret is refused", || refused.said().contains("the secrets differ"));
}

#[test]
#[ignore = "long"]
fn the_transcript_of_a_backup_is_correct() {
    let Some(host) = exclusive_host() else { return };
    let directory = directory();
    let here = |text: &str| text.replace(HOST, &host);
    let mut reader = Reader::new(directory.path(), &host);
    reader.start_cluster(here);

    let steps = steps(("docs/operations/recovery.md", "Back up and restore"), here);
    assert!(steps.len() >= 9, "{steps:?}");
    for step in &steps {
        if step.0.contains(".snap --data-dir") {
            // The old cluster is stopped.
            reader.servers.iter_mut().for_each(Serving::interrupt);
            reader.servers.clear();
        }
        reader.follow(step);
    }
}

#[test]
#[ignore = "long"]
fn the_transcripts_of_a_cluster_and_its_recovery_are_correct() {
    let Some(host) = exclusive_host() else { return };
    let directory = directory();
    let here = |text: &str| text.replace(HOST, &host);
    let steps = [steps(START, here), steps(("tests/cli/transcripts.md", "Restart a member"), here)].concat();
    assert!(steps.len() >= 12, "{steps:?}");

    let mut reader = Reader::new(directory.path(), &host);
    steps.iter().for_each(|step| reader.follow(step));
    let Reader { variables, mut servers, .. } = reader;

    servers.iter_mut().for_each(Serving::interrupt);
    let steps = self::steps(("docs/operations/recovery.md", "Recover from quorum loss"), here);
    let [(command, printed)] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!(
        comparable(&recover(command, directory.path())),
        comparable(&printed.replace(CONFIRMED_PROMPT, RECOVER_PROMPT))
    );
    let mut words = self::steps(START, here);
    words.retain(|(command, _)| command.contains("serve --name n3"));
    let words: Vec<&str> = words[0].0.split(' ').skip(1).collect();
    let _alone = Serving::start(&words, directory.path(), &variables, servers.len());
    wait_until("the remaining member has its keys", || {
        let mut command = spinney();
        command.args(["--endpoints", &format!("http://{host}:22379"), "get", "--quorum", "/message1"]);
        command.run().stdout == b"Book2\n"
    });
}

/// The prompt of `spinney recover`, without and with the user's answer.
const RECOVER_PROMPT: &str = "Make a new cluster of this member alone? [y/N] ";
const CONFIRMED_PROMPT: &str = "Make a new cluster of this member alone? [y/N] y\n";

/// Runs `command` on a terminal, answers the prompt with yes, and returns the output. Without the program
/// `script`, which provides the terminal, the command runs with `--yes`.
fn recover(command: &str, directory: &Path) -> String {
    let program = spinney().get_program().to_str().unwrap().to_owned();
    let command = command.replacen("spinney", &program, 1);
    let terminal = Command::new("script")
        .args(["-qe", "--echo", "never", "-c", &command, "/dev/null"])
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let Ok(mut terminal) = terminal else {
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", &format!("{command} --yes")]).current_dir(directory).run();
        let said = String::from_utf8(output.stdout).unwrap();
        return said.replacen("\nn3.spinney is", &format!("\n{RECOVER_PROMPT}n3.spinney is"), 1);
    };
    terminal.stdin.take().unwrap().write_all(b"y\n").unwrap();
    let output = terminal.run();
    String::from_utf8(output.stdout).unwrap().replace("\r\n", "\n")
}

#[test]
#[ignore = "long"]
fn the_transcript_of_a_proxy_is_correct() {
    let directory = directory();
    let mut hosts = [unique_host(), unique_host(), unique_host()];
    hosts.sort_unstable();
    let Some(own) = exclusive_host() else { return };
    let here = |text: &str| {
        let text = (1..).zip(&hosts).fold(text.to_owned(), |text, (number, host)| {
            text.replace(&format!("10.0.0.{number}:"), &format!("{host}:"))
        });
        text.replace("localhost:", &format!("{own}:"))
    };
    let steps = steps(("docs/reference/cli.md", "A proxy"), here);
    let [(command, printed)] = &steps[..] else { panic!("{steps:?}") };

    let named: Vec<_> =
        (1..).zip(&hosts).map(|(number, host)| format!("n{number}=http://{host}:2380")).collect();
    let mut servers = Vec::new();
    for (number, host) in (1..).zip(&hosts) {
        let (name, clients, peers) =
            (format!("n{number}"), format!("http://{host}:2379"), format!("http://{host}:2380"));
        let words =
            ["serve", "--name", &name, "--listen-client-urls", &clients, "--listen-peer-urls", &peers];
        let variables = [("ETCD_INITIAL_CLUSTER".to_owned(), named.join(","))];
        servers.push(Serving::start(&words, directory.path(), &variables, number));
    }
    wait_until("all of them serve", || servers.iter().all(|server| server.said().contains("serves clients")));
    wait_until("all are known to each other", || {
        let mut command = spinney();
        command.args(["--endpoints", &format!("http://{}:2379", hosts[0]), "cluster-health"]);
        command.run().status.success()
    });
    let words: Vec<&str> = command.split(' ').skip(1).collect();
    let variables = [("ETCD_LISTEN_CLIENT_URLS".to_owned(), format!("http://{own}:2379"))];
    let proxy = Serving::start(&words, directory.path(), &variables, 0);
    proxy.assert_logs(printed);
    let mut set = spinney();
    let output =
        set.args(["--endpoints", &format!("http://{own}:2379"), "--no-sync", "set", "/a", "1"]).run();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "1\n");
}
