//! `render`: templates, the replacement of the file, and `--watch`.

mod files;
mod variables;

use std::fs::{self, File, Permissions};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use spinney::Store;
use spinney::http::{Running, Server as HttpServer};
use spinney::testing::internals::Proxy;
use tempfile::TempDir;

use crate::own::{Outcome, good, run};
use crate::servers::{Server, spinney};
use crate::support::addresses::free_addresses;
use crate::support::cluster::{restart, start_cluster};
use crate::support::launcher::{Launch as _, Process, signal_process};
use crate::support::run::Run as _;
use crate::support::{becomes_true, directory, wait_until};

/// A directory with the template `in`, which is rendered to `out` from the server at `url`.
struct Site {
    directory: TempDir,
    url: String,
}

fn serve_at(store: &Store, address: SocketAddr) -> Running {
    let mut listener = None;
    // A child of another test may have a copy of the previous listener for a moment.
    wait_until("the address is free", || {
        listener = TcpListener::bind(address).ok();
        listener.is_some()
    });
    HttpServer::new(store.clone()).listen(listener.unwrap()).start().unwrap()
}

/// Serves a store with the key `/app/port`.
fn start(template: &str) -> (Store, Running, Site) {
    let (store, address) = (Store::in_memory(), free_addresses(1)[0]);
    store.set("/app/port", 80).unwrap();
    let server = serve_at(&store, address);
    (store, server, Site::new(&format!("http://{address}"), template))
}

impl Site {
    fn new(url: &str, template: &str) -> Self {
        let site = Self { directory: directory(), url: url.to_owned() };
        site.write("in", template);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn command(&self) -> Command {
        let mut command = spinney();
        command.args(["--endpoints", &self.url, "--total-timeout", "30s", "render", "in", "out"]);
        command.current_dir(&self.directory);
        command
    }

    fn render(&self, flags: &[&str]) -> Outcome {
        run(self.command(), flags, "")
    }

    /// Renders `template`, which must succeed, and returns the file.
    fn text(&self, template: &str) -> String {
        self.write("in", template);
        let (code, _, err) = self.render(&[]);
        assert_eq!(code, 0, "{template}: {err}");
        self.read("out")
    }

    /// Asserts that rendering fails with `code` and a message that contains `text`, and leaves the file alone.
    fn refuses(&self, flags: &[&str], code: i32, text: &str) -> String {
        let before = fs::read(self.path("out")).ok();
        let (status, _, err) = self.render(flags);
        assert!(status == code && err.contains(text), "status {status}, and not {text:?}: {err}");
        assert_eq!(fs::read(self.path("out")).ok(), before);
        assert!(!self.path(".spinney-out~/new").exists());
        err
    }

    /// Starts `render --watch`, with its standard error in the file `log`.
    fn watch(&self, flags: &[&str]) -> Process {
        let mut command = self.command();
        command.arg("--watch").args(flags).stdin(Stdio::null());
        command.stderr(File::create(self.path("log")).unwrap()).launch()
    }

    fn wait_for(&self, name: &str, text: &str) {
        let has_come = becomes_true(|| self.read(name).contains(text));
        assert!(has_come, "{name} lacks {text:?}: {:?}; the log is {}", self.read(name), self.read("log"));
    }
}

const PORT: &str = "port {{ get('/app/port') }}\n";

#[test]
fn templates_read_keys_lists_and_trees() {
    let (store, _server, site) = start("");
    for (key, value) in [("db/url", "pg://<db>"), ("_hidden", "h"), ("which", "port"), ("raw", "{{ 1 + 1 }}")]
    {
        store.set(format!("/app/{key}"), value).unwrap();
    }
    for (template, text) in [
        (PORT, "port 80\n"),
        ("{{ get('app/' ~ get('/app/which')) | int + 1 }}", "81"),
        ("{{ get('/app/none', 'default') }} {{ get('/app/port', 1) }}", "default 80"),
        ("{{ get('/app/raw') }} {{ get('/app/_hidden') }}", "{{ 1 + 1 }} h"),
        (
            "{% for n in list('/app/db') %}{{ n.name }} {{ n.key }} {{ n.value }}{% endfor %}",
            "url /app/db/url pg://<db>",
        ),
        (
            "{{ list('/app') | selectattr('value', 'defined') | map(attribute='name') | join(',') }}",
            "port,raw,which",
        ),
        (
            "{{ get('/app/none', none) is none }} {{ list('/app')[0] | json }}",
            r#"true {"key": "/app/db", "name": "db"}"#,
        ),
        ("{{ list('/missing') | length }}", "0"),
        (
            "{{ tree('/').app.db.url }} {{ tree('/app/db') | json }}",
            r#"pg://<db> {"url": "pg://\u003cdb\u003e"}"#,
        ),
    ] {
        assert_eq!(site.text(template), text, "{template}");
    }
}

#[test]
fn a_template_may_read_more_keys_than_a_mirror_has_prefixes() {
    let (store, _server, site) = start("");
    (0..100).for_each(|number| drop(store.set(format!("/many/{number}"), "x").unwrap()));
    assert_eq!(site.text("{% for n in range(100) %}{{ get('/many/' ~ n) }}{% endfor %}"), "x".repeat(100));
}

#[test]
fn an_error_names_the_line_and_no_value_and_keeps_the_file() {
    let (store, _server, site) = start("");
    store
        .txn()
        .set("/app/password", "hunter2")
        .set("/bytes", &[0xff_u8][..])
        .set("/nul", "a\0b")
        .commit()
        .unwrap();
    site.text(PORT);
    for (template, code, text) in [
        ("{{ get('/app/prot') }}", 1, "in:2: key not found: /app/prot"),
        ("{{ tree('/missing') }}", 1, "in:2: key not found: /missing"),
        ("{{ tree('/app').prot }}", 1, "prot"),
        ("{{ tree('/app').prot | shell }}", 1, "in:2: "),
        ("{{ tree('/app').prot | yaml }}", 1, "in:2: "),
        ("{{ {'a': [tree('/app').prot]} | json }}", 1, "prot` is undefined"),
        ("{{ list('/app') | map(attribute='valeu') | join(',') }}", 1, "in:2: undefined"),
        ("{% set n = namespace() %}{% set n.n = n %}{{ n | json }}", 1, "in:2: "),
        ("{{ get(typo, 'default') }}", 1, "in:2: "),
        ("{{ get('/app') }}", 1, "in:2: /app is a directory"),
        ("{{ list('/app/port') }}", 1, "in:2: not a directory: /app/port"),
        ("{{ get('/bytes') }}", 1, "in:2: the value of /bytes is not UTF-8"),
        ("{{ get('/nul') | shell }}", 1, "in:2: a shell argument cannot contain NUL"),
        ("{{ secret | int }}", 1, "in:2: "),
        ("{{ secret | float }}", 1, "in:2: "),
        ("{{ secret + 1 }}", 1, "in:2: "),
        ("{{ get('/_spinney/users') }}", 4, "is reserved"),
        ("{{ exists('/') }}{{ get('/_spinney/users') }}", 4, "is reserved"),
        ("{% for %}", 1, "in:2: "),
        ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", 1, "in:2: recursion limit"),
        ("{{ 'x' * 90000000 }}", 1, "the template needs more"),
        (
            "{% for a in range(9999) %}{% set b = 'x' * 1000000 ~ a %}{% endfor %}",
            1,
            "in:2: the template needs more",
        ),
    ] {
        site.write("in", &format!("{{% set secret = get('/app/password') %}}\n{template}"));
        assert!(!site.refuses(&[], code, text).contains("hunter2"), "{template}");
    }
}

#[test]
fn quoted_values_are_read_back_unchanged() {
    let (store, _server, site) = start("");
    let ascii: String = (1..=0xff_u8).map(char::from).collect();
    let values = [
        "",
        "no",
        "0x10",
        "~",
        "'; touch pwned; '",
        "$(touch pwned)`",
        "a: b #\n- c\n",
        "\u{2028}\u{feff}🌳\\",
        &ascii,
    ];
    for (number, value) in values.iter().enumerate() {
        store.set(format!("/values/{number}"), *value).unwrap();
    }

    site.text("printf '%s\\0'{% for n in list('/values') %} {{ n.value | shell }}{% endfor %}");
    let printed = Command::new("sh").arg("out").current_dir(&site.directory).run().stdout;
    assert_eq!(String::from_utf8(printed).unwrap().split_terminator('\0').collect::<Vec<_>>(), values);
    assert!(!site.path("pwned").exists());

    let json = site.text("{{ list('/values') | map(attribute='value') | list | json }}");
    assert_eq!(serde_json::from_str::<Vec<String>>(&json).unwrap(), values);

    let yaml =
        site.text("{% for n in list('/values') %}{{ n.name | yaml }}: {{ n.value | yaml }}\n{% endfor %}");
    assert!(!yaml.contains(['\u{7f}', '\u{85}', '\u{2028}', '\u{feff}']), "{yaml}");
    let import = [
        "--total-timeout",
        "30s",
        "--endpoints",
        &site.url,
        "import",
        "--yes",
        "--format",
        "yaml",
        "/copy",
        "-",
    ];
    let (code, _, err) = run(spinney(), &import, &yaml);
    assert_eq!(code, 0, "{err}");
    let copies = store.list("/copy").unwrap();
    assert_eq!(copies.iter().map(|node| node.text().unwrap()).collect::<Vec<_>>(), values);
}

#[test]
fn a_new_file_is_private_and_an_old_one_keeps_its_mode_owner_and_link() {
    let (store, _server, site) = start(PORT);
    let metadata = || fs::metadata(site.path("real/file")).unwrap();
    fs::create_dir(site.path("real")).unwrap();
    symlink("real/file", site.path("out")).unwrap();
    site.text(PORT);
    assert_eq!(metadata().mode() & 0o7777, 0o600);

    fs::set_permissions(site.path("real/file"), Permissions::from_mode(0o654)).unwrap();
    // Only root can give a file away.
    let _ = chown(site.path("real/file"), Some(1234), Some(5678));
    let old = metadata();
    assert_eq!(site.render(&["--check", "false", "--reload", "false"]), (0, String::new(), String::new()));
    assert_eq!(metadata().ino(), old.ino(), "the same text has replaced the file");

    store.set("/app/port", 81).unwrap();
    site.write("real/.spinney-file~/new", "left by a process that was killed");
    assert_eq!(site.text(PORT), "port 81\n");
    let new = metadata();
    assert_eq!((new.mode(), new.uid(), new.gid()), (old.mode(), old.uid(), old.gid()));
    assert!(new.ino() != old.ino() && site.path("out").is_symlink());
}

#[test]
fn only_a_file_is_replaced() {
    let (_store, _server, site) = start(PORT);
    let mut print = spinney();
    print.args(["--endpoints", &site.url, "--total-timeout", "30s"]).current_dir(&site.directory);
    assert_eq!(run(print, &["render", "in", "-"], ""), (0, "port 80\n".to_owned(), String::new()));
    symlink("in", site.path("out")).unwrap();
    site.refuses(&[], 1, "the file would replace its template");
    fs::remove_file(site.path("out")).unwrap();
    symlink("out", site.path("out")).unwrap();
    site.refuses(&[], 1, "cannot write out: ");
    fs::remove_file(site.path("out")).unwrap();
    fs::create_dir(site.path("out")).unwrap();
    site.refuses(&[], 1, "cannot write out: exists, and is not a file");

    // A rename would replace the log that stdout appends to.
    site.write("log", "earlier lines");
    let log = File::options().append(true).open(site.path("log")).unwrap();
    let mut command = spinney();
    command.args(["--endpoints", &site.url, "render", "in", "/dev/stdout"]).current_dir(&site.directory);
    assert_eq!(command.stdout(log).stderr(Stdio::piped()).spawn().unwrap().run().status.code(), Some(1));
    assert_eq!(site.read("log"), "earlier lines");
}

#[test]
fn the_check_sees_the_new_text_and_a_failed_reload_is_retried_after_a_restart() {
    let (store, _server, site) = start(PORT);
    site.text(PORT);
    store.set("/app/port", 81).unwrap();
    let check = ["--check", r#"cat out "$SPINNEY_FILE" > seen; exit 3"#, "--reload", "touch reloads"];
    site.refuses(&check, 1, "the command of --check failed with status 3");
    assert_eq!(site.read("seen"), "port 80\nport 81\n");
    assert!(!site.path("reloads").exists());

    let (code, _, err) = site.render(&["--check", "true", "--reload", "false"]);
    assert_eq!((code, &*err), (1, "spinney: wrote out\nthe command of --reload failed with status 1\n"));
    for _ in 0..2 {
        assert_eq!(site.render(&["--reload", "cat out >> reloads"]).0, 0);
        assert_eq!(site.read("reloads"), "port 81\n");
    }
}

#[test]
fn the_reload_may_render_the_same_file() {
    let (_store, _server, site) = start(PORT);
    let reload =
        format!("'{}' --total-timeout 30s render in out && echo >> reloads", env!("CARGO_BIN_EXE_spinney"));
    (0..2).for_each(|_| assert_eq!(site.render(&["--reload", &reload]).0, 0));
    assert_eq!(site.read("reloads"), "\n");
}

#[test]
fn an_unreachable_empty_older_or_foreign_store_is_refused() {
    let (store, server, mut site) = start("{{ list('/services') | length }}");
    site.write("out", "by hand");
    let (other, address) = (Store::in_memory(), free_addresses(1)[0]);
    let url = std::mem::replace(&mut site.url, format!("http://{address}"));
    site.refuses(&["--total-timeout", "100ms"], 2, "not connected");
    let _other_server = serve_at(&other, address);
    site.refuses(&[], 4, "the store is empty");

    let other_url = std::mem::replace(&mut site.url, url);
    store.set("/services/a", "1").unwrap();
    assert_eq!((site.render(&[]).0, &*site.read("out")), (0, "1"));
    drop(server);
    site.url = other_url;
    other.set("/unrelated", "1").unwrap();
    site.refuses(&[], 4, "the data of another store");
    (0..10).for_each(|number| drop(other.set("/unrelated", number).unwrap()));
    site.refuses(&[], 4, "the data of another store");
    fs::remove_dir_all(site.path(".spinney-out~")).unwrap();
    assert_eq!((site.render(&[]).0, &*site.read("out")), (0, "0"));
}

#[test]
fn a_user_needs_permissions_only_for_the_keys_of_the_template() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/teams/oak/port", "80"]);
    server.enable_authentication("oak", "/teams/oak/*");
    good(&server, &["--username", "root:root", "role", "revoke", "guest", "--path", "/*", "--readwrite"]);
    let site = Site::new(&server.url, "{{ list('/teams/oak/none') }} {{ get('/teams/oak/port') }}");
    let mut command = site.command();
    command.env("ETCDCTL_USERNAME", "oak:oak");
    let (code, _, err) = run(command, &["--check", "env > seen"], "");
    assert_eq!((code, &*site.read("out")), (0, "[] 80"), "{err}");
    assert!(!site.read("seen").contains("oak:oak"));

    site.write("in", "\n{{ list('/teams/elm') }}");
    site.refuses(&["--username", "oak:oak"], 4, "/teams/elm");
    site.write("in", "{{ list('/teams/oak/none') }}");
    let flags = ["--username", "oak:oak", "--pass-password", "--reload", "env > seen"];
    assert_eq!((site.render(&flags).0, &*site.read("out")), (0, "[]"));
    assert!(site.read("seen").contains("ETCDCTL_PASSWORD=oak"));
}

#[test]
fn a_watch_follows_new_keys_and_renders_each_text_from_one_view() {
    let (store, _server, site) = start("{{ get('/a/n') }}={{ get(get('/b/key')) }}\n");
    let edit = |n: u32| {
        let key = format!("/c/{n}");
        store.txn().set("/a/n", n).set("/b/key", &key).set(&key, n).commit().unwrap();
    };
    edit(0);
    let _watching = site.watch(&["--quiet-for", "0s", "--reload", "cat out >> reloads"]);
    site.wait_for("reloads", "0=0");
    for last in [10, 20, 30] {
        (last - 9..=last).for_each(edit);
        site.wait_for("reloads", &format!("{last}={last}"));
    }
    let number = |line: &str| line.split_once('=').filter(|(a, b)| a == b).unwrap().0.parse::<u32>().unwrap();
    assert!(site.read("reloads").lines().map(number).is_sorted_by(|a, b| a < b), "{}", site.read("reloads"));
}

#[test]
#[ignore = "long"]
fn changes_that_come_together_cause_one_reload() {
    let (store, _server, site) = start(PORT);
    let _watching = site.watch(&["--quiet-for", "1h", "--max-wait", "3s", "--reload", "cat out >> reloads"]);
    site.wait_for("log", "--quiet-for has no effect");
    site.wait_for("reloads", "port 80");
    let began = crate::support::now();
    (81..=99).for_each(|port| drop(store.set("/app/port", port).unwrap()));
    let periods = began.elapsed().as_secs() as usize / 3;
    site.wait_for("reloads", "port 99");
    assert!(site.read("reloads").lines().count() <= 2 + 2 * periods, "{}", site.read("reloads"));
}

#[test]
#[ignore = "long"]
fn a_watch_outlasts_a_missing_key_a_failed_check_and_a_failed_reload() {
    let (store, _server, site) = start(PORT);
    store.delete("/app/port").unwrap();
    let _watching = site.watch(&["--check", "test -e good", "--reload", "test -e up && cat out >> reloads"]);
    site.wait_for("log", "in:1: key not found: /app/port; trying again");
    store.set("/app/port", 81).unwrap();
    site.wait_for("log", "--check failed");
    assert!(!site.path("out").exists());
    site.write("good", "");
    site.wait_for("log", "--reload failed");
    site.write("up", "");
    site.wait_for("log", "out is up to date");
    assert_eq!(site.read("reloads"), "port 81\n");
}

#[test]
#[ignore = "long"]
fn a_watch_keeps_the_file_while_the_store_is_older_and_follows_when_it_is_back() {
    let (store, server, site) = start(PORT);
    let address = server.addresses()[0];
    store.set("/app/port", 81).unwrap();
    let _watching = site.watch(&["--reload", "cat out >> reloads"]);
    site.wait_for("reloads", "port 81");
    drop(server);

    let older = Store::in_memory();
    older.set("/app/port", 80).unwrap();
    let server = serve_at(&older, address);
    site.wait_for("log", "out stays as it is");
    drop(server);
    store.set("/app/port", 82).unwrap();
    let _server = serve_at(&store, address);
    site.wait_for("reloads", "port 82");
    assert_eq!(site.read("reloads"), "port 81\nport 82\n");
}

#[test]
#[ignore = "long"]
fn a_member_without_a_leader_is_not_rendered() {
    let (cluster, address) = (start_cluster(3, |builder| builder), free_addresses(1)[0]);
    let set = |store: &Store, port: u32| wait_until("a write", || store.set("/app/port", port).is_ok());
    set(&cluster.store(0), 80);
    cluster.stop(0);
    set(&cluster.store(1), 81);
    (1..3).for_each(|member| cluster.stop(member));
    restart(&cluster, 0);
    let _server = serve_at(&cluster.store(0), address);
    let site = Site::new(&format!("http://{address}"), PORT);
    site.refuses(&["--total-timeout", "2s"], 2, "");

    let _watching = site.watch(&["--reload", "cat out >> reloads"]);
    restart(&cluster, 1);
    site.wait_for("reloads", "port");
    assert_eq!(site.read("reloads"), "port 81\n");
}

#[test]
fn a_template_reads_the_environment_and_the_host_name_but_not_the_password() {
    let (_store, _server, site) = start("{{ env('ZONE') }} {{ env('NO_ZONE', 'west') }} {{ hostname() }}\n");
    let render_with = |name: &str, value: &str| {
        let mut command = site.command();
        command.env(name, value);
        run(command, &[], "")
    };
    assert_eq!(render_with("ZONE", "{{ east }}").0, 0);
    let host = String::from_utf8(Command::new("uname").arg("-n").run().stdout).unwrap();
    assert_eq!(site.read("out"), format!("{{{{ east }}}} west {host}"));

    site.write("in", "{{ env('NO_ZONE') }}");
    site.refuses(&[], 1, "in:1: the variable NO_ZONE is not set");

    let url = site.url.replace("//", "//oak:hunter2@");
    for (name, value) in
        [("ETCDCTL_USERNAME", "oak:hunter2"), ("ETCDCTL_ENDPOINTS", &url), ("SPINNEY_STORE", &url)]
    {
        site.write("in", &format!("{{{{ env('{name}', '') }}}}"));
        let (code, _, err) = render_with(name, value);
        assert!(code == 1 && err.contains("the store's password") && !err.contains("hunter2"), "{err}");
    }
}

#[test]
fn the_number_of_connections_does_not_grow_with_the_keys() {
    let (_store, server, mut site) = start("");
    let healthy = Proxy::start(server.addresses()[0]);
    let template = "{% for n in range(20) %}{{ get('/app/' ~ n, 'x') }}{% endfor %}";
    site.url = format!("http://{}", healthy.address());
    assert_eq!(site.text(template), "x".repeat(20));

    // One connection finds the keys, and one mirrors them. On a busy machine, a slow attempt may be retried.
    assert!(healthy.connection_count() <= 6, "{} connections", healthy.connection_count());
}

#[test]
fn a_frozen_member_is_not_tried_again_for_each_new_key() {
    let (store, _server, mut site) = start("{{ get('/ports/' ~ get('/app/port'), get('/app/port')) }}");
    // Like a frozen process, this listener lets the kernel complete connections, and never responds.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    site.url = format!("http://{},{}", frozen.local_addr().unwrap(), site.url);
    let _watching = site.watch(&["--quiet-for", "0s"]);

    // Each port makes the template read another key, which requires a new mirror.
    for port in 100..130 {
        store.set("/app/port", port).unwrap();
        site.wait_for("out", &port.to_string());
    }

    // Choosing a member at random would give about 16 attempts. We expect at most one, but on a busy machine,
    // the mirror also tries the frozen member when the healthy one is slow.
    frozen.set_nonblocking(true).unwrap();
    let attempts = frozen.incoming().take_while(Result::is_ok).count();
    assert!(attempts <= 6, "{attempts} attempts");
}

#[test]
fn a_flag_limits_the_time_of_the_check_and_the_reload() {
    let (_store, _server, site) = start(PORT);
    let message = "took more than 100ms, the limit of --command-timeout";
    site.refuses(&["--command-timeout", "100ms", "--check", "sleep 600"], 1, message);

    let (code, _, err) = site.render(&["--command-timeout", "100ms", "--reload", "sleep 600"]);
    assert!(code == 1 && err.contains(&format!("--reload {message}")), "{err}");
}

#[test]
fn a_failing_reload_backs_off_but_new_content_is_reloaded() {
    let (store, _server, site) = start(PORT);
    let _watching = site.watch(&["--quiet-for", "0s", "--reload", "cat out >> reloads; grep -q 99 out"]);
    for (port, pause) in (81..).zip([2, 4, 8, 16, 32, 60]) {
        site.wait_for("log", &format!("--reload failed with status 1; trying again in {pause}s"));
        store.set("/app/port", port).unwrap();
    }
    site.wait_for("reloads", "port 86");

    // An update that changes no file does not cut the backoff short.
    store.delete("/app/port").unwrap();
    site.wait_for("log", "key not found");
    store.set("/app/port", 99).unwrap();
    site.wait_for("log", "out is up to date");
    assert_eq!(site.read("reloads").matches("port 86").count(), 1);
}

#[test]
fn sighup_reads_the_templates_again_and_a_deleted_file_comes_back() {
    let (store, _server, site) = start(PORT);
    site.write("out", "");
    fs::set_permissions(site.path("out"), Permissions::from_mode(0o644)).unwrap();
    let watching = site.watch(&["--quiet-for", "0s"]);
    site.wait_for("out", "port 80");

    site.write("in", "{% for %}");
    signal_process(&watching, "HUP");
    site.wait_for("log", "keeping the previous templates");
    store.set("/app/port", 81).unwrap();
    site.wait_for("out", "port 81");

    site.write("in", "host {{ get('/host', 'a') }}");
    signal_process(&watching, "HUP");
    site.wait_for("out", "host a");
    store.set("/host", "b").unwrap();
    site.wait_for("out", "host b");

    fs::remove_file(site.path("out")).unwrap();
    site.wait_for("out", "host b");
    assert_eq!(fs::metadata(site.path("out")).unwrap().mode() & 0o777, 0o644);
}

#[test]
#[ignore = "long"]
fn after_a_wipe_there_is_one_remedy_and_it_works() {
    let (_store, server, site) = start(PORT);
    let address = server.addresses()[0];
    let _watching = site.watch(&["in", "out2"]);
    site.wait_for("out2", "port 80");
    drop(server);

    let wiped = Store::in_memory();
    let _server = serve_at(&wiped, address);
    site.wait_for("log", "`; trying again");
    let message = site.refuses(&["in", "out2"], 4, "the data of another store, or was emptied");
    let log = site.read("log");
    assert!(log.contains(message.trim_end()) && !log.contains("restart"), "{log}");

    wiped.set("/app/port", 81).unwrap();
    let remedy = message.split('`').nth(1).unwrap();
    Command::new("sh").args(["-c", remedy]).run();
    site.wait_for("out2", "port 81");
}

#[test]
fn a_pattern_outside_glob_is_reported_with_its_line() {
    let (_store, _server, site) = start("\n{{ list('/app/*') }}");
    let error = site.refuses(&[], 1, "only `glob` takes a pattern");
    assert!(error.contains("in:2:"), "{error}");
}

#[test]
fn every_check_and_every_reload_runs() {
    let (_store, _server, site) = start(PORT);
    site.refuses(&["--check", "false", "--check", "true"], 1, "--check number 1 failed");
    site.refuses(&["--check", "true", "--check", "false"], 1, "--check number 2 failed");

    let reloads = ["--reload", "echo a >> calls; test -e ok", "--reload", "echo b >> calls"];
    let (code, _, err) = site.render(&reloads);
    assert!(code == 1 && err.contains("--reload number 1 failed"), "{err}");
    site.write("ok", "");
    assert_eq!(site.render(&reloads).0, 0);
    assert_eq!(site.read("calls"), "a\nb\na\nb\n");
}
