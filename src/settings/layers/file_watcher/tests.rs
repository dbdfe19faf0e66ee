//! The watcher on a system that refuses watches, or only lists them.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use crossbeam_channel::{Receiver, unbounded};

use super::observer::{FileActivity, NewWatcher, WatchScope, Watcher};
use super::scheduler::CheckRate;
use super::*;
use crate::base::os::waiting;
use crate::engine::Clock;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Lists each path as often as it was added. Refuses directories called `closed`, and sends no events.
#[derive(Clone, Default)]
struct ListingWatcher(Arc<Mutex<Vec<PathBuf>>>);

impl Watcher for ListingWatcher {
    fn watch(&mut self, path: &Path, _: WatchScope) -> io::Result<()> {
        if path.ends_with("closed") {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.0.lock().push(path.to_owned());
        Ok(())
    }

    fn unwatch(&mut self, path: &Path) {
        self.0.lock().retain(|other| other != path);
    }
}

fn shared_watcher(new_watcher: Box<NewWatcher>) -> Arc<SharedWatcher> {
    Arc::new(SharedWatcher {
        observer: PathObserver::new(new_watcher),
        scheduler: Scheduler::start(Duration::from_millis(20)).unwrap(),
    })
}

fn listing(watcher: ListingWatcher) -> Arc<SharedWatcher> {
    shared_watcher(Box::new(move |_| Ok(Box::new(watcher.clone()))))
}

fn follow(shared: Arc<SharedWatcher>, file: WatchedFile) -> (Arc<Mutex<FileReader>>, Receiver<FileText>) {
    let (sender, texts) = unbounded();
    let reader = FileReader::new(shared, &[file]);
    reader.lock().connect(Box::new(move |texts| _ = sender.send(texts[0].clone())));
    (reader, texts)
}

#[test]
fn a_change_during_a_slow_start_is_delivered_afterwards() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app");
    let reader = FileReader::new(listing(ListingWatcher::default()), &[WatchedFile::open(path.clone())]);
    fs::write(&path, "1").unwrap();
    reader.lock().begin();
    let deadline = Clock::deadline(TIMEOUT);
    waiting::poll_until(|| reader.lock().has_early_change() || Clock::until(deadline).is_zero());
    assert!(reader.lock().has_early_change());

    let (sender, texts) = unbounded();
    reader.lock().connect(Box::new(move |texts| _ = sender.send(texts[0].clone())));
    assert_eq!(texts.recv_timeout(TIMEOUT), Ok(FileText::Text("1".into())));
}

#[test]
fn a_file_is_polled_if_the_system_has_no_watcher_left() {
    let directory = tempfile::tempdir().unwrap();
    let [path, draft] = ["app", "draft"].map(|name| directory.path().join(name));
    let shared = shared_watcher(Box::new(|_| Err(io::Error::other("too many open files"))));
    let (_reader, texts) = follow(shared, WatchedFile::open(path.clone()));

    fs::write(&draft, "1").unwrap();
    fs::rename(&draft, &path).unwrap();
    assert_eq!(texts.recv_timeout(TIMEOUT), Ok(FileText::Text("1".into())));

    // Without events, nothing shows whether this writer is done.
    fs::write(&path, "").unwrap();
    assert!(matches!(texts.recv_timeout(TIMEOUT), Ok(FileText::Unreadable(_))));
}

#[test]
fn a_change_before_the_first_watch_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app");
    let file = WatchedFile::open(path.clone());
    fs::write(&path, "1").unwrap();
    let (reader, texts) = follow(listing(ListingWatcher::default()), file);
    assert_eq!(texts.recv_timeout(TIMEOUT), Ok(FileText::Text("1".into())));
    assert_eq!(reader.lock().check_rate(), CheckRate::Slow);
}

/// A mount causes no event, and neither does the watcher of this test.
#[test]
fn a_watched_file_is_followed_through_changes_without_events() {
    let directory = tempfile::tempdir().unwrap();
    let [volume, next] = ["volume", "next"].map(|name| directory.path().join(name));
    let (_reader, texts) = follow(listing(ListingWatcher::default()), WatchedFile::open(volume.join("app")));

    // The file first appears, and then has a successor of the same size.
    for text in ["1", "2"] {
        fs::create_dir(&next).unwrap();
        fs::write(next.join("app"), text).unwrap();
        let _ = fs::rename(&volume, directory.path().join("old"));
        fs::rename(&next, &volume).unwrap();
        let expected = FileText::Text(text.into());
        while texts.recv_timeout(TIMEOUT).unwrap() != expected {}
    }
}

#[test]
fn a_file_that_is_emptied_without_an_event_keeps_its_values_after_an_earlier_rename() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app");
    let (reader, texts) = follow(listing(ListingWatcher::default()), WatchedFile::open(path.clone()));

    let locked = reader.lock();
    fs::write(&path, "1").unwrap();
    locked.inbox().post(0, FileActivity::Renamed);
    drop(locked);
    assert_eq!(texts.recv_timeout(TIMEOUT), Ok(FileText::Text("1".into())));

    fs::write(&path, "").unwrap();
    assert!(matches!(texts.recv_timeout(TIMEOUT), Ok(FileText::Unreadable(_))));
}

#[test]
fn only_a_file_whose_own_directory_has_no_watch_is_polled() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir_all(directory.path().join("closed/open")).unwrap();
    let shared = listing(ListingWatcher::default());
    let rate = |path| {
        let (reader, _) = follow(Arc::clone(&shared), WatchedFile::open(directory.path().join(path)));
        reader.lock().check_rate()
    };

    assert_eq!(rate("missing/app"), CheckRate::Slow);
    assert_eq!(rate("closed/open/app"), CheckRate::Slow);
    assert_eq!(rate("closed/app"), CheckRate::Fast);
}

#[test]
fn each_path_is_watched_once_and_only_while_a_file_needs_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().canonicalize().unwrap();
    let watcher = ListingWatcher::default();
    let shared = listing(watcher.clone());
    let inbox = shared.scheduler.new_inbox(Weak::new(), 1);
    let files = ["a", "b", "a"].map(|name| {
        fs::write(path.join(name), "").unwrap();
        let mut file = shared.observer.new_file(&inbox, 0);
        for _ in 0..3 {
            shared.observer.observe(&mut file, &path.join(name));
        }
        file
    });

    let directories = path.ancestors().count();
    assert_eq!(watcher.0.lock().len(), directories + 2);
    for (file, left) in files.iter().zip([directories + 2, directories + 1, 0]) {
        shared.observer.forget(file);
        assert_eq!(watcher.0.lock().len(), left);
    }
}
