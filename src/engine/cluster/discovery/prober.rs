//! [`Prober`] exchanges profiles with the servers at a list of addresses, in parallel. While a cluster is
//! being formed, [`InitialMemberTracker`] keeps what the probes reveal about the other initial members from
//! one round to the next.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::base::collections::SmallMap;
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::net::{self, NetError};
use crate::consensus::raft::is_initial_member;
use crate::engine::cluster::join_place::MEMBERS_MAX;
use crate::engine::cluster::join_protocol::{Addresses, JoinRequestBody, JoinResponse};
use crate::engine::cluster::rpc::{RpcClient, RpcResponse};
use crate::error::explain;
use crate::lineage::{OwnState, Probe, ProbeResponse, ProbeSource, Target};

/// For this long after a member was last seen, a failed connection does not prove that it is down, because it
/// may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of addresses that are remembered for one member from what other members report.
const LEARNED_ADDRESSES_MAX: usize = 8;

/// Runs rounds of probes.
pub(in crate::engine::cluster) struct Prober(RpcClient);

/// The state shared by the tasks of one round. The last task to finish drops it, which closes the channel.
struct ProbeRound {
    rpc: RpcClient,
    own: OwnState,
    probes: Sender<Probe>,
}

impl Prober {
    pub(in crate::engine::cluster) fn new(rpc: RpcClient) -> Self {
        Self(rpc)
    }

    /// Probes all `targets` in parallel. The returned channel receives one result per address, and then
    /// closes.
    pub(in crate::engine::cluster) fn start_round(
        &self,
        own: OwnState,
        targets: Vec<Target>,
    ) -> Receiver<Probe> {
        let (probes, receiver) = unbounded();
        let round = Arc::new(ProbeRound { rpc: self.0.clone(), own, probes });
        for target in targets {
            round.spawn(target.clone(), Arc::clone(&round).probe_target_blocking(target));
        }
        receiver
    }
}

impl ProbeRound {
    fn spawn(&self, target: Target, task: impl Future<Output = ()> + Send + 'static) {
        if self.rpc.spawn(task).is_err() {
            self.report(target, ProbeResponse::NotSent);
        }
    }

    /// Resolves the target's host name and probes each of its IP addresses.
    async fn probe_target_blocking(self: Arc<Self>, target: Target) {
        let candidates = match self.rpc.resolve(&target.address) {
            Ok(candidates) => candidates,
            Err(error) => return self.report_error(target, &error),
        };
        let Some((&first, others)) = candidates.split_first() else {
            return self.report(target, ProbeResponse::Absent);
        };
        for &candidate in others.iter().take(MEMBERS_MAX) {
            self.spawn(target.clone(), Arc::clone(&self).probe_address_blocking(target.clone(), candidate));
        }
        self.probe_address_blocking(target, first).await;
    }

    async fn probe_address_blocking(self: Arc<Self>, target: Target, candidate: SocketAddr) {
        let probe = JoinRequestBody::Probe(Box::new(self.own.profile.clone()));
        let response = match self.call_blocking(&target, candidate, probe).await {
            Ok((_, Some(JoinResponse::Profile(mut peer)))) => {
                let is_other_cluster = peer.data.cluster != self.own.profile.data.cluster;
                if self.own.is_bootstrapping && is_other_cluster && peer.runs_with_data() {
                    let check = JoinRequestBody::CheckToken(self.own.token.clone());
                    let result = self.call_blocking(&target, candidate, check).await;
                    peer.has_same_token = matches!(result, Ok((_, Some(JoinResponse::HasToken(true)))));
                }
                ProbeResponse::Member(peer)
            }
            Ok(_) => ProbeResponse::Silent,
            Err(error) => return self.report_error(target, &error),
        };
        self.report(target, response);
    }

    async fn call_blocking(
        &self,
        target: &Target,
        candidate: SocketAddr,
        body: JoinRequestBody,
    ) -> Result<RpcResponse, NetError> {
        self.rpc.call_blocking(&target.address, candidate, self.rpc.short_timeouts(), body).await
    }

    fn report(&self, target: Target, response: ProbeResponse) {
        self.send(Probe { source: ProbeSource::Outgoing(target), response, error: None });
    }

    fn report_error(&self, target: Target, error: &NetError) {
        let response = response_for(error);
        self.send(Probe { source: ProbeSource::Outgoing(target), response, error: Some(explain(error)) });
    }

    fn send(&self, probe: Probe) {
        // Sending fails if nobody waits for the round any more, because the member was closed or has already
        // decided.
        let _ = self.probes.send(probe);
    }
}

/// Classifies the error of a request to another server's address: no member runs there (`Absent`), one does
/// but gave no response (`Silent`), connecting timed out (`TimedOut`), or the failure was local (`NotSent`).
fn response_for(error: &NetError) -> ProbeResponse {
    match error {
        NetError::TimedOut | NetError::Unanswered | NetError::Refused(_) | NetError::Tls { .. } => {
            ProbeResponse::Silent
        }
        // The host name has no address, or the server there is not a member.
        NetError::Broken { .. } => ProbeResponse::Absent,
        NetError::Io { source, .. } => match source.kind() {
            ErrorKind::TimedOut => ProbeResponse::TimedOut,
            ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
            // There is no route, or a firewall rejects the connection.
            | ErrorKind::AddrNotAvailable
            | ErrorKind::PermissionDenied => ProbeResponse::Absent,
            _ if net::is_family_unsupported(source) => ProbeResponse::Absent,
            _ => ProbeResponse::NotSent,
        },
        _ => ProbeResponse::NotSent,
    }
}

/// When the other initial members were last seen and where they listen, remembered while a cluster is being
/// formed.
#[derive(Default)]
pub(in crate::engine::cluster) struct InitialMemberTracker {
    /// When each initial member was last seen running.
    seen_at: SmallMap<MemberId, Instant>,
    /// Current addresses of initial members, as other members report them.
    learned_addresses: Addresses,
}

impl InitialMemberTracker {
    /// Records what `probe` reveals about the cluster's initial members: who is running, and at which
    /// addresses.
    ///
    /// If the probe could not reach a member that was seen earlier, that member may only be restarting or
    /// suspended. The response is then changed to [`ProbeResponse::Silent`], so that the member is not taken to be
    /// down.
    pub(in crate::engine::cluster) fn observe(
        &mut self,
        cluster: ClusterId,
        probe: &mut Probe,
        now: Instant,
    ) {
        let Some(initial_member) = probe.target().and_then(|target| target.initial_member) else { return };
        let seen_at = self.seen_at.get(&initial_member).copied();
        match &probe.response {
            ProbeResponse::Member(peer) if peer.data.cluster == cluster => {
                self.seen_at.insert(peer.member, now);
                for (&member, known) in peer.members.iter().filter(|(member, _)| is_initial_member(**member))
                {
                    let addresses = known.addresses.iter().take(LEARNED_ADDRESSES_MAX).cloned().collect();
                    self.learned_addresses.insert(member, addresses);
                }
            }
            ProbeResponse::Member(_) | ProbeResponse::Silent => {
                self.seen_at.insert(initial_member, now);
            }
            // The member was running earlier, and may be suspended: connections to a suspended process time
            // out once its listen backlog is full.
            ProbeResponse::TimedOut if seen_at.is_some() => probe.response = ProbeResponse::Silent,
            ProbeResponse::Absent if seen_at.is_some_and(|seen_at| now < seen_at + RESTART_TIMEOUT) => {
                probe.response = ProbeResponse::Silent;
            }
            ProbeResponse::Absent | ProbeResponse::TimedOut | ProbeResponse::NotSent => {}
        }
    }

    /// For each initial member in `targets`, adds the addresses that other members have reported for it,
    /// because it may have moved.
    pub(super) fn add_targets(&self, targets: &mut Vec<Target>) {
        for (&member, addresses) in self.learned_addresses.iter() {
            let initial_member = Some(member);
            if targets.iter().all(|target| target.initial_member != initial_member) {
                continue;
            }
            for address in addresses {
                if !targets
                    .iter()
                    .any(|target| target.initial_member == initial_member && target.address == *address)
                {
                    targets.push(Target { initial_member, ..Target::at(address) });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::engine::clock::Clock;

    #[test]
    fn errors_of_this_machine_do_not_make_a_member_absent() {
        let response = |source: io::Error| response_for(&NetError::Io { action: "test", source });
        for source in [
            ErrorKind::OutOfMemory.into(),
            ErrorKind::Other.into(),
            io::Error::from_raw_os_error(libc::EMFILE),
        ] {
            assert!(matches!(response(source), ProbeResponse::NotSent));
        }
        for kind in [ErrorKind::ConnectionRefused, ErrorKind::AddrNotAvailable, ErrorKind::PermissionDenied] {
            assert!(matches!(response(kind.into()), ProbeResponse::Absent), "{kind:?}");
        }
        assert!(matches!(response(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)), ProbeResponse::Absent));
        assert!(matches!(response(ErrorKind::TimedOut.into()), ProbeResponse::TimedOut));
    }

    #[test]
    fn a_member_that_was_seen_may_be_restarting_or_suspended() {
        let mut memory = InitialMemberTracker::default();
        let start = Clock::instant();
        let mut observe = |response, seconds| {
            let target = Target { initial_member: Some(MemberId::new(2)), ..Target::default() };
            let mut probe = Probe { source: ProbeSource::Outgoing(target), response, error: None };
            memory.observe(ClusterId::new(1), &mut probe, start + Duration::from_secs(seconds));
            probe.response
        };
        assert!(
            matches!(observe(ProbeResponse::TimedOut, 0), ProbeResponse::TimedOut),
            "its machine may be off"
        );
        observe(ProbeResponse::Silent, 1);
        assert!(matches!(observe(ProbeResponse::Absent, 10), ProbeResponse::Silent));
        assert!(matches!(observe(ProbeResponse::Absent, 12), ProbeResponse::Absent));
        assert!(matches!(observe(ProbeResponse::TimedOut, 60), ProbeResponse::Silent));
    }
}
