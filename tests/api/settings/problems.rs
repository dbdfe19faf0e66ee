//! `Live::problems` tells an application when an edit is refused, and when the problem is resolved.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use spinney::error::RecvTimeoutError;
use spinney::settings::{Problem, Problems};

use crate::any_store;
use crate::support::wait_until;
use crate::waiting::block_on;

type Limits = BTreeMap<String, u32>;

/// Checks that `edit` wakes a task that waits for `problems`, and returns what the task then receives.
fn after(problems: &mut Problems<Limits>, edit: impl FnOnce()) -> Option<Option<Problem>> {
    struct ChannelWaker(mpsc::Sender<()>);
    impl Wake for ChannelWaker {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }

    let (sender, woken) = mpsc::channel();
    let waker = Waker::from(Arc::new(ChannelWaker(sender)));
    assert!(problems.poll_recv(&mut Context::from_waker(&waker)).is_pending());

    edit();
    woken.recv_timeout(Duration::from_secs(60)).unwrap();
    block_on(problems.recv_async())
}

#[test]
fn each_problem_is_reported_once_and_so_is_its_end() {
    let store = any_store();
    let set = |key, value| drop(store.set(key, value).unwrap());
    let limits = store.settings::<Limits>("/limits").start().wait().unwrap();
    let mut problems = limits.problems();

    let problem = after(&mut problems, || set("/limits/free", "many"));
    assert_eq!(problem.flatten().unwrap().key, "/limits/free");
    assert_eq!(limits.problems().recv(), Some(limits.problem()), "a new stream begins with the problem");

    // Another edit finds the same problem again, which is not reported twice.
    let index = store.set("/limits/paid", "more").unwrap().index();
    wait_until("the edit is read", || limits.problem().unwrap().index >= index);
    assert_eq!(problems.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));

    let problem = after(&mut problems, || set("/limits/free", "1"));
    assert_eq!(problem.flatten().unwrap().key, "/limits/paid");
    assert_eq!(after(&mut problems, || set("/limits/paid", "2")), Some(None));
    assert_eq!(limits.load()["paid"], 2);
    assert_eq!(after(&mut problems, || store.close()), None);
}

#[cfg(feature = "settings-file")]
#[test]
fn a_problem_of_the_file_is_reported() {
    let directory = crate::support::directory();
    let path = directory.path().join("limits.json");
    let replace_file = |text| {
        std::fs::write(path.with_extension("new"), text).unwrap();
        std::fs::rename(path.with_extension("new"), &path).unwrap();
    };
    replace_file("{}");
    let store = any_store();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let limits = store.settings::<Limits>("/limits").file(&path, parse).start().wait().unwrap();
    let mut problems = limits.problems();

    let problem = after(&mut problems, || replace_file("{")).flatten().unwrap();
    assert!(problem.reason.contains("limits.json"), "{problem}");
    assert_eq!(after(&mut problems, || replace_file(r#"{"free": 1}"#)), Some(None));
}
