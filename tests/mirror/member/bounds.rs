//! Mirrors leave nothing behind, and a connection takes little memory.

use std::time::Duration;

use socket2::SockRef;
use spinney::internals::mirror::MirrorCall;

use super::Member;
use super::wire::Wire;
use crate::support::{in_own_process, thread_count, wait_until};

/// Returns the memory of this process that is not backed by files.
fn memory_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

/// Connects a mirror that vanishes as a killed process does, without keeping its port.
fn vanishing(member: &Member) -> Wire {
    let wire = Wire::mirror(member.address, &["/app"]);
    SockRef::from(&wire.stream).set_linger(Some(Duration::ZERO)).unwrap();
    wire
}

#[test]
#[ignore = "long"]
fn mirrors_come_and_go_and_leave_nothing() {
    const MIRRORS: usize = 30_000;
    const AT_ONCE: usize = 50;
    if !in_own_process() {
        return;
    }
    let member = Member::start();
    member.store.set("/app/a", 1).unwrap();
    let come_and_go = |mirrors: usize| {
        for _ in 0..mirrors / AT_ONCE {
            let mut wires = [(); AT_ONCE].map(|()| vanishing(&member));
            wires.iter_mut().for_each(|wire| wire.submit(MirrorCall::Latest));
        }
        member.wait_for_mirrors(0);
        wait_until("no watch is left", || member.store.status().watches.watchers == 0);
    };
    come_and_go(10 * AT_ONCE);
    let (view, threads_before, memory) = (member.store.view(), thread_count(), memory_bytes());
    come_and_go(MIRRORS);
    assert!(member.store.index() == view.index() && member.store.view().root() == view.root());
    wait_until("no thread is left", || thread_count() <= threads_before);
    let growth = memory_bytes().saturating_sub(memory);
    assert!(growth < 2 << 20, "{growth} bytes more after {MIRRORS} mirrors");
}

#[test]
fn a_connected_mirror_takes_no_thread_and_less_than_30_kb() {
    const MIRRORS: usize = 400;
    if !in_own_process() {
        return;
    }
    let member = Member::start();
    member.store.set("/app/a", 1).unwrap();
    let _first = [(); 20].map(|()| vanishing(&member));
    let (threads_before, memory) = (thread_count(), memory_bytes());
    let _sockets: Vec<_> = (0..MIRRORS).map(|_| vanishing(&member).stream).collect();
    let each = memory_bytes().saturating_sub(memory) / MIRRORS;
    println!("{each} bytes per mirror");
    assert!(each < 30_000 && thread_count() <= threads_before, "{each} bytes per mirror");
}
