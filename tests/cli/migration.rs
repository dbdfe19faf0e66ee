//! `export --all` and `import`: a copy of a store with its TTLs, hidden keys and index.

use std::fs;
use std::time::Duration;

use spinney::Store;

use crate::history::serve;
use crate::own::{Outcome, good, on, run, with_services};
use crate::servers::{Server, patient_client, spinney};
use crate::skipped;
use crate::support::wait_until;

/// Returns the index of the store without a write.
fn index_of(server: &Server) -> u64 {
    let response = server.request("GET", "/v2/keys/", "");
    let header = response
        .lines()
        .find_map(|line| line.to_ascii_lowercase().strip_prefix("x-etcd-index: ")?.parse().ok());
    header.unwrap_or_else(|| panic!("{response}"))
}

fn import(server: &Server, flags: &[&str], key: &str, text: &str) -> Outcome {
    let words = [&["--endpoints", &server.url, "import", "--yes"][..], flags, &[key, "-"]].concat();
    run(patient_client(), &words, text)
}

/// Returns the remaining TTL of a key in seconds; 0 if it has none.
fn ttl(server: &Server, key: &str) -> u64 {
    let shown = good(server, &["-o", "extended", "get", key]);
    shown.lines().find_map(|line| line.strip_prefix("TTL: ")).unwrap().parse().unwrap()
}

#[test]
fn keys_keep_their_remaining_ttl() {
    let old = with_services();
    good(&old, &["set", "--ttl", "300", "/app/lock", "me"]);
    good(&old, &["mkdir", "--ttl", "200", "/app/session"]);
    good(&old, &["set", "/app/session/user", "anna"]);
    for format in ["json", "yaml", "toml"] {
        let new = Server::spinney(&[]);
        let text = good(&old, &["export", "--all", "--format", format, "/app"]);
        let (code, out, err) = import(&new, &["--format", format], "/copy", &text);
        assert_eq!((code, err.as_str()), (0, ""), "{out}");
        assert!(out.contains("+ /copy/lock = \"me\" (") && out.contains("+ /copy/session/ ("), "{out}");
        assert!((200..=300).contains(&ttl(&new, "/copy/lock")), "{format}");
        assert_eq!(ttl(&new, "/copy/port"), 0, "{format}");
        let listed = new.request("GET", "/v2/keys/copy/session", "");
        assert!(listed.contains("\"ttl\":") && listed.contains("anna"), "{format}: {listed}");
    }
    // `.env` files have no directories, but they have comments.
    good(&old, &["set", "--ttl", "100", "/flat/a", "1"]);
    let text = good(&old, &["export", "--all", "--format", "env", "/flat"]);
    let (_, out, _) = import(&old, &["--format", "env"], "/copy", &text);
    assert!(out.contains("+ /copy/a = \"1\" ("), "{out}");
}

#[test]
fn a_second_import_copies_the_changes_since_the_first() {
    // If seconds pass between an export and its import, as on a busy machine, the TTLs really differ.
    wait_until("repeated imports leave equal TTLs alone", repeated_imports_change_only_what_differs);
}

/// Asserts that a second import copies all changes. Returns whether it has left the unchanged lock alone, and a
/// third import finds no difference.
fn repeated_imports_change_only_what_differs() -> bool {
    let (old, new) = (with_services(), Server::spinney(&[]));
    for lock in ["released", "renewed", "kept", "lasting"] {
        good(&old, &["set", "--ttl", "100", &format!("/lock/{lock}"), "me"]);
    }
    assert_eq!(import(&new, &["--prune"], "/", &good(&old, &["export", "--all", "/"])).0, 0);
    good(&old, &["rm", "/lock/released"]);
    good(&old, &["update", "--ttl", "900", "/lock/renewed", "me"]);
    good(&old, &["update", "/lock/lasting", "me"]);
    good(&old, &["set", "/app/port", "9090"]);

    let (code, out, err) = import(&new, &["--prune"], "/", &good(&old, &["export", "--all", "/"]));
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.contains("- /lock/released = \"me\""), "{out}");
    assert!(ttl(&new, "/lock/renewed") > 800 && ttl(&new, "/lock/lasting") == 0);
    assert_eq!(index_of(&new), index_of(&old));
    let words = ["--endpoints", &new.url, "import", "--dry-run", "--prune", "/", "-"];
    let compared = run(patient_client(), &words, &good(&old, &["export", "--all", "/"]));
    !out.contains("/lock/kept") && compared == (0, "/ already matches the file\n".to_owned(), String::new())
}

#[test]
fn watches_and_in_order_queues_continue_from_the_index_of_the_source() {
    let old = with_services();
    old.raise_index(50);
    for job in ["first", "second"] {
        good(&old, &["mk", "--in-order", "/queue", job]);
    }
    let (text, plain, last) =
        (good(&old, &["export", "--all", "/queue"]), on(&old, &["export", "/queue"]).1, index_of(&old));

    let new = Server::spinney(&[]);
    let (code, out, err) = import(&new, &[], "/queue", &text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.ends_with(&format!("\n2 changes made; the index is {last}\n")), "{out}");
    good(&new, &["mk", "--in-order", "/queue", "third"]);
    let next =
        new.request("GET", &format!("/v2/keys/queue?recursive=true&wait=true&waitIndex={}", last + 1), "");
    assert!(next.contains("\"value\":\"third\""), "{next}");
    let missed = new.request("GET", &format!("/v2/keys/queue?recursive=true&wait=true&waitIndex={last}"), "");
    assert!(missed.contains("\"errorCode\":401"), "{missed}");

    // Without `--all`, the file has no index, but the names of the keys contain indexes.
    let new = Server::spinney(&[]);
    assert_eq!(import(&new, &[], "/queue", &plain).0, 0);
    assert_eq!(index_of(&new), last);
    // Timestamps are no indexes.
    assert_eq!(import(&new, &[], "/log", r#"{"01700000000000000000": "1"}"#).0, 0);
    assert_eq!(index_of(&new), last + 1);
}

#[test]
fn a_single_change_raises_the_index_in_the_same_request() {
    let server = Server::spinney(&[]);
    let words = ["--debug", "--endpoints", &server.url, "import", "--yes", "/queue", "-"];
    let (code, _, requests) = run(patient_client(), &words, r#"{"00000000000000000050": "first-job"}"#);
    assert_eq!(code, 0, "{requests}");
    assert_eq!(index_of(&server), 50);

    // Between two requests, another client could add a job that sorts before the imported one.
    let write = requests.lines().rfind(|request| request.contains("first-job")).expect(&requests);
    assert!(write.contains(r#"\"index\":50"#), "{requests}");
}

#[test]
fn import_creates_a_missing_data_directory() {
    let old = with_services();
    old.raise_index(50);
    let (text, index) = (good(&old, &["export", "--all", "/"]), index_of(&old));
    let directory = old.scratch().join("new/data");
    let data = directory.to_str().unwrap();
    let import = |flags: &[&str]| {
        let words = [&["import", "--data-dir", data][..], flags, &["/", "-"]].concat();
        run(spinney(), &words, &text)
    };
    let (code, out, err) = import(&["--dry-run"]);
    assert_eq!((code, err.as_str()), (1, ""), "{out}");
    assert!(!directory.exists(), "--dry-run creates nothing");
    let (code, out, err) = import(&["--yes"]);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.ends_with(&format!("the index is {index}\n")), "{out}");
    let exported = run(spinney(), &["export", "--all", "--data-dir", data, "/"], "");
    assert_eq!(exported, (0, text, String::new()));

    // An empty directory is used, and a file is rejected.
    let (empty, file) = (old.scratch().join("empty"), old.scratch().join("file"));
    fs::create_dir(&empty).unwrap();
    fs::write(&file, "").unwrap();
    let words = |path: &'static str| ["import", "--yes", "--data-dir", path, "/", "-"];
    let at = |path: &std::path::Path| {
        run(spinney(), &words(path.to_str().unwrap().to_owned().leak()), "{\"a\": 1}")
    };
    assert_eq!(at(&empty).0, 0);
    let (code, _, err) = at(&file);
    assert!(code == 1 && err.contains("cannot open"), "{err}");
}

#[test]
fn omitted_users_and_roles_are_reported() {
    let server = with_services();
    good(&server, &["set", "/_top/a", "1"]);
    good(&server, &["set", "/app/_note", "2"]);
    for words in [&["user", "add", "anna:pw"][..], &["role", "add", "editor"]] {
        good(&server, &[&["--timeout", "30s", "--total-timeout", "30s"], words].concat());
    }
    let access = "omitted 1 user (anna) and 1 role (editor); use `spinney user add`, `role add` and `role grant` to create \
                  them elsewhere\n";
    let (_, plain, err) = on(&server, &["export", "/"]);
    assert_eq!(err, access);
    assert!(plain.contains("\"app/_note\": \"2\"") && !plain.contains("_spinney"), "{plain}");
    let (_, all, err) = on(&server, &["export", "--all", "/"]);
    assert_eq!(err, access);
    assert!(all.contains("\"_note\": \"2\"") && all.contains("\"_top\": {"), "{all}");

    let data = server.data();
    let data = data.to_str().unwrap();
    server.signal("TERM");
    let (_, _, _directory) = server.wait();
    assert_eq!(run(spinney(), &["export", "--data-dir", data, "/"], ""), (0, plain, access.to_owned()));
    assert_eq!(
        run(spinney(), &["export", "--data-dir", data, "--all", "/"], ""),
        (0, all, access.to_owned())
    );
}

/// Copies all keys, as one pass of the move does.
fn copy(old: &Server, new: &Server) {
    let (code, out, err) = import(new, &["--prune"], "/", &good(old, &["export", "--all", "/"]));
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
}

/// Returns the response to a watch from `index`, after a write that ends its wait.
fn watched_from(server: &Server, index: u64) -> String {
    good(server, &["set", "/next", "1"]);
    server.request("GET", &format!("/v2/keys/?recursive=true&wait=true&waitIndex={index}"), "")
}

#[test]
fn a_watch_misses_no_change_if_the_second_pass_needs_no_jump() {
    // One change takes another request than several.
    for keys in [&["/app/database"][..], &["/app/timeout", "/app/database"]] {
        let (old, new) = (Server::spinney(&[]), Server::spinney(&[]));
        for key in keys {
            good(&old, &["set", key, "old"]);
        }
        copy(&old, &new);
        keys.iter().for_each(|key| drop(good(&old, &["set", key, "new"])));
        let last = index_of(&old);
        copy(&old, &new);
        let behind = watched_from(&new, last);
        assert!(behind.contains("\"errorCode\":401"), "{behind}");
    }
}

#[test]
fn a_watch_gets_no_change_again_if_the_copy_takes_more_changes_than_the_source() {
    let (old, new) = (Server::spinney(&[]), Server::spinney(&[]));
    (0..5).for_each(|number| drop(good(&old, &["set", &format!("/cache/{number}"), "x"])));
    copy(&old, &new);
    good(&old, &["rm", "--recursive", "/cache"]);
    good(&old, &["mk", "--in-order", "/jobs", "send an invoice"]);
    copy(&old, &new);
    let current = watched_from(&new, index_of(&old) + 1);
    assert!(current.contains("\"errorCode\":401") || current.contains("/next"), "{current}");
}

#[test]
fn a_queue_of_a_restored_store_raises_the_index() {
    let new = Server::spinney(&[]);
    assert_eq!(import(&new, &[], "/queue", r#"{"00001800000000000007": "job"}"#).0, 0);
    assert_eq!(index_of(&new), 1_800_000_000_000_007);
}

#[test]
#[ignore = "long"]
fn moving_back_warns_that_etcd_keeps_its_history() {
    let Some(etcd) = Server::etcd() else { return crate::skipped("etcd") };
    let old = with_services();
    old.raise_index(50);
    let (code, out, err) = import(&etcd, &["--one-by-one"], "/", &good(&old, &["export", "--all", "/"]));
    assert!(
        code == 0 && err.starts_with("warning: the history of this server could not be cleared"),
        "{out}{err}"
    );
    assert!(index_of(&etcd) >= index_of(&old));
}

#[test]
fn the_last_comparison_counts_the_keys_that_are_left_behind() {
    let (old, new) = (with_services(), Server::spinney(&[]));
    let keys = [("app/logo", "%FF"), ("Z%FCrich/a", "1"), ("Z%FCrich/b", "2")];
    let put = |server: &Server, (key, value)| {
        server.request("PUT", &format!("/v2/keys/{key}"), &format!("value={value}"))
    };
    for key in keys {
        put(&old, key);
    }
    let export = || on(&old, &["export", "--all", "--partial", "/"]).1;
    let (code, out, _) = import(&new, &["--prune"], "/", &export());
    assert!(code == 0 && out.contains("\n3 keys of the source are left behind ("), "{out}");
    let compare = || {
        run(
            patient_client(),
            &["--endpoints", &new.url, "import", "--dry-run", "--prune", "/", "-"],
            &export(),
        )
    };
    for (key, left) in keys.into_iter().zip([
        "3 keys of the source are",
        "2 keys of the source are",
        "1 key of the source is",
    ]) {
        let (code, out, _) = compare();
        assert!(
            code == 1 && out.lines().last().unwrap().starts_with(left) && !out.contains("already"),
            "{out}"
        );
        put(&new, key);
    }
    let (code, out, _) = compare();
    assert!(code == 0 && !out.contains("left behind"), "{out}");
}

#[test]
fn an_earlier_export_changes_no_lock_and_no_registration() {
    const TTL: Duration = Duration::from_secs(600);
    let store = Store::in_memory();
    let (_server, url) = serve(&store);
    let register = |name: &str| crate::support::register(&store, format!("/services/{name}"), "up", TTL);
    let (former, gone, staying) =
        (store.lock("/locks/a").ttl(TTL).acquire().wait().unwrap(), register("gone"), register("staying"));
    store.set("/port", 1).unwrap();
    let (_, text, _) = run(patient_client(), &["--endpoints", &url, "export", "--all", "/"], "");
    drop((former, gone));
    let (holder, _new) = (store.lock("/locks/a").ttl(TTL).acquire().wait().unwrap(), register("new"));
    let leased = || {
        let view = store.view();
        let nodes = view.root().descendants().filter(|node| !node.is_dir() && node.key() != "/port");
        nodes.map(|node| (node.key().to_string(), node.created())).collect::<Vec<_>>()
    };
    crate::support::wait_until("the dropped registration is gone", || store.get("/services/gone").is_err());
    store.set("/port", 2).unwrap();
    let before = leased();

    let (code, out, err) =
        run(patient_client(), &["--endpoints", &url, "import", "--yes", "--prune", "/", "-"], &text);
    assert!(code == 0 && out.contains("skipped 4 keys of locks and leases"), "{out}{err}");
    assert_eq!((store.get("/port").unwrap().text(), leased()), (Some("1"), before));
    assert!(holder.is_held());
    drop(staying);
}

/// A client such as Patroni renews its key in `old`, and goes on in `new`.
fn renewed_keys_move(old: &Server, new: &Server, holders: &[&str]) {
    good(old, &["set", "--ttl", "600", "/leader", "first"]);
    for &holder in holders {
        good(old, &["update", "--ttl", "600", "/leader", holder]);
        let text = on(old, &["export", "--all", "/"]).1;
        let (code, out, err) = import(new, &["--prune", "--one-by-one"], "/", &text);
        assert_eq!((code, good(new, &["get", "/leader"]).trim()), (0, holder), "{out}{err}");
    }
}

#[test]
fn renewed_keys_move_to_another_store() {
    renewed_keys_move(&Server::spinney(&[]), &Server::spinney(&[]), &["a", "b", "c"]);
}

#[test]
#[ignore = "long"]
fn renewed_keys_move_from_etcd_and_back() {
    let Some(etcd) = Server::etcd() else { return skipped("etcd") };
    let new = Server::spinney(&[]);
    renewed_keys_move(&etcd, &new, &["a", "b", "c"]);
    renewed_keys_move(&new, &etcd, &["d"]);
}
