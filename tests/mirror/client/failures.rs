//! Members that freeze, restart, lose their leader, or come back with other data.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use spinney::internals::mirror::{self, FRAME_BYTES_MAX, ToMirror};
use spinney::testing::Cluster;
use spinney::{Error, Event, Store};

use super::{LONG_TIMEOUT, Member, is_unknown, text, url, wait_for_problem, wait_for_text};
use crate::support::{backup_of, directory, retry_while_locked, small_builder, wait_until};

fn members_of(cluster: &Cluster) -> Vec<Member> {
    (0..3).map(|number| Member::of(&number.to_string(), cluster.store(number))).collect()
}

fn member_of(mirror: &Store) -> Option<usize> {
    mirror.status().mirror?.member?.parse().ok()
}

/// Lets a member read a write after the mirror has left it and has written again elsewhere.
fn a_frozen_member_resumes(timeout: Duration, is_fence_gone: bool) {
    let member = Member::start();
    member.link.cut();
    // The test passes the bytes by hand, so the member notices nothing of the mirror's leaving.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut far = TcpStream::connect(member.server.addresses()[0]).unwrap();
    let urls = [url(listener.local_addr().unwrap()), member.url()];
    let connecting =
        thread::spawn(move || Store::connector(urls).request_timeout(timeout).connect().unwrap());
    let (mut near, _) = listener.accept().unwrap();
    drop(listener);
    [&near, &far].iter().for_each(|socket| socket.set_read_timeout(Some(Duration::from_millis(2))).unwrap());
    let pass = |from: &mut TcpStream, to: &mut dyn Write| {
        let mut bytes = [0; 4096];
        let count = from.read(&mut bytes).unwrap_or(0);
        to.write_all(&bytes[..count]).unwrap();
    };
    while !connecting.is_finished() {
        pass(&mut near, &mut far);
        pass(&mut far, &mut near);
    }
    let mirror = connecting.join().unwrap();

    member.link.heal();
    assert!(is_unknown(&mirror.set("/a", "first").unwrap_err()));
    wait_until("the second write", || mirror.set("/a", "second").is_ok());
    let has_fence = || member.store.list("/_spinney/fences").is_ok_and(|fences| !fences.is_empty());
    match is_fence_gone {
        true => wait_until("the fence expires", || !has_fence()),
        false => assert!(has_fence()),
    }
    let mut received = Vec::new();
    wait_until("the member has dealt with the first write", || {
        pass(&mut near, &mut far);
        pass(&mut far, &mut received);
        let frame = mirror::decode(&received, FRAME_BYTES_MAX).unwrap();
        frame.is_some_and(|(frame, bytes)| {
            received.drain(..bytes);
            matches!(frame, ToMirror::Response(_) | ToMirror::Goodbye(_))
        })
    });
    assert_eq!(text(&member.store, "/a").unwrap(), "second");
}

#[test]
fn an_unknown_write_cannot_undo_a_later_one() {
    a_frozen_member_resumes(LONG_TIMEOUT, false);
}

#[test]
#[ignore = "long"]
fn an_unknown_write_is_not_applied_after_its_fence_has_expired() {
    a_frozen_member_resumes(Duration::from_secs(5), true);
}

#[test]
fn a_mirror_leaves_a_member_that_reads_nothing_of_large_writes() {
    let member = Member::start();
    let mirror = member.mirror("/");
    member.link.upstream().freeze();
    let writes: Vec<_> = (0..8).map(|_| mirror.put("/a").value(vec![0; 1 << 20]).submit()).collect();
    let mut results = writes.into_iter().map(|write| write.wait());
    let error = results.next().unwrap().unwrap_err();
    assert!(is_unknown(&error) && matches!(error.root_cause(), Error::NotConnected { .. }), "{error}");
    member.link.heal();
    assert!(results.next_back().unwrap().is_ok(), "the last write was not sent to the first connection");
}

#[test]
fn a_rolling_restart_fails_no_write() {
    let cluster = Cluster::start_with(3, |builder| builder.request_timeout(LONG_TIMEOUT)).unwrap();
    let mut members = members_of(&cluster);
    let mirror =
        Store::connector(members.iter().map(Member::url)).request_timeout(LONG_TIMEOUT).connect().unwrap();
    let is_over = AtomicBool::new(false);
    let results = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let numbers = (0..1_000_000).take_while(|_| !is_over.load(Ordering::SeqCst));
            numbers.map(|number| mirror.create_in_order("/queue", number).map(drop)).collect::<Vec<_>>()
        });
        for _ in 0..3 {
            let (before, mut number) = (mirror.index().get(), None);
            crate::support::becomes_true(|| {
                number = member_of(&mirror);
                number.is_some() && mirror.index().get() > before + 3
            });
            let number = number.unwrap_or_default();
            let Member { link, server, .. } = members.remove(number);
            drop(server);
            cluster.stop(number);
            let store = cluster.restart(number, false).unwrap();
            let server = super::serve(&number.to_string(), &store);
            link.retarget(server.addresses()[0]);
            members.insert(number, Member { link, server, store });
        }
        is_over.store(true, Ordering::SeqCst);
        writer.join().unwrap()
    });
    assert!(
        results.len() > 9 && results.iter().all(Result::is_ok),
        "{:?}",
        results.iter().find(|r| r.is_err())
    );
    let queue = mirror.list("/queue").unwrap();
    assert!(queue.iter().map(|job| job.parse::<usize>().unwrap()).eq(0..results.len()));
}

#[test]
#[ignore = "long"]
fn a_mirror_leaves_a_member_that_is_partitioned_from_the_others() {
    let cluster = Cluster::start(3).unwrap();
    let members = members_of(&cluster);
    let mirror =
        Store::connector(members.iter().map(Member::url)).request_timeout(LONG_TIMEOUT).connect().unwrap();
    let first = member_of(&mirror).unwrap();
    cluster.isolate(&[first]);
    wait_until("the others write", || cluster.store((first + 1) % 3).set("/a", 1).is_ok());
    wait_for_text(&mirror, "/a", "1");

    let connect = |numbers: &[usize], timeout| {
        Store::connector(numbers.iter().map(|&number| members[number].url()))
            .request_timeout(timeout)
            .connect()
    };
    for _ in 0..4 {
        assert!(text(&connect(&[first, (first + 1) % 3], LONG_TIMEOUT).unwrap(), "/a").is_some());
    }
    let old = connect(&[first], Duration::from_secs(5)).unwrap();
    assert!(text(&old, "/a").is_none() && old.status().problems[0].contains("may be old"));
}

#[test]
#[ignore = "long"]
fn a_mirror_behind_a_load_balancer_leaves_a_member_that_is_partitioned() {
    let cluster = Cluster::start(3).unwrap();
    let members = members_of(&cluster);
    let mirror = members[0].mirror("/");
    // The connection stays, and new ones lead to another member.
    members[0].link.retarget(members[1].server.addresses()[0]);
    cluster.isolate(&[0]);
    wait_until("the others write", || cluster.store(1).set("/a", 1).is_ok());
    wait_for_text(&mirror, "/a", "1");
}

#[test]
fn a_mirror_follows_a_restored_cluster_and_its_leases_end() {
    let (mut member, directory) = (Member::start(), directory());
    let mirror = member.mirror("/");
    let lock = mirror.lock("/lock").acquire().wait().unwrap();
    mirror.set("/a", "saved").unwrap();
    let backup = backup_of(&member.store);
    mirror.set("/a", "lost").unwrap();

    let watch = mirror.watch("/a").start().unwrap();
    Store::restore(&backup[..], directory.path()).unwrap();
    member.replace("n1", retry_while_locked(|| Store::open(directory.path())).unwrap());
    let Ok(Event::Resync(resync)) = watch.recv_timeout(LONG_TIMEOUT) else {
        panic!("the watch needs a resync")
    };
    assert_eq!(resync.node.as_ref().unwrap().text(), Some("saved"));
    assert_eq!(mirror.status().cluster, member.store.status().cluster);
    assert!(!lock.is_held());
    mirror.set("/a", "new").unwrap();
}

#[test]
fn a_mirror_follows_a_recovered_cluster() {
    let directory = directory();
    let open = || {
        retry_while_locked(|| {
            small_builder().dir(directory.path().join("a")).member("a").listen("127.0.0.1:0").open()
        })
    };
    let mut member = Member::of("a", open().unwrap());
    let address = member.store.cluster().unwrap().members()[0].peer_addresses[0].clone();
    drop(
        small_builder()
            .dir(directory.path().join("b"))
            .member("b")
            .listen("127.0.0.1:0")
            .join(address)
            .learner()
            .open()
            .unwrap(),
    );
    let mirror = member.mirror("/");
    mirror.set("/a", 1).unwrap();
    member.link.cut();
    member.store.close();
    retry_while_locked(|| Store::recover_cluster(directory.path().join("a"))).unwrap().recover().unwrap();
    member.replace("a", open().unwrap());
    member.link.heal();
    assert_eq!(mirror.set("/a", 2).unwrap().prev_node.as_ref().unwrap().text(), Some("1"));
    assert_eq!(mirror.status().cluster, member.store.status().cluster);
}

/// Returns two stores with the same id and the same start, as a cluster and an old copy of it.
fn twins(directory: &Path) -> [Store; 2] {
    let [one, other] = ["one", "other"].map(|name| directory.join(name));
    drop(small_builder().dir(&one).open().unwrap());
    fs::create_dir(&other).unwrap();
    for file in one.read_dir().unwrap().flatten() {
        fs::copy(file.path(), other.join(file.file_name())).unwrap();
    }
    [one, other].map(|path| retry_while_locked(|| small_builder().dir(&path).open()).unwrap())
}

/// Lets a mirror that has seen two writes find a cluster with the same id, and with `writes` other ones.
fn after_going_back(writes: u32, check: impl FnOnce(&Store, spinney::Watch)) {
    let directory = directory();
    let [old, new] = twins(directory.path());
    let mut member = Member::of("n1", old);
    let mirror = member.mirror("/");
    let time = mirror.txn().set("/old", 1).set("/old", 2).commit().unwrap()[1].time;
    wait_until("the changes have other times", || new.now() > time);
    (0..writes).for_each(|number| drop(new.set("/new", number).unwrap()));
    let watch = mirror.watch("/").recursive().start().unwrap();
    member.replace("n1", new);
    check(&mirror, watch);
}

#[test]
fn an_old_copy_that_is_not_ahead_is_not_followed() {
    for writes in [0, 2] {
        after_going_back(writes, |mirror, watch| {
            wait_for_problem(mirror, "restart the program");
            assert!(matches!(mirror.set("/a", 1), Err(Error::Stopped { .. })));
            assert!(text(mirror, "/old").unwrap() == "2" && watch.try_recv().is_err());
        });
    }
}

#[test]
fn an_old_copy_that_is_ahead_is_never_mixed_with_the_lost_changes() {
    after_going_back(3, |mirror, watch| {
        assert!(matches!(watch.recv_timeout(LONG_TIMEOUT), Ok(Event::Resync(_))));
        assert_eq!((text(mirror, "/old"), text(mirror, "/new").unwrap()), (None, "2".to_owned()));
    });
}
