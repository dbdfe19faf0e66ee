//! Data directories whose surroundings change: another working directory, a removed directory, read-only
//! access.

use std::fs;
use std::path::Path;

use spinney::{Error, Store};

use crate::support::run::Run as _;
use crate::support::this_program;
use crate::support::{directory_on_disk, small_builder};

/// Environment variable with the directory for the test's child process.
const PATH: &str = "DATA_DIRECTORY_PATH";

/// Child process, because a process has only one working directory.
#[test]
fn child() {
    let Ok(path) = std::env::var(PATH) else { return };
    std::env::set_current_dir(Path::new(&path).join("first")).unwrap();
    let store = small_builder().dir("data").open().unwrap();
    for n in 0..300 {
        if n == 50 {
            std::env::set_current_dir("../second").unwrap();
        }
        store.set(format!("/{}", n % 100), "x".repeat(2_000)).unwrap();
        if n % 100 == 99 {
            store.snapshot().unwrap();
        }
    }
}

#[test]
fn a_store_stays_in_the_directory_that_was_opened() {
    let directory = directory_on_disk();
    let path = directory.path();
    fs::create_dir(path.join("first")).unwrap();
    fs::create_dir_all(path.join("second/data")).unwrap();
    let child = this_program::command().args(["--exact", "data_directory::child"]).env(PATH, path).run();
    assert!(child.status.success(), "{}", String::from_utf8_lossy(&child.stdout));
    assert_eq!(fs::read_dir(path.join("second/data")).unwrap().count(), 0);
    assert_eq!(Store::open(path.join("first/data")).unwrap().list("/").unwrap().len(), 100);
}

#[test]
#[cfg(unix)]
fn a_store_reports_that_its_directory_was_removed() {
    use spinney::Durability;

    use crate::support::wait_until;

    for durability in [Durability::Disk, Durability::Process] {
        let directory = directory_on_disk();
        let path = directory.path().join("data");
        let store = small_builder().dir(&path).durability(durability).open().unwrap();
        store.set("/a", 1).unwrap();
        // The store may create a spare segment meanwhile.
        wait_until("the directory is removed", || fs::remove_dir_all(&path).is_ok());
        wait_until("a failed write", || store.set("/a", 2).is_err());
        let problems = store.status().problems.join("\n");
        assert!(problems.contains("nothing can be written"), "{problems}");
        assert_eq!(store.get("/a").unwrap().key(), "/a", "reads still work");
    }
}

/// An administrator may run a command as root on the directory of a service.
#[test]
#[cfg(unix)]
fn files_that_root_creates_belong_to_the_owner_of_the_directory_above() {
    use std::os::unix::fs::{MetadataExt as _, chown};

    const SERVICE: u32 = 4_321;
    let directory = directory_on_disk();
    let path = directory.path().join("new/data");
    if chown(directory.path(), Some(SERVICE), Some(SERVICE)).is_err() {
        println!("skipped: this test is not run by root");
        return;
    }
    let store = small_builder().dir(&path).open().unwrap();
    for n in 0..100 {
        store.set(format!("/{n}"), "x".repeat(2_000)).unwrap();
    }
    store.snapshot().unwrap();
    drop(store);
    let files = fs::read_dir(&path).unwrap().map(|file| file.unwrap().path());
    let files: Vec<_> = files.chain([path.clone(), directory.path().join("new")]).collect();
    assert!(files.len() > 4, "{files:?}");
    for file in files {
        let metadata = fs::metadata(&file).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (SERVICE, SERVICE), "{file:?}");
    }
}

#[test]
fn read_only_access_does_not_change_the_directory() {
    let directory = directory_on_disk();
    let path = directory.path().join("data");
    assert!(matches!(Store::open_read_only(&path), Err(Error::Log(_))));
    let store = small_builder().dir(&path).open().unwrap();
    store.set("/a", 1).unwrap();
    store.put("/short").value("x").ttl(std::time::Duration::from_millis(1)).send().unwrap();
    assert!(
        matches!(Store::open_read_only(&path), Err(Error::Log(_))),
        "another handle has it open for writing"
    );
    drop(store);
    let files = || -> Vec<_> {
        let files = fs::read_dir(&path).unwrap().map(|file| file.unwrap().path());
        let mut files: Vec<_> = files.map(|file| (fs::read(&file).unwrap(), file)).collect();
        files.sort();
        files
    };
    let before = files();
    std::thread::sleep(std::time::Duration::from_millis(5));
    let store = Store::open_read_only(&path).unwrap();
    assert_eq!(store.get("/a").unwrap().text(), Some("1"));
    assert!(store.get("/short").is_err(), "expired nodes are gone");
    assert!(matches!(store.set("/a", 2), Err(Error::Unavailable { may_have_applied: false, .. })));
    assert!(store.delete("/a").is_err());
    store.backup(Vec::new()).unwrap();
    // Read-only handles do not lock out other readers, and leave no lock.
    drop(Store::open_read_only(&path).unwrap());
    drop(store);
    assert!(files() == before, "the directory was changed");
    Store::open(&path).unwrap();
}
