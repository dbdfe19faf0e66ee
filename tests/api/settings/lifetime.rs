//! Settings keep their store open, and the store closes with its last handle of any kind.

use std::any::Any;
use std::sync::{Arc, Barrier, Mutex};
use std::task::{Context, Wake, Waker};

use spinney::settings::{Live, SettingsBuilder};
use spinney::{Error, Store};
use tempfile::TempDir;

use crate::support::{directory, wait_until};

type Workers = Option<u32>;

fn guarded(data: &TempDir) -> (Store, SettingsBuilder<Workers>) {
    let store = Store::open(data.path()).unwrap();
    let settings = store.settings("/workers").guard();
    (store, settings)
}

fn wait_until_closed(data: &TempDir) {
    wait_until("the data directory is free", || Store::open(data.path()).is_ok());
}

/// Holds a handle until the thread of the first wake-up drops it.
struct DropOnWake(Mutex<Option<Box<dyn Send>>>);

impl Wake for DropOnWake {
    fn wake(self: Arc<Self>) {
        drop(self.0.lock().unwrap().take());
    }
}

/// Leaves the last handle of `live` to the thread that applies the next edit.
fn drop_at_next_edit<T: Send + Sync + 'static>(live: Live<T>) {
    let mut updates = live.updates();
    updates.recv().unwrap();
    let task = Arc::new(DropOnWake(Mutex::new(None)));
    assert!(updates.poll_recv(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_pending());
    *task.0.lock().unwrap() = Some(Box::new((live, updates)));
}

#[test]
fn each_kind_of_handle_keeps_the_store_open_until_it_is_dropped() {
    type TakeHandle = fn(&Live<Workers>) -> Box<dyn Any>;
    let handles: [TakeHandle; 7] = [
        |live| Box::new(live.clone()),
        |live| Box::new(live.updates().into_iter()),
        |live| Box::new(live.updates_of(Option::is_some)),
        |live| Box::new(live.problems()),
        |live| Box::new(live.update(|_| ())),
        |live| Box::new(live.applied(live.load().index())),
        |live| Box::new(live.members_async()),
    ];
    let data = directory();
    for handle in handles {
        let (store, settings) = guarded(&data);
        let (weak, live) = (store.downgrade(), settings.start().wait().unwrap());
        let (handle, _value) = (handle(&live), live.load());
        drop((store, live));
        weak.upgrade().unwrap().set("/other", 1).unwrap();

        drop(handle);
        assert!(weak.upgrade().is_none());
        wait_until_closed(&data);
    }
}

#[test]
fn settings_without_their_store_can_be_updated() {
    let live = Store::in_memory().settings::<u32>("/workers").defaults(4).start().wait().unwrap();
    live.update(|workers| *workers *= 2).wait().unwrap();
    assert_eq!((*live.load(), live.problem()), (8, None));
}

#[test]
fn a_shutdown_ends_the_settings() {
    let store = Store::in_memory();
    let live = store.settings::<Workers>("/workers").start().wait().unwrap();
    store.shutdown().wait().unwrap();
    assert_eq!(live.updates().into_iter().count(), 1);
    assert_eq!(live.problems().recv(), None);
    assert!(live.problem().unwrap().reason.contains("the store is closed"));
    assert!(matches!(live.update(|workers| *workers = Some(1)).wait(), Err(Error::Closed)));
}

#[test]
fn the_thread_that_applies_an_edit_can_drop_the_last_handle() {
    let data = directory();
    let store = Store::open(data.path()).unwrap();
    let (release, is_released) = std::sync::mpsc::channel::<()>();
    // The check holds back the edit until this thread has no handle left.
    let is_released = Mutex::new(is_released);
    let check = move |workers: &Workers| {
        if workers.is_some() {
            _ = is_released.lock().unwrap().recv();
        }
        Ok::<_, &str>(())
    };
    drop_at_next_edit(store.settings("/workers").check(check).start().wait().unwrap());
    store.set("/workers", 1).unwrap();
    drop((store, release));
    wait_until_closed(&data);
}

#[test]
fn a_check_that_still_runs_does_not_keep_the_store_open() {
    let data = directory();
    let store = Store::open(data.path()).unwrap();
    let meeting = Arc::new(Barrier::new(2));
    let in_check = Arc::clone(&meeting);
    let check = move |workers: &Workers| {
        if workers.is_some() {
            in_check.wait();
            in_check.wait();
        }
        Ok::<_, &str>(())
    };
    let live = store.settings("/workers").check(check).start().wait().unwrap();
    store.set("/workers", 1).unwrap();
    meeting.wait();
    drop((store, live));
    wait_until_closed(&data);
    meeting.wait();
}

#[test]
fn a_callback_can_drop_the_last_handle() {
    let data = directory();
    let (store, settings) = guarded(&data);
    let mut live = Some(settings.start().wait().unwrap());
    let (release, is_released) = std::sync::mpsc::channel::<()>();
    let callback = move |_| {
        _ = is_released.recv();
        drop(live.take());
    };
    let _subscription = store.watch("/stop").start().unwrap().on_event(callback).unwrap();
    store.set("/stop", 1).unwrap();
    drop((store, release));
    wait_until_closed(&data);
}

#[cfg(feature = "settings-file")]
#[test]
fn settings_without_their_store_follow_their_file_and_can_end_on_its_thread() {
    let (data, files) = (directory(), directory());
    let [path, draft] = ["app.toml", "draft"].map(|name| files.path().join(name));
    let write = |workers: u32| {
        std::fs::write(&draft, format!("workers = {workers}")).unwrap();
        std::fs::rename(&draft, &path).unwrap();
    };
    write(1);
    let settings =
        Store::open(data.path()).unwrap().settings::<std::collections::BTreeMap<String, u32>>("/app");
    let live = settings.file(&path, str::parse::<toml::Table>).guard().start().wait().unwrap();
    write(2);
    wait_until("the edit is applied", || live.load()["workers"] == 2);

    drop_at_next_edit(live);
    assert!(Store::open(data.path()).is_err());
    write(3);
    wait_until_closed(&data);
}
