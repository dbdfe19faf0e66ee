//! Runs the commands for v2 in docs/guides/coming-from-etcd.md as they are printed, and compares their output.

use std::fs;
use std::time::Duration;

use crate::own::good;
use crate::servers::{Server, installed, spinney};
use crate::skipped;
use crate::support::run::Run as _;
use crate::support::transcripts::{Shell, Step, transcript};
use crate::support::{now, wait_until};

const PAGE: &str = "docs/guides/coming-from-etcd.md";

/// Maximum time during which writes may fail. The page has the time for an idle machine.
const LOCKED_MAX: Duration = Duration::from_secs(10);

/// Beginnings of the lines that commands print only for etcd.
const ONLY_WITH_ETCD: [&str; 2] = ["omitted hidden keys", "warning: the history"];

/// Replaces numbers, which differ from run to run: indexes, and how many changes there are. A lock that has
/// lost a second of its TTL is one more change.
fn comparable(text: &str) -> String {
    let text = text.replace("changes made", "change made");
    let is_index = |word: &str| word.trim_end_matches(',').parse::<u64>().is_ok();
    let words = text.split(' ').flat_map(|word| word.split_inclusive('\n'));
    words.map(|word| if is_index(word.trim_end()) { "INDEX " } else { word }.to_owned() + " ").collect()
}

/// A migration from `old`, which is etcd or another server of this version.
struct Migration {
    shell: Shell,
    old: Server,
    new: Server,
    is_from_etcd: bool,
}

impl Migration {
    fn new(old: Server, is_from_etcd: bool) -> Self {
        for words in [
            &["set", "/app/port", "8080"][..],
            &["set", "/app/name", "oak"],
            &["mk", "--ttl", "600", "/lock", "me"],
            &["mk", "--in-order", "/queue", "first"],
            &["mk", "--in-order", "/queue", "second"],
        ] {
            good(&old, words);
        }
        let new = Server::spinney(&[]);

        let mut shell = Shell::start();
        shell.mask(comparable);
        shell.replace("http://10.0.0.1:2379", &old.url);
        shell.replace("http://10.0.0.2:2379", &new.url);
        shell.run(&format!("export OLD={} NEW={} ETCD_DATA_DIR={}", old.url, new.url, old.data().display()));
        Self { shell, old, new, is_from_etcd }
    }

    /// Runs the steps that apply to the old server.
    fn play(&mut self, steps: &[Step]) {
        for (command, printed) in steps {
            // These steps are about the files of etcd, and about hidden keys, which etcd cannot list.
            if !self.is_from_etcd && command.starts_with("grep ") {
                continue;
            }
            let is_printed = |line: &&str| {
                self.is_from_etcd || !ONLY_WITH_ETCD.iter().any(|start| line.starts_with(start))
            };
            let printed: String = printed.split_inclusive('\n').filter(is_printed).collect();
            if command.contains("--dry-run") {
                // On a busy machine, the lock loses seconds of its TTL while both stores are compared.
                self.shell.expect(command, &printed);
            } else {
                self.shell.assert_prints(command, &printed);
            }
        }
    }
}

/// Splits the commands of a section. Each part starts with the first command that contains one of `beginnings`.
fn parts<const N: usize>(page: &str, title: &str, beginnings: [&str; N]) -> [Vec<Step>; N] {
    let mut steps = transcript(page, title);
    let mut parts = beginnings.map(|beginning| {
        let start = steps.iter().position(|(command, _)| command.contains(beginning));
        let rest = steps.split_off(start.unwrap_or_else(|| panic!("no command has {beginning}")));
        std::mem::replace(&mut steps, rest)
    });
    parts.rotate_left(1);
    parts[N - 1] = steps;
    parts
}

fn migrate_and_roll_back(old: Server, is_from_etcd: bool) {
    let mut moved = Migration::new(old, is_from_etcd);
    let [copy, prepare, lock, _proxy] =
        parts(PAGE, "v2: move the keys", ["export --all", "user add root", "auth enable", "proxy"]);
    moved.play(&copy);

    good(&moved.old, &["role", "add", "editor"]);
    good(&moved.old, &["role", "grant", "editor", "--path", "/app/*", "--readwrite"]);
    good(&moved.old, &["set", "/_coreos.com/machine", "1"]);
    if installed("curl").is_some() {
        moved.play(&transcript(PAGE, "v2: users, roles and hidden keys"));
    } else {
        skipped("curl");
    }

    moved.play(&prepare);
    good(&moved.old, &["set", "/app/port", "9090"]);
    good(&moved.old, &["rm", "/app/name"]);
    good(&moved.old, &["mk", "--in-order", "/queue", "third"]);
    moved.play(&lock);
    good(&moved.new, &["mk", "--in-order", "/queue", "fourth"]);
    let jobs = good(&moved.new, &["export", "/queue"]);
    let order = ["first", "second", "third", "fourth"].map(|job| jobs.find(job).unwrap());
    assert!(order.is_sorted(), "{jobs}");

    (0..30).for_each(|n| drop(good(&moved.new, &["set", "/app/port", &n.to_string()])));
    let [copy, lock] =
        parts("tests/cli/transcripts.md", "v2: return to etcd", ["export --all", "auth enable"]);
    moved.play(&copy);
    good(&moved.new, &["set", "/app/port", "the last value"]);
    moved.play(&lock);
    good(&moved.old, &["set", "/app/port", "after all"]);
}

#[test]
#[ignore = "long"]
fn a_migration_between_two_servers_prints_what_the_manual_shows() {
    migrate_and_roll_back(Server::spinney(&[]), false);
}

#[test]
#[ignore = "long"]
fn a_migration_from_etcd_and_back_prints_what_the_manual_shows() {
    let Some(etcd) = Server::etcd() else { return skipped("etcd") };
    migrate_and_roll_back(etcd, true);
}

#[test]
#[ignore = "long"]
fn clients_can_write_again_at_the_address_of_etcd() {
    let Some(etcd) = Server::etcd() else { return skipped("etcd") };
    let mut moved = Migration::new(etcd, true);
    let many: String = (0..2_000).map(|n| format!("key{n}={n}\n")).collect();
    let file = moved.new.scratch().join("many.env");
    fs::write(&file, many).unwrap();
    let fill = "spinney --endpoints $OLD import --one-by-one --yes /many";
    moved.shell.run(&format!("{fill} {} > /dev/null 2>&1", file.display()));
    let [copy, lock, proxy] = parts(PAGE, "v2: move the keys", ["export --all", "auth enable", "proxy"]);
    for (command, _) in &copy {
        moved.shell.run(&format!("{{ {command}; }} >> copy.log 2>&1"));
    }
    for words in [&["set", "/app/port", "1"][..], &["rm", "/app/name"], &["mk", "/more", "1"]] {
        good(&moved.old, words);
    }

    let began = now();
    moved.play(&lock);
    let url = moved.old.url.clone();
    moved.old.kill();
    moved.shell.run(&format!("{} 2> proxy.log & true", proxy[0].0));
    wait_until("clients can write", || {
        let mut command = spinney();
        command.args(["--endpoints", &url, "--no-sync", "set", "/app/port", "2"]).run().status.success()
    });
    let locked = began.elapsed();
    moved.shell.expect("cat proxy.log", &proxy[0].1);
    println!("writes failed for {locked:?}");
    assert!(locked < LOCKED_MAX, "writes failed for {locked:?}");
}
