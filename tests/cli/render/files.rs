//! The files that `render` keeps for itself, and several output files in one process.

use std::fs;

use super::{PORT, Site, start};
use crate::support::{directory, directory_on_disk};

/// Returns the sorted names of everything in the site's directory, including hidden files.
fn entries(site: &Site) -> Vec<String> {
    let entries = fs::read_dir(&site.directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn no_file_of_ours_is_beside_the_output_even_during_the_check() {
    let (store, _server, site) = start(PORT);
    let (code, listed, _) = site.render(&["--check", "LC_ALL=C ls -Ap"]);
    assert_eq!((code, &*listed), (0, ".spinney-out~/\nin\n"));
    assert_eq!(entries(&site), [".spinney-out~", "in", "out"]);

    // If temporary files are kept in memory, the second directory is on another file system.
    for (port, state) in [(81, directory()), (82, directory_on_disk())] {
        store.set("/app/port", port).unwrap();
        let (code, listed, err) =
            site.render(&["--check", "ls -A", "--state-dir", state.path().to_str().unwrap()]);
        assert_eq!((code, &*listed), (0, "in\nout\n"), "{err}");
        assert_eq!(entries(&site), ["in", "out"]);
        assert_eq!(site.read("out"), format!("port {port}\n"));
    }
}

#[test]
fn the_state_of_the_third_version_is_taken_over_and_follows_the_flag() {
    let (_store, _server, site) = start(PORT);
    site.write("out", "port 79\n");
    site.write(".spinney-state.out", &format!("{:128}", r#"{"index":900,"reload_for":900}"#));
    site.write(".spinney-new.out", "left by a process that was killed");
    site.refuses(&[], 4, "older than the 900 that was rendered");
    assert_eq!(entries(&site), [".spinney-out~", "in", "out"]);

    site.refuses(&["--state-dir", "state", "--reload", "touch reloaded"], 4, "older than the 900");
    assert_eq!(entries(&site), ["in", "out", "reloaded", "state"]);
}

#[test]
fn the_check_sees_the_real_name_the_neighbours_and_the_other_new_files() {
    let (_store, _server, site) = start(PORT);
    fs::create_dir(site.path("conf")).unwrap();
    site.write("conf/mime.types", "types\n");
    site.write("key.pem", "key\n");

    let check = r#"case "$SPINNEY_FILE" in */conf/web.yml)
        cd "${SPINNEY_FILE%/*}" && cat web.yml mime.types ../key.pem ../out; esac"#;
    let (code, seen, err) = site.render(&["in", "conf/web.yml", "--check", check]);
    assert_eq!((code, &*seen), (0, "port 80\ntypes\nkey\nport 80\n"), "{err}");
    assert!(!site.path("conf/.spinney-web.yml~/check").exists());
    assert_eq!(site.read("conf/mime.types"), "types\n");
}

#[test]
fn relative_paths_of_the_check_reach_any_directory() {
    let (_store, _server, site) = start(PORT);
    fs::create_dir_all(site.path("etc/web/sites")).unwrap();
    fs::create_dir(site.path("var")).unwrap();
    site.write("var/key.pem", "key\n");

    let check = r#"case "$SPINNEY_FILE" in */web.yml)
        cd "${SPINNEY_FILE%/*}" && cat ../../../var/key.pem ../../../out; esac"#;
    let (code, seen, err) =
        site.render(&["in", "etc/web/sites/web.yml", "--check", check, "--state-dir", "var/state"]);
    assert_eq!((code, &*seen), (0, "key\nport 80\n"), "{err}");
}

#[test]
#[ignore = "long"]
fn a_deleted_file_comes_back_even_if_it_cannot_be_rendered() {
    let (store, _server, site) = start(PORT);
    let _watching = site.watch(&["--reload", "cat out >> reloads"]);
    site.wait_for("reloads", "port 80\n");

    store.delete("/app/port").unwrap();
    fs::remove_file(site.path("out")).unwrap();
    site.wait_for("reloads", "port 80\nport 80\n");
}

#[test]
fn several_files_are_replaced_together_or_not_at_all_and_reloaded_once() {
    let (store, _server, site) = start(PORT);
    site.write("in2", "host {{ get('/app/host') }}\n");
    let check = r#"! grep -q bad "$SPINNEY_FILE""#;
    let flags = ["in2", "out2", "--check", check, "--reload", "cat out out2 >> reloads"];
    site.refuses(&flags, 1, "in2:1: key not found");

    store.set("/app/host", "bad").unwrap();
    site.refuses(&flags, 1, "the command of --check for out2 failed");

    for host in ["a", "a", "b"] {
        store.set("/app/host", host).unwrap();
        assert_eq!(site.render(&flags).0, 0);
    }
    assert_eq!(site.read("reloads"), "port 80\nhost a\nport 80\nhost b\n");
}

#[test]
fn files_that_were_replaced_only_in_part_are_not_reloaded_until_they_are_complete() {
    let (store, _server, site) = start(PORT);
    let flags = ["in", "out2", "--reload", "cat out out2 >> reloads"];

    // A directory in the way stops `render` between the two renames, and leaves the same state as a crash.
    assert_eq!(site.render(&[&flags[..], &["--check", "mkdir -p out2"]].concat()).0, 1);
    assert_eq!(site.read("out"), "port 80\n");
    fs::remove_dir(site.path("out2")).unwrap();

    store.delete("/app/port").unwrap();
    site.refuses(&flags, 1, "key not found");
    assert!(!site.path("reloads").exists());

    store.set("/app/port", 80).unwrap();
    assert_eq!(site.render(&flags).0, 0);
    assert_eq!(site.read("reloads"), "port 80\nport 80\n");
}

#[test]
fn a_watch_renders_several_files_from_one_view() {
    let (store, _server, site) = start(PORT);
    site.write("in2", "port {{ get('/copy', 80) }}\n");
    let reload = "cmp out out2 >> differences; cat out >> reloads";
    let _watching = site.watch(&["in2", "out2", "--quiet-for", "0s", "--reload", reload]);
    site.wait_for("reloads", "port 80");

    for port in 81..=999 {
        store.txn().set("/app/port", port).set("/copy", port).commit().unwrap();
    }
    site.wait_for("reloads", "port 999");
    assert_eq!(site.read("differences"), "");
}

#[test]
fn wrong_arguments_are_refused() {
    let (_store, _server, site) = start(PORT);
    site.refuses(&["in"], 1, "the last template has no file");
    site.refuses(&["in", "./out", "--watch"], 1, "./out: the file is given twice");
    site.refuses(&["in", "in"], 1, "the file would replace its template");
    site.refuses(&["in", "-"], 1, "- prints a single template");
    site.refuses(&["in"; 200], 1, "at most 100 files");
    site.refuses(&["--relaod", "true"], 1, "--relaod");
    site.refuses(&["--command-timeout", "0"], 1, "--command-timeout must be longer");
    site.refuses(&["--state-dir", "in"], 1, "cannot use --state-dir in");
}

#[test]
fn a_template_is_not_taken_for_an_output_file() {
    let (_store, _server, site) = start(PORT);
    site.write("a.j2", PORT);
    site.write("b.j2", PORT);
    site.refuses(&["a.j2", "b.j2"], 1, "b.j2 looks like a template");
    assert_eq!(site.read("b.j2"), PORT);
    assert_eq!(entries(&site), ["a.j2", "b.j2", "in"]);

    // The file is accepted the first time because it is empty, and then because it was rendered.
    site.write("b.j2", "");
    for _ in 0..2 {
        assert_eq!(site.render(&["a.j2", "b.j2"]).0, 0);
        assert_eq!(site.read("b.j2"), "port 80\n");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_keeps_its_acl_and_gains_none_from_its_directory() {
    use std::os::unix::fs::PermissionsExt as _;

    use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};

    const ACCESS: &str = "system.posix_acl_access";
    /// Returns the attribute for `user::OWNER, user:USER:r--, group::---, mask::r--, other::---`.
    fn acl_for(owner: u16, user: u32) -> Vec<u8> {
        let mut acl = 2_u32.to_le_bytes().to_vec();
        for (tag, permissions) in [(1_u16, owner), (2, 4), (4, 0), (16, 4), (32, 0)] {
            acl.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
            acl.extend(if tag == 2 { user } else { u32::MAX }.to_le_bytes());
        }
        acl
    }

    let (store, _server, site) = start(PORT);
    let out = site.path("out");
    let access = || {
        let mut buffer = [0; 256];
        let acl = getxattr(&out, ACCESS, &mut buffer[..]).ok().map(|len| buffer[..len].to_vec());
        (acl, fs::metadata(&out).unwrap().permissions().mode() & 0o777)
    };
    site.write("out", "old");
    if setxattr(&out, ACCESS, &acl_for(0o6, 33), XattrFlags::empty()).is_err() {
        return crate::skipped("a file system with ACLs");
    }
    // Without `x`, only root could enter a new directory.
    let inherited = acl_for(0o7, 34);
    setxattr(site.directory.path(), "system.posix_acl_default", &inherited, XattrFlags::empty()).unwrap();

    let watching = site.watch(&[]);
    site.wait_for("out", "port 80");
    assert_eq!(access(), (Some(acl_for(0o6, 33)), 0o640));
    fs::remove_file(&out).unwrap();
    site.wait_for("out", "port 80");
    assert_eq!(access(), (Some(acl_for(0o6, 33)), 0o640));
    drop(watching);

    removexattr(&out, ACCESS).unwrap();
    store.set("/app/port", 81).unwrap();
    assert_eq!(site.text(PORT), "port 81\n");
    assert_eq!(access(), (None, 0o640));
}
