//! A thread that takes a lock again and again hands it to a waiting thread. parking_lot's ordinary unlock would let
//! the busy thread keep it for ever.

use crate::layers::sources;

/// The threads of a cluster and of the watch hub cannot be paused from outside, so this test reads the sources.
#[test]
fn each_loop_that_takes_a_lock_unlocks_it_fairly() {
    let sources = sources();
    for (file, function) in [
        ("engine/standalone/mod.rs", "try_write_next_batch"),
        ("engine/standalone/mod.rs", "write_queued"),
        ("engine/standalone/writer.rs", "write_inline"),
        ("engine/cluster/driver/combiner.rs", "run_iteration"),
        ("state/watch/hub.rs", "advance"),
    ] {
        let (_, code) = sources.iter().find(|(name, _)| name == file).unwrap();
        let start = format!("fn {function}(");
        let mut bodies = code.split(&start).skip(1).filter_map(|rest| Some(rest.split_once("\n    }")?.0));
        assert!(bodies.any(|body| body.contains("MutexGuard::unlock_fair(")), "{file}: {function}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_next_write_does_not_overtake_a_waiting_backup() {
    use std::sync::{Arc, Barrier, mpsc};
    use std::task::{Context, Wake, Waker};
    use std::{fs, io, thread};

    use spinney::Store;

    use crate::support::wait_until;

    /// A write wakes its watchers while it holds the writer lock, so this waker pauses it with the lock held.
    struct Pause(Barrier);

    impl Wake for Pause {
        fn wake(self: Arc<Self>) {
            self.0.wait();
            self.0.wait();
        }
    }

    // After an unfair unlock, the backup may win by luck.
    for _ in 0..10 {
        let store = Store::in_memory();
        let watch = store.watch("/first").start().unwrap();
        let pause = Arc::new(Pause(Barrier::new(2)));
        let waker = Waker::from(Arc::clone(&pause));
        assert!(watch.poll_recv(&mut Context::from_waker(&waker)).is_pending());

        thread::scope(|scope| {
            let writes = scope.spawn(|| ["/first", "/second"].map(|key| store.set(key, 1).unwrap().index()));
            pause.0.wait();

            let (sender, task) = mpsc::channel();
            let store = &store;
            let backup = scope.spawn(move || {
                sender.send(fs::canonicalize("/proc/thread-self").unwrap()).unwrap();
                store.backup(io::sink()).unwrap()
            });
            // On a busy machine, the thread takes short naps before it queues for the lock. So it has to stay in one sleep.
            let status = task.recv().unwrap().join("status");
            let (mut last_switches, mut sleeps) = (String::new(), 0);
            wait_until("the backup waits for the lock", || {
                let status = fs::read_to_string(&status).unwrap();
                let switches =
                    status.lines().filter(|line| line.contains("ctxt_switches")).collect::<String>();
                let is_same_sleep = status.contains("State:\tS") && switches == last_switches;
                last_switches = switches;
                sleeps = if is_same_sleep { sleeps + 1 } else { 0 };
                sleeps == 5
            });

            pause.0.wait();
            assert_eq!(backup.join().unwrap().index, writes.join().unwrap()[0]);
        });
    }
}
