//! Members of a cluster, and the errors of their connections.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use spinney::traffic::{Flow, Follower, Latency, Traffic};
use spinney::{
    Builder, Cluster, ClusterId, Error, MemberId, MemberInfo, NetError, Refusal, RejectedConnections,
    Rejection, Status, Store, Term,
};

use super::{Shared, SharedAndUnwindSafe};

implements!(Flow: SharedAndUnwindSafe + Copy + Default);
fields!(Flow { messages: u64, bytes: u64, messages_per_second: f64, bytes_per_second: f64 });

implements!(Follower: SharedAndUnwindSafe + Copy + Default);
fields!(Follower { acknowledged: u64, failed: u64, latency: Latency });

implements!(Latency: SharedAndUnwindSafe + Copy + Default);
fields!(Latency {
    current: Duration,
    average: Duration,
    standard_deviation: Duration,
    minimum: Duration,
    maximum: Duration,
});

implements!(Traffic: SharedAndUnwindSafe + Clone + Default);
fields!(Traffic { received: Flow, sent: Flow, followers: BTreeMap<MemberId, Follower> });

implements!(Error: From<NetError>);
variants!(Error { Net(NetError) });

implements!(NetError: Shared + StdError);
variants!(NetError {
    Insecure { address: SocketAddr },
    WeakSecret { bytes: usize, min: usize },
    Setting { problem: &'static str },
    TooLarge { bytes: usize, limit: usize },
    Io { action: &'static str, source: io::Error },
    Refused(Refusal),
    Tls { why: String },
    TimedOut,
    Unanswered,
    Broken { problem: &'static str },
});

implements!(Refusal: SharedAndUnwindSafe + Copy + Ord + Display);
const _: [Refusal; 8] = Refusal::ALL;
variants!(Refusal {
    Version,
    Cluster,
    Member,
    SecretMissing,
    SecretDiffers,
    OldBoot,
    OldSession,
    Busy,
    TlsMissing,
    Tls,
});

#[rustfmt::skip]
mod rejected_connections_items {
    use super::*;

    implements!(RejectedConnections: SharedAndUnwindSafe + Clone + Eq);
    fields!(RejectedConnections { rejection: Rejection, count: u64, first: String });
    fn former_name(this: spinney::TurnedAway) -> RejectedConnections { this }
}

implements!(Rejection: SharedAndUnwindSafe + Copy + Eq);
variants!(Rejection { Refused(Refusal), Garbage, Disconnected, Nonsense });

#[rustfmt::skip]
mod builder_items {
    use super::*;

    fn member(this: Builder, name: impl Into<String>) -> Builder { this.member(name) }
    fn listen(this: Builder, address: impl Into<String>) -> Builder { this.listen(address) }
    fn also_listen(this: Builder, address: impl Into<String>) -> Builder { this.also_listen(address) }
    fn advertise(this: Builder, address: impl Into<String>) -> Builder { this.advertise(address) }
    fn client_url(this: Builder, url: impl Into<String>) -> Builder { this.client_url(url) }
    fn peers<N: Into<String>, A: Into<String>>(this: Builder, members: impl IntoIterator<Item = (N, A)>) -> Builder {
        this.peers::<N, A>(members)
    }
    fn join(this: Builder, address: impl Into<String>) -> Builder { this.join(address) }
    fn learner(this: Builder) -> Builder { this.learner() }
    fn cluster_token(this: Builder, token: impl Into<String>) -> Builder { this.cluster_token(token) }
    fn secret(this: Builder, secret: impl AsRef<[u8]>) -> Builder { this.secret(secret) }
    fn previous_secret(this: Builder, secret: impl AsRef<[u8]>) -> Builder { this.previous_secret(secret) }
    fn allow_insecure_peers(this: Builder) -> Builder { this.allow_insecure_peers() }
    fn heartbeat(this: Builder, interval: Duration) -> Builder { this.heartbeat(interval) }
    fn election_timeout(this: Builder, shortest: Duration, longest: Duration) -> Builder {
        this.election_timeout(shortest, longest)
    }
    fn leases(this: Builder) -> Builder { this.leases() }
    fn request_timeout(this: Builder, timeout: Duration) -> Builder { this.request_timeout(timeout) }
}

#[rustfmt::skip]
mod store_items {
    use super::*;

    fn cluster(this: &Store) -> Option<Cluster> { this.cluster() }
}

#[rustfmt::skip]
mod cluster_items {
    use super::*;

    implements!(Cluster: Shared + Clone);
    fn this(this: &Cluster) -> MemberId { this.this() }
    fn readdress(
        this: &Cluster,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), Error> {
        this.readdress(member, addresses)
    }
    fn waits_for(this: &Cluster) -> Vec<String> { this.waits_for() }
    fn is_forgotten(this: &Cluster) -> bool { this.is_forgotten() }
    fn turned_away(this: &Cluster) -> Vec<RejectedConnections> { this.turned_away() }
    fn id(this: &Cluster) -> ClusterId { this.id() }
    fn member_id(this: &Cluster) -> MemberId { this.member_id() }
    fn leader(this: &Cluster) -> Option<MemberId> { this.leader() }
    fn is_leader(this: &Cluster) -> bool { this.is_leader() }
    fn term(this: &Cluster) -> Term { this.term() }
    fn status(this: &Cluster) -> Status { this.status() }
    fn members(this: &Cluster) -> Vec<MemberInfo> { this.members() }
    fn traffic(this: &Cluster) -> Traffic { this.traffic() }
    fn address(this: &Cluster) -> SocketAddr { this.address() }
    fn is_removed(this: &Cluster) -> bool { this.is_removed() }
    fn has_lost_data(this: &Cluster) -> bool { this.has_lost_data() }
    fn must_rejoin(this: &Cluster) -> bool { this.must_rejoin() }
    fn bootstrap_waiting_for(this: &Cluster) -> Vec<String> { this.bootstrap_waiting_for() }
    fn rejected_connections(this: &Cluster) -> Vec<RejectedConnections> { this.rejected_connections() }
    fn wait_for_leader(this: &Cluster, timeout: Duration) -> Result<MemberId, Error> { this.wait_for_leader(timeout) }
    fn add(
        this: &Cluster,
        name: impl Into<String>,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberId, Error> {
        this.add(name, addresses)
    }
    fn promote(this: &Cluster, member: MemberId) -> Result<(), Error> { this.promote(member) }
    fn demote(this: &Cluster, member: MemberId) -> Result<(), Error> { this.demote(member) }
    fn remove(this: &Cluster, member: MemberId) -> Result<(), Error> { this.remove(member) }
    fn set_addresses(
        this: &Cluster,
        member: MemberId,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), Error> {
        this.set_addresses(member, addresses)
    }
    fn transfer(this: &Cluster, to: Option<MemberId>) -> Result<(), Error> { this.transfer(to) }
}

implements!(MemberInfo: SharedAndUnwindSafe + Clone + Eq + Serialize);
fields!(MemberInfo {
    id: MemberId,
    name: String,
    peer_addresses: Vec<String>,
    client_urls: Vec<String>,
    is_voter: bool,
    is_leader: bool,
    is_reachable: bool,
    lag: Option<u64>,
});
