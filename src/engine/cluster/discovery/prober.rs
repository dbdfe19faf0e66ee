//! [`Prober`] exchanges profiles with the servers at a list of addresses, in parallel. While a cluster is
//! being formed, [`InitialMemberMemory`] keeps what the probes reveal about the other initial members from
//! one round to the next.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::older_versions;
use crate::base::collections::SmallMap;
use crate::base::model::ids::{ClusterId, MemberId};
use crate::consensus::net::{self, NetError, Responder};
use crate::consensus::raft::is_initial_member;
use crate::engine::cluster::asker::{Answer, Asker};
use crate::engine::cluster::join_place::MEMBERS_MAX;
use crate::engine::cluster::join_protocol::{Addresses, JoinQuestion, JoinResponse};
use crate::lineage::{OwnState, Reply, ReplySource, Response, Target};
use crate::state::tree::VERSION_WITH_LINEAGE;

/// For this long after a member was last seen, a failed connection does not prove that it is down, because it
/// may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of addresses that are remembered for one member from what other members report.
const LEARNED_ADDRESSES_MAX: usize = 8;

/// Runs rounds of probes.
pub(in crate::engine::cluster) struct Prober(Asker);

/// The state shared by the tasks of one round. The last task to finish drops it, which closes the channel.
struct ProbeRound {
    asker: Asker,
    own: OwnState,
    replies: Sender<Reply>,
}

impl Prober {
    pub(in crate::engine::cluster) fn new(asker: Asker) -> Self {
        Self(asker)
    }

    /// Probes all `targets` in parallel. The returned channel receives one result per address, and then
    /// closes.
    pub(in crate::engine::cluster) fn start_round(
        &self,
        own: OwnState,
        targets: Vec<Target>,
    ) -> Receiver<Reply> {
        let (replies, receiver) = unbounded();
        let round = Arc::new(ProbeRound { asker: self.0.clone(), own, replies });
        for target in targets {
            round.spawn(target.clone(), Arc::clone(&round).probe_target_blocking(target));
        }
        receiver
    }
}

impl ProbeRound {
    fn spawn(&self, target: Target, task: impl Future<Output = ()> + Send + 'static) {
        if self.asker.spawn(task).is_err() {
            self.report(target, Response::NotAsked);
        }
    }

    /// Resolves the target's host name and probes each of its IP addresses.
    async fn probe_target_blocking(self: Arc<Self>, target: Target) {
        let candidates = match self.asker.resolve(&target.address) {
            Ok(candidates) => candidates,
            Err(error) => return self.report(target, response_for(&error)),
        };
        let Some((&first, others)) = candidates.split_first() else {
            return self.report(target, Response::Absent);
        };
        for &candidate in others.iter().take(MEMBERS_MAX) {
            self.spawn(target.clone(), Arc::clone(&self).probe_address_blocking(target.clone(), candidate));
        }
        self.probe_address_blocking(target, first).await;
    }

    async fn probe_address_blocking(self: Arc<Self>, target: Target, candidate: SocketAddr) {
        let question_for = |responder: Responder| {
            if responder.version >= VERSION_WITH_LINEAGE {
                JoinQuestion::Introduce(Box::new(self.own.profile.clone()))
            } else {
                older_versions::question(&self.own, &target, responder)
            }
        };
        let response = match self.call_blocking(&target, candidate, &question_for).await {
            Ok((_, Some(JoinResponse::Profile(mut peer)))) => {
                let is_other_cluster = peer.data.cluster != self.own.profile.data.cluster;
                if self.own.is_bootstrapping && is_other_cluster && peer.runs_with_data() {
                    let question = |_| JoinQuestion::CheckToken(self.own.token.clone());
                    let answer = self.call_blocking(&target, candidate, &question).await;
                    peer.has_same_token = matches!(answer, Ok((_, Some(JoinResponse::HasToken(true)))));
                }
                Response::Member(peer)
            }
            Ok((responder, Some(response))) => {
                older_versions::interpret(&self.own, &target, responder, response)
            }
            Ok((_, None)) => Response::Silent,
            Err(error) => response_for(&error),
        };
        self.report(target, response);
    }

    async fn call_blocking(
        &self,
        target: &Target,
        candidate: SocketAddr,
        question_for: &(dyn Fn(Responder) -> JoinQuestion + Sync),
    ) -> Result<Answer, NetError> {
        self.asker.call_blocking(&target.address, candidate, self.asker.quickly(), question_for).await
    }

    fn report(&self, target: Target, response: Response) {
        // Sending fails if nobody waits for the round any more, because the member was closed or has already
        // decided.
        let _ = self.replies.send(Reply { source: ReplySource::Asked(target), response });
    }
}

/// Classifies the error of a request to another server's address: no member runs there (`Absent`), one does
/// but gave no response (`Silent`), connecting timed out (`TimedOut`), or the failure was local (`NotAsked`).
fn response_for(error: &NetError) -> Response {
    match error {
        NetError::TimedOut | NetError::Unanswered | NetError::Refused(_) | NetError::Tls { .. } => {
            Response::Silent
        }
        // The host name has no address, or the server there is not a member.
        NetError::Broken { .. } => Response::Absent,
        NetError::Io { source, .. } => match source.kind() {
            ErrorKind::TimedOut => Response::TimedOut,
            ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::ConnectionAborted
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof
            // There is no route, or a firewall rejects the connection.
            | ErrorKind::AddrNotAvailable
            | ErrorKind::PermissionDenied => Response::Absent,
            _ if net::is_family_unsupported(source) => Response::Absent,
            _ => Response::NotAsked,
        },
        _ => Response::NotAsked,
    }
}

/// When the other initial members were last seen and where they listen, remembered while a cluster is being
/// formed.
#[derive(Default)]
pub(in crate::engine::cluster) struct InitialMemberMemory {
    /// When each initial member was last seen running.
    seen_at: SmallMap<MemberId, Instant>,
    /// Current addresses of initial members, as other members report them.
    learned_addresses: Addresses,
}

impl InitialMemberMemory {
    /// Records what `reply` reveals about the cluster's initial members: who is running, and at which
    /// addresses.
    ///
    /// If the probe could not reach a member that was seen earlier, that member may only be restarting or
    /// suspended. The response is then changed to [`Response::Silent`], so that the member is not taken to be
    /// down.
    pub(in crate::engine::cluster) fn review(&mut self, cluster: ClusterId, reply: &mut Reply, now: Instant) {
        let Some(founder) = reply.target().and_then(|target| target.founder) else { return };
        let seen_at = self.seen_at.get(&founder).copied();
        match &reply.response {
            Response::Member(peer) if peer.data.cluster == cluster => {
                self.seen_at.insert(peer.member, now);
                for (&member, known) in peer.members.iter().filter(|(member, _)| is_initial_member(**member))
                {
                    let addresses = known.addresses.iter().take(LEARNED_ADDRESSES_MAX).cloned().collect();
                    self.learned_addresses.insert(member, addresses);
                }
            }
            Response::Member(_) | Response::Silent => {
                self.seen_at.insert(founder, now);
            }
            // The member was running earlier, and may be suspended: connections to a suspended process time
            // out once its listen backlog is full.
            Response::TimedOut if seen_at.is_some() => reply.response = Response::Silent,
            Response::Absent if seen_at.is_some_and(|seen_at| now < seen_at + RESTART_TIMEOUT) => {
                reply.response = Response::Silent;
            }
            Response::Absent | Response::TimedOut | Response::NotAsked => {}
        }
    }

    /// For each initial member in `targets`, adds the addresses that other members have reported for it,
    /// because it may have moved.
    pub(super) fn add_targets(&self, targets: &mut Vec<Target>) {
        for (&member, addresses) in self.learned_addresses.iter() {
            let founder = Some(member);
            if targets.iter().all(|target| target.founder != founder) {
                continue;
            }
            for address in addresses {
                if !targets.iter().any(|target| target.founder == founder && target.address == *address) {
                    targets.push(Target { founder, ..Target::at(address) });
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
            assert!(matches!(response(source), Response::NotAsked));
        }
        for kind in [ErrorKind::ConnectionRefused, ErrorKind::AddrNotAvailable, ErrorKind::PermissionDenied] {
            assert!(matches!(response(kind.into()), Response::Absent), "{kind:?}");
        }
        assert!(matches!(response(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)), Response::Absent));
        assert!(matches!(response(ErrorKind::TimedOut.into()), Response::TimedOut));
    }

    #[test]
    fn a_member_that_was_seen_may_be_restarting_or_suspended() {
        let mut memory = InitialMemberMemory::default();
        let start = Clock::instant();
        let mut review = |response, seconds| {
            let target = Target { founder: Some(MemberId::new(2)), ..Target::default() };
            let mut reply = Reply { source: ReplySource::Asked(target), response };
            memory.review(ClusterId::new(1), &mut reply, start + Duration::from_secs(seconds));
            reply.response
        };
        assert!(matches!(review(Response::TimedOut, 0), Response::TimedOut), "its machine may be off");
        review(Response::Silent, 1);
        assert!(matches!(review(Response::Absent, 10), Response::Silent));
        assert!(matches!(review(Response::Absent, 12), Response::Absent));
        assert!(matches!(review(Response::TimedOut, 60), Response::Silent));
    }
}
