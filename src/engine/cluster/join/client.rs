//! The joining member's side of a join: [`JoinClient`] sends the request, and [`Rejoin`] uses it after an
//! automatic removal. See [`join`](super) for the cluster's side.

use std::error::Error as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError, bounded, unbounded};

use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::{ClusterId, LogIndex, MemberId};
use crate::base::options::JOIN;
use crate::consensus::net::{NetError, Refusal};
use crate::consensus::voters::Intent;
use crate::consensus::wal::Identity;
use crate::engine::clock::Clock;
use crate::engine::cluster::blocking;
use crate::engine::cluster::config::without_scheme;
use crate::engine::cluster::join_place::MEMBERS_MAX;
use crate::engine::cluster::join_protocol::{JoinRequestBody, JoinResponse};
use crate::engine::cluster::local::LocalMember;
use crate::engine::cluster::rpc::{RpcClient, RpcTimeouts};
use crate::error::Error;
use crate::lineage::StopKind;

/// The backoff before a join request is retried, after no member has accepted it.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A joining server waits at least this long for a member's response, even if its overall deadline is closer.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// The handshake timeout for the first attempt at each address. It is short because other servers that are
/// also joining accept connections without responding, and must not use up the time needed to reach real
/// members.
const FIRST_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);

/// Reason why this server was not added.
pub(crate) struct JoinFailure {
    pub(crate) why: String,
    /// Whether the same request would be refused again.
    pub(crate) is_final: bool,
}

impl JoinFailure {
    fn of(address: &str, error: &NetError) -> Self {
        let cause = error.source().map(|source| format!(": {source}")).unwrap_or_default();
        let is_final = match error {
            NetError::Refused(refusal) => *refusal != Refusal::Busy,
            NetError::Io { .. } | NetError::TimedOut | NetError::Unanswered | NetError::Broken { .. } => {
                false
            }
            _ => true,
        };
        Self { why: format!("{address}: {error}{cause}"), is_final }
    }
}

impl From<JoinFailure> for Error {
    fn from(failure: JoinFailure) -> Self {
        let JoinFailure { mut why, is_final } = failure;
        if !is_final {
            why += &format!("; check the members in {JOIN}, and that it has their addresses for peers");
        }
        Self::NotJoined { why }
    }
}

/// Sends the join requests of a joining member.
#[derive(Clone)]
pub(in crate::engine::cluster) struct JoinClient {
    addresses: MemberAddresses,
    rpc: RpcClient,
    /// How long the server keeps trying to join.
    timeout: Duration,
}

impl JoinClient {
    pub(crate) fn new(addresses: MemberAddresses, rpc: RpcClient, timeout: Duration) -> Self {
        Self { addresses, rpc, timeout }
    }

    /// Sends a join request to each of `targets` in sequence. Returns the identity that the cluster assigns.
    ///
    /// If a member is unreachable or has no leader, the cluster may still be starting, so all addresses are
    /// retried until the timeout. The timeout starts over while host names are still being resolved.
    pub(crate) async fn join_blocking(&self, targets: &[String]) -> Result<Identity, JoinFailure> {
        // All servers may be configured with the same list. Skip our own address unless there is no other,
        // because this server would only wait for itself.
        let is_other = |address: &&String| {
            !self.addresses.peer_addresses.iter().any(|own| own == without_scheme(address))
        };
        let has_others = targets.iter().any(|address| is_other(&address));
        let targets: Vec<_> = targets.iter().filter(|address| is_other(address) || !has_others).collect();

        let mut deadline = Clock::deadline(self.timeout);
        // Remember a refusal across retries. It is a more useful error than a later failure to connect.
        let mut refusal = None;
        // If our name belongs to a running member, the member that receives the request waits up to half of
        // the timeout for it to stop, and only then refuses. Wait longer than that on the first attempt, so
        // that we receive the refusal instead of timing out.
        let mut timeouts = RpcTimeouts { handshake: FIRST_HANDSHAKE_TIMEOUT, response: self.timeout / 4 * 3 };

        loop {
            let mut failures = Vec::new();
            for address in &targets {
                match self.join_at_blocking(address, targets.len() == 1, deadline, timeouts).await {
                    Ok(identity) => return Ok(identity),
                    Err(failure) => {
                        if failure.is_final {
                            refusal = Some(failure.why.clone());
                            timeouts.response = RESPONSE_TIMEOUT_MIN;
                        }
                        failures.push(failure);
                    }
                }
            }

            if targets.iter().any(|address| self.rpc.config.resolver.is_pending(without_scheme(address))) {
                deadline = Clock::deadline(self.timeout);
            }
            if failures.iter().all(|failure| failure.is_final) || Clock::until(deadline) < RETRY_BACKOFF {
                let all = || failures.into_iter().map(|failure| failure.why).collect::<Vec<_>>().join("; ");
                return Err(JoinFailure { is_final: refusal.is_some(), why: refusal.unwrap_or_else(all) });
            }
            timeouts = RpcTimeouts { response: RESPONSE_TIMEOUT_MIN, ..self.rpc.short_timeouts() };
            blocking::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Sends a join request to each IP address that `address` resolves to, until a member responds. `is_only`
    /// is true if the caller has no other address to try. `min_timeouts` apply even beyond the `deadline`.
    async fn join_at_blocking(
        &self,
        address: &str,
        is_only: bool,
        deadline: Instant,
        min_timeouts: RpcTimeouts,
    ) -> Result<Identity, JoinFailure> {
        let mut candidates = self.rpc.resolve(address).map_err(|error| JoinFailure::of(address, &error))?;

        // A member without a leader does not respond. If there are others to try, give it only half of the
        // remaining time.
        let share = if is_only && candidates.len() == 1 { 1 } else { 2 };
        let timeouts = || {
            let response = (Clock::until(deadline) / share).max(min_timeouts.response);
            RpcTimeouts {
                response: response.clamp(RESPONSE_TIMEOUT_MIN, self.rpc.config.join_timeout),
                ..min_timeouts
            }
        };
        let body = || JoinRequestBody::Join(self.addresses.clone());
        if let [candidate] = candidates[..] {
            let result = self.rpc.call_blocking(address, candidate, timeouts(), body()).await;
            let (_, response) = result.map_err(|error| JoinFailure::of(address, &error))?;
            return identity_in(response, address);
        }

        // The name has several addresses, which may include this server and others that are still starting.
        // Find the real members first, with a request that changes nothing and so can be sent to all at once.
        candidates.retain(|candidate| !self.addresses.peer_addresses.contains(&candidate.to_string()));
        let mut member_failure = None;
        let mut probe_failure = None;
        let members = self.find_members(address, candidates);
        while let Some(found) = blocking::receive(&members, Duration::MAX).await {
            match found {
                Ok(candidate) => match self.rpc.call_blocking(address, candidate, timeouts(), body()).await {
                    Ok((_, response)) => return identity_in(response, address),
                    Err(error) => member_failure = Some(JoinFailure::of(address, &error)),
                },
                Err(error) => {
                    // Keep a permanent failure in preference to any later one.
                    if !matches!(probe_failure, Some(JoinFailure { is_final: true, .. })) {
                        probe_failure = Some(JoinFailure::of(address, &error));
                    }
                }
            }
        }
        let nowhere =
            || JoinFailure { why: format!("{address}: no other server has this name"), is_final: false };
        Err(member_failure.or(probe_failure).unwrap_or_else(nowhere))
    }

    /// Whether a member runs at one of `targets`, with or without a leader.
    pub(crate) async fn reaches_member_blocking(&self, targets: &[String]) -> bool {
        let ask = |address: &String| Some(self.find_members(address, self.rpc.resolve(address).ok()?));
        let is_other = |address: &&String| {
            !self.addresses.peer_addresses.iter().any(|own| own == without_scheme(address))
        };
        for responses in Vec::from_iter(targets.iter().filter(is_other).filter_map(ask)) {
            while let Some(response) = blocking::receive(&responses, Duration::MAX).await {
                if response.is_ok() {
                    return true;
                }
            }
        }
        false
    }

    /// Asks all `candidates`, the IP addresses of `address`, in parallel whether they are members. Returns
    /// the channel that receives the address of each member, and an error for each other candidate.
    fn find_members(
        &self,
        address: &str,
        candidates: Vec<SocketAddr>,
    ) -> Receiver<Result<SocketAddr, NetError>> {
        let (sender, members) = unbounded();
        for candidate in candidates.into_iter().take(MEMBERS_MAX) {
            let rpc = self.rpc.clone();
            let address = address.to_owned();
            let sender = sender.clone();
            // If the task cannot be spawned, this candidate yields no response, and the caller retries later.
            let _ = self.rpc.spawn(async move {
                let ping = JoinRequestBody::Ping(ClusterId::default());
                let result = rpc.call_blocking(&address, candidate, rpc.short_timeouts(), ping).await;
                let _ = sender.send(result.map(|_| candidate));
            });
        }
        members
    }
}

/// Returns the identity that the member at `address` has given to this server.
fn identity_in(response: Option<JoinResponse>, address: &str) -> Result<Identity, JoinFailure> {
    let why = match response {
        Some(JoinResponse::Welcome { cluster, member }) => return Ok(Identity { cluster, member }),
        Some(JoinResponse::Refused(why)) => format!("{address} refuses: {why}"),
        _ => format!("{address} sent a response that this version does not understand"),
    };
    Err(JoinFailure { why, is_final: true })
}

/// Rejoins the cluster under a new id, after a cluster with the option `voters` has removed this member for
/// being absent. `discovery` finds a member on the same timeline, a join request yields the id, and
/// `Replica::rejoin` switches to it.
///
/// This applies only to automatic removals. A running member that an operator removes, that leaves, or that
/// is replaced stays out until it is opened again. It recognizes such a removal because the entry is in its
/// own log, or because the peer that announces the removal reports it as requested.
pub(in crate::engine::cluster) struct Rejoin {
    join_client: JoinClient,
    /// While a join request is in flight, the channel on which its result will arrive.
    request: Option<Receiver<Result<Identity, JoinFailure>>>,
    /// The member id that the cluster assigned when this removed member rejoined. It is kept here until the
    /// local Raft state is ready to switch to it.
    new_id: Option<MemberId>,
    /// The log index of the membership when this member started or last joined. If an operator removes it
    /// after this index, it stays out. An earlier removal does not keep it from rejoining.
    first_membership: LogIndex,
    /// How many leaders this process had seen when it last joined the cluster again. If the current count is
    /// higher, it has had a leader under its current member id, and so has really taken part.
    earlier_leaders: u64,
}

impl Rejoin {
    pub(in crate::engine::cluster) fn new(join_client: JoinClient, local: &LocalMember) -> Self {
        let first_membership = local.replica.raft().membership_index();
        Self { join_client, request: None, new_id: None, first_membership, earlier_leaders: 0 }
    }

    /// Handles the notification that this member was removed. Returns true if it will rejoin, and false if it
    /// must stay out because the removal was requested.
    pub(in crate::engine::cluster) fn handle_removal(&self, local: &mut LocalMember) -> bool {
        let raft = local.replica.raft();

        // Find out whether we were removed automatically, in which case we rejoin, or on request. A leader
        // sends no entries to a member that it removes for being absent. So if the removal is in our own log,
        // someone requested it.
        let in_log = if raft.membership().contains(raft.id()) { None } else { Some(raft.membership_index()) };

        // A peer may also tell us that an operator requested our removal, which normally keeps us from
        // rejoining. Ignore that if we have not had a leader yet. This member was then started after its
        // removal, or never connected, and may join.
        let has_had_leader = local.status.get().leader_changes > self.earlier_leaders;
        let reported = if has_had_leader { local.votes.requested_removal(raft.id()) } else { None };

        let is_requested = in_log.or(reported).is_some_and(|index| index > self.first_membership);
        if is_requested || local.votes.intent() == Intent::Leave {
            return false;
        }

        local.lifecycle.is_rejoining = true;
        local
            .status
            .update(|status| status.rejoining = Some("it is looking for the other members".to_owned()));
        true
    }

    /// Advances this member's attempt to rejoin after the cluster removed it for being unreachable. `found`
    /// contains the addresses of members that can add this member, if any were just discovered. Returns the
    /// new member id once the replica is ready to switch to it.
    pub(in crate::engine::cluster) fn tick(
        &mut self,
        local: &mut LocalMember,
        found: Option<Vec<String>>,
    ) -> Option<MemberId> {
        if !local.lifecycle.is_rejoining {
            return None;
        }
        if local.votes.intent() == Intent::Leave {
            local.record_stop(local.stop_reason_of_kind(StopKind::Removed));
            return None;
        }

        self.receive_result(local);
        if self.new_id.is_some() {
            if !local.replica.can_rejoin() {
                return None;
            }
            local.lifecycle.is_rejoining = false;
            self.first_membership = local.replica.applied().index;
            self.earlier_leaders = local.status.get().leader_changes;
            return self.new_id.take();
        }
        if self.request.is_none()
            && let Some(addresses) = found
        {
            self.send_request(addresses);
        }
        None
    }

    fn send_request(&mut self, addresses: Vec<String>) {
        let join_client = self.join_client.clone();
        let (sender, result) = bounded(1);
        // If the task cannot be spawned, the channel closes. We then try again when members are next
        // discovered.
        let _ = self
            .join_client
            .rpc
            .spawn(async move { drop(sender.send(join_client.join_blocking(&addresses).await)) });
        self.request = Some(result);
    }

    fn receive_result(&mut self, local: &LocalMember) {
        let Some(request) = &self.request else { return };
        let report = |why| local.status.update(|status| status.rejoining = Some(why));
        match request.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Disconnected) => {}
            Ok(Ok(identity)) if identity.cluster == local.replica.identity().cluster => {
                self.new_id = Some(identity.member);
                local.status.note_progress();
            }
            Ok(Ok(identity)) => report(format!("it has reached another cluster, {}", identity.cluster)),
            Ok(Err(failure)) => report(failure.why),
        }
        self.request = None;
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_addresses_are_blamed_only_if_no_member_has_refused() {
        let blames_addresses =
            |failure| Error::from(failure).to_string().contains("check the members in option `join`");
        let refused = JoinResponse::Refused("the cluster is full".to_owned());
        assert!(!blames_addresses(identity_in(Some(refused), "h:1").err().unwrap()));
        assert!(!blames_addresses(JoinFailure::of("h:1", &NetError::Refused(Refusal::SecretDiffers))));
        assert!(blames_addresses(JoinFailure::of("h:1", &NetError::TimedOut)));
        let source = io::Error::from_raw_os_error(libc::ECONNREFUSED);
        assert!(blames_addresses(JoinFailure::of("h:1", &NetError::Io { action: "connect", source })));
    }

    #[test]
    #[cfg(feature = "testing")]
    fn a_member_is_found_behind_many_silent_addresses_of_its_name() {
        use std::net::TcpListener;
        use std::sync::Arc;

        use crate::consensus::net;
        use crate::engine::{System, block_on};

        let directory = tempfile::tempdir().unwrap();
        let store = crate::Store::builder().dir(directory.path()).listen("127.0.0.1:0").open().unwrap();
        let silent: Vec<_> = (0..40).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let mut all: Vec<_> = silent.iter().map(|listener| listener.local_addr().unwrap()).collect();
        all.push(store.cluster().unwrap().address());
        // If the addresses were tried one after the other, each silent one would use up this whole timeout.
        let handshake_timeout = Duration::from_secs(30);
        let resolver = net::Resolver::fixed(move |_| all.clone());
        let config = net::NetConfig { resolver, handshake_timeout, ..net::NetConfig::new(Clock::instant) };
        let addresses = MemberAddresses { name: "new".to_owned(), ..MemberAddresses::default() };
        let rpc = RpcClient { host: Arc::new(System), secret: None, config };
        let join_client = JoinClient { addresses, rpc, timeout: handshake_timeout };
        let timeouts = RpcTimeouts { handshake: handshake_timeout, response: RESPONSE_TIMEOUT_MIN };
        let joined = block_on(join_client.join_at_blocking(
            "all:1",
            true,
            Clock::deadline(handshake_timeout),
            timeouts,
        ));
        assert_eq!(joined.ok().map(|identity| identity.cluster), Some(store.cluster().unwrap().id()));
    }
}
