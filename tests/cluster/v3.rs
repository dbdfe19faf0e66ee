//! etcd's v3 API in a cluster: when it can be enabled, which versions take part afterwards, and its write path.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use spinney::internals::entry::MemberAddresses;
use spinney::internals::joining::{JoinMessage, JoinRequestBody, JoinResponse};
use spinney::internals::net::Refusal;
use spinney::internals::net::wire::{
    CLOSING_BYTES, Decoder, Encoder, FrameMac, GREETING_BYTES, Hello, Kind, Proof, Purpose, Verdict,
};
use spinney::internals::tree::VERSION_WITH_V3;
use spinney::internals::tree::v3::{self, Action};
use spinney::internals::{BootId, codec, submit_v3};
use spinney::{ClusterId, Error, MemberId, RESTORE_INDEX_JUMP, Store};

use crate::support::cluster::{grow_to_three, restart, restart_without_the_last, start_cluster};
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::v3::{grant, put, put_with_lease, revision, revoke, txn_of, value_and_lease};
use crate::support::{retry_while_locked, small_builder, wait_until, with_small_sizes};

/// Version of the protocol between members before v3.
const EARLIER: u16 = VERSION_WITH_V3 - 1;

fn enable(store: &Store) {
    wait_until("v3 is enabled", || store.enable_v3().is_ok());
}

/// Retries a write until it has a result. The tree may refuse the retry.
fn write_with_retries(store: &Store, action: &Action) {
    wait_until("a write succeeds", || submit_v3(store, action.clone(), None).wait().is_ok());
}

/// Runs a handshake with `store` as a server whose newest protocol is `version`.
fn connect(store: &Store, version: u16, member: Option<MemberId>) -> Result<TcpStream, Refusal> {
    let cluster = store.cluster().unwrap();
    let hello = Hello {
        version_min: 1,
        version_max: version,
        purpose: if member.is_some() { Purpose::Messages } else { Purpose::Join },
        has_secret: false,
        cluster: member.map_or(ClusterId::new(0), |_| cluster.id()),
        from: member.unwrap_or(MemberId::new(0)),
        to: member.map_or(MemberId::new(0), |_| cluster.member_id()),
        boot: BootId::new(u64::MAX),
        session: 1,
        nonce: [5; 32],
    };
    let mut socket = TcpStream::connect(cluster.address()).unwrap();
    socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    socket.write_all(&hello.encode()).unwrap();
    socket.read_exact(&mut [0; GREETING_BYTES]).unwrap();
    socket.write_all(&Proof { proof: [0; 32] }.encode()).unwrap();
    let mut verdict = [0; CLOSING_BYTES];
    socket.read_exact(&mut verdict).unwrap();
    Verdict::decode(&verdict).unwrap().refusal.map_or(Ok(socket), Err)
}

/// Asks `store` to add a server of an earlier version. Returns `None` if it does not respond.
fn join_as_earlier(store: &Store) -> Option<JoinResponse> {
    let addresses = MemberAddresses { name: "old".to_owned(), ..MemberAddresses::default() };
    let request = codec::encode(&JoinMessage::new(JoinRequestBody::Join(addresses)));
    let (mut socket, mut bytes, mut spans) = (connect(store, EARLIER, None).unwrap(), Vec::new(), Vec::new());
    Encoder::new(FrameMac::Crc).encode(Kind::JoinRequest, &request, &mut bytes);
    socket.write_all(&bytes).unwrap();
    bytes.clear();
    socket.read_to_end(&mut bytes).ok()?;
    Decoder::new(FrameMac::Crc, &[Kind::JoinResponse], 1 << 20).decode(&bytes, &mut spans).unwrap();
    spans.first().map(|span| codec::decode(&bytes[span.start..span.end]).unwrap())
}

fn wait_for_refusal(store: &Store) {
    wait_until("the last member is named", || match store.enable_v3() {
        Ok(()) => panic!("v3 was enabled without the last member"),
        Err(error) => matches!(error, Error::NotUpgraded { member } if member == "n3"),
    });
}

/// The note proves that the missing member knows version 4, but no more.
#[test]
fn v3_is_not_enabled_while_a_member_is_unknown_or_older() {
    let cluster = grow_to_three();
    let last = cluster.store(2).cluster().unwrap().member_id();
    wait_until("a note is written", || cluster.store(0).txn().set("/a", 1).note("why").commit().is_ok());
    restart_without_the_last(&cluster);
    wait_for_refusal(&cluster.store(0));

    // The member may close a connection that stays silent.
    let mut sockets = Vec::new();
    wait_until("an earlier version is connected", || {
        sockets = Vec::from_iter(connect(&cluster.store(0), EARLIER, Some(last)));
        thread::sleep(Duration::from_millis(50));
        cluster.store(0).cluster().unwrap().members().iter().all(|member| member.is_reachable)
    });
    wait_for_refusal(&cluster.store(0));
    assert!(!cluster.running().any(|store| store.is_v3_enabled()));
}

#[test]
fn a_cluster_with_an_incarnation_id_refuses_earlier_versions_and_says_why() {
    let cluster = start_cluster(3, |builder| builder);
    let store = &cluster.store(0);
    wait_until("the cluster has begun", || store.set("/a", 1).is_ok());
    wait_until("an earlier version is refused", || {
        connect(store, VERSION_WITH_V3, Some(MemberId::new(77))).err() == Some(Refusal::Version)
    });
    wait_until(
        "the server is told why",
        || matches!(join_as_earlier(store), Some(JoinResponse::Refused(why)) if why.contains("created by version 0.4")),
    );
}

#[test]
fn with_v3_an_earlier_version_cannot_connect_or_join_and_is_told_why() {
    let cluster = start_cluster(1, |builder| builder);
    let store = &cluster.store(0);
    enable(store);
    let unlisted_member = Some(MemberId::new(77));
    wait_until("an earlier version is refused", || {
        connect(store, EARLIER, unlisted_member).err() == Some(Refusal::Version)
    });
    assert!(connect(store, VERSION_WITH_V3, Some(MemberId::new(78))).is_ok());
    wait_until("the server is told why", || match join_as_earlier(store) {
        Some(JoinResponse::Refused(why)) => why.contains("v3 API") && why.contains("upgrade it"),
        Some(other) => panic!("{other:?}"),
        None => false,
    });
    assert_eq!(cluster.store(0).cluster().unwrap().members().len(), 1);
}

#[test]
fn v3_works_after_a_restart_without_one_member_which_then_gets_a_snapshot() {
    let cluster = start_cluster(3, with_small_sizes);
    enable(&cluster.store(1));
    restart_without_the_last(&cluster);
    enable(&cluster.store(0));
    write_with_retries(&cluster.store(0), &grant(1));
    write_with_retries(&cluster.store(1), &txn_of([put("/a", "1"), put_with_lease("/a/lock", "me", 1)]));
    // These writes replace the logs by snapshots.
    (0..40).for_each(|_| write_with_retries(&cluster.store(0), &txn_of([put("/filler", [b'x'; 8_000])])));
    cluster.running().for_each(|store| store.snapshot().unwrap());
    restart(&cluster, 2);

    write_with_retries(&cluster.store(2), &revoke(1));
    let root = cluster.store(2).view().root().clone();
    wait_until("all members agree", || cluster.running().all(|store| *store.view().root() == root));
    assert_eq!(cluster.store(2).get("/a").unwrap().text(), Some("1"), "the file has moved back");
    assert_eq!(value_and_lease(&cluster.store(2), "/a/lock"), None);
}

#[test]
fn the_recovery_of_a_cluster_raises_the_revision() {
    let cluster = start_cluster(3, |builder| builder);
    enable(&cluster.store(0));
    write_with_retries(&cluster.store(0), &txn_of([put("/a", "1")]));
    (0..3).for_each(|member| cluster.stop(member));
    retry_while_locked(|| Store::recover_cluster(cluster.path(0))).unwrap().recover().unwrap();
    let store = retry_while_locked(|| small_builder().dir(cluster.path(0)).open()).unwrap();
    assert!(revision(&store) > RESTORE_INDEX_JUMP as i64);
    assert_eq!(v3::compacted(store.view().root()), revision(&store));
    assert_eq!(value_and_lease(&store, "/a"), Some(("1".to_owned(), 0)));
}
