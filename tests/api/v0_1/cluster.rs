//! Members of a cluster, and the errors of their connections.

use std::net::SocketAddr;

use super::*;
use spinney::traffic::{Flow, Follower, Latency, Traffic};
use spinney::{Cluster, MemberInfo, NetError, Refusal, Rejection, TurnedAway};

#[test]
fn programs_with_the_feature_cluster_compile_and_run() {
    implements!(Cluster: Shared + Clone);
    implements!(MemberInfo, TurnedAway: Value);
    implements!(Rejection: Value + Copy);
    implements!(Refusal: Value + Copy + Display + Ord);
    implements!(NetError: SharedError);
    implements!(Error: From<NetError>);
    implements!(Flow, Follower, Latency: SharedAndUnwindSafe + Copy + Default);
    implements!(Traffic: SharedAndUnwindSafe + Clone + Default);
    let cluster: Option<Cluster> = Store::in_memory().cluster();
    assert!(cluster.is_none());
}

fn opening() -> Result<Store, Error> {
    each_text!(|name| -> Builder { Store::builder().member(name) });
    each_text!(|address| -> Builder { Store::builder().listen(address) });
    each_text!(|address| -> Builder { Store::builder().advertise(address) });
    each_text!(|url| -> Builder { Store::builder().client_url(url) });
    each_text!(|address| -> Builder { Store::builder().join(address) });
    each_text!(|token| -> Builder { Store::builder().cluster_token(token) });
    each!(
        [
            [("n1", "a:1"), ("n2", "b:1")],
            vec![(String::from("n1"), String::from("a:1"))],
            vec![("n1", String::from("a:1"))],
            BTreeMap::from([("n1", "a:1")]),
            HashMap::<String, String>::new(),
            &BTreeMap::from([(String::from("n1"), String::from("a:1"))]),
            Some(("n1", "a:1")),
        ],
        |peers| -> Builder { Store::builder().peers(peers) }
    );
    each!(
        ["secret", String::from("secret"), b"secret", *b"secret", vec![1_u8], &vec![1_u8], &[1_u8][..]],
        |secret| -> Builder { Store::builder().secret(secret) }
    );
    let second = Duration::from_secs(1);
    let builder: Builder = Store::builder().heartbeat(second).election_timeout(second, second);
    builder.learner().leases().allow_insecure_peers().request_timeout(second).open()
}

fn members(cluster: &Cluster) -> Result<(), Error> {
    each_text!(|name| -> Result<MemberId, Error> { cluster.add(name, ["a:1"]) });
    each_text_list!(|addresses| -> Result<MemberId, Error> { cluster.add("n1", addresses) });
    let member: MemberId = cluster.wait_for_leader(Duration::from_secs(1))?;
    each_text_list!(|addresses| -> Result<(), Error> { cluster.readdress(member, addresses) });
    let changes: [Result<(), Error>; 5] = [
        cluster.promote(member),
        cluster.demote(member),
        cluster.remove(member),
        cluster.transfer(Some(member)),
        cluster.transfer(None),
    ];
    for info in cluster.members() {
        let MemberInfo {
            id, name, peer_addresses, client_urls, is_voter, is_leader, is_reachable, lag, ..
        } = info;
        let _: (MemberId, String, Vec<String>, Vec<String>) = (id, name, peer_addresses, client_urls);
        let _: (bool, bool, bool, Option<u64>) = (is_voter, is_leader, is_reachable, lag);
    }
    changes.into_iter().collect()
}

fn observation(cluster: &Cluster) {
    let _: (ClusterId, MemberId, Option<MemberId>) = (cluster.id(), cluster.this(), cluster.leader());
    let _: (Term, SocketAddr, Status) = (cluster.term(), cluster.address(), cluster.status());
    let _: (bool, bool) = (cluster.is_leader(), cluster.is_removed());
    let _: (bool, bool) = (cluster.has_lost_data(), cluster.is_forgotten());
    let _: Vec<String> = cluster.waits_for();
    let rejected: Vec<TurnedAway> = cluster.turned_away();
    for TurnedAway { rejection, first, count, .. } in rejected {
        let _: (Rejection, String, u64) = (rejection, first, count);
    }
    let traffic: Traffic = cluster.traffic();
    let Traffic { sent, received, followers, .. } = traffic;
    let followers: BTreeMap<MemberId, Follower> = followers;
    for Flow { messages, bytes, messages_per_second, bytes_per_second, .. } in [sent, received] {
        let _: (u64, u64, f64, f64) = (messages, bytes, messages_per_second, bytes_per_second);
    }
    for Follower { acknowledged, failed, latency, .. } in followers.into_values() {
        let _: (u64, u64) = (acknowledged, failed);
        let Latency { current, average, minimum, maximum, standard_deviation, .. } = latency;
        let _: [Duration; 5] = [current, average, minimum, maximum, standard_deviation];
    }
}

#[test]
fn programs_create_and_match_connection_errors() {
    const REFUSALS: [Refusal; 8] = Refusal::ALL;
    let in_order = [
        Refusal::Version,
        Refusal::Cluster,
        Refusal::Member,
        Refusal::SecretMissing,
        Refusal::SecretDiffers,
        Refusal::OldBoot,
        Refusal::OldSession,
        Refusal::Busy,
    ];
    assert_eq!(REFUSALS, in_order);
    assert_eq!(REFUSALS.map(|refusal| refusal as u8), [1, 2, 3, 4, 5, 6, 7, 8]);
    let rejections = [Rejection::Refused(Refusal::Busy), Rejection::Garbage, Rejection::Nonsense];
    let is_known_rejection = |rejection: &Rejection| {
        matches!(rejection, Rejection::Refused(Refusal::Busy) | Rejection::Garbage | Rejection::Nonsense)
    };
    assert!(rejections.iter().all(is_known_rejection));

    let (word, address) = ("word", SocketAddr::from(([127, 0, 0, 1], 1)));
    let net_errors = [
        NetError::Io { action: word, source: io::Error::other("a reason") },
        NetError::TimedOut,
        NetError::Refused(Refusal::Busy),
        NetError::Broken { problem: word },
        NetError::Unanswered,
        NetError::Insecure { address },
        NetError::WeakSecret { bytes: 1_usize, min: 16_usize },
        NetError::Setting { problem: word },
        NetError::TooLarge { bytes: 2_usize, limit: 1_usize },
    ];
    for error in net_errors {
        assert!(is_known(&error) && !error.to_string().is_empty());
        assert!(matches!(Error::from(error), Error::Net(_)));
    }
}

/// Whether the program has a pattern for the error. The patterns name all fields, so a new field would break them.
fn is_known(error: &NetError) -> bool {
    matches!(
        error,
        NetError::Io { action: _, source: _ }
            | NetError::TimedOut
            | NetError::Refused(_)
            | NetError::Broken { problem: _ }
            | NetError::Unanswered
            | NetError::Insecure { address: _ }
            | NetError::WeakSecret { bytes: _, min: _ }
            | NetError::Setting { problem: _ }
            | NetError::TooLarge { bytes: _, limit: _ }
    )
}
