//! [`Prober`]: exchanges profiles with the servers at a list of addresses, all at the same time.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::older_versions;
use crate::consensus::net::{self, NetError, Responder};
use crate::engine::cluster::asker::{Answer, Asker};
use crate::engine::cluster::join_place::MEMBERS_MAX;
use crate::engine::cluster::join_protocol::{JoinQuestion, JoinResponse};
use crate::lineage::{OwnState, Reply, ReplySource, Response, Target};
use crate::state::tree::VERSION_WITH_LINEAGE;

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
    pub(in crate::engine::cluster) fn ask(&self, own: OwnState, targets: Vec<Target>) -> Receiver<Reply> {
        let (replies, receiver) = unbounded();
        let round = Arc::new(ProbeRound { asker: self.0.clone(), own, replies });
        for target in targets {
            round.spawn(target.clone(), Arc::clone(&round).ask_target(target));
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
    async fn ask_target(self: Arc<Self>, target: Target) {
        let candidates = match self.asker.resolve(&target.address) {
            Ok(candidates) => candidates,
            Err(error) => return self.report(target, response_for(&error)),
        };
        let Some((&first, others)) = candidates.split_first() else {
            return self.report(target, Response::Absent);
        };
        for &candidate in others.iter().take(MEMBERS_MAX) {
            self.spawn(target.clone(), Arc::clone(&self).ask_at(target.clone(), candidate));
        }
        self.ask_at(target, first).await;
    }

    async fn ask_at(self: Arc<Self>, target: Target, candidate: SocketAddr) {
        let question_for = |responder: Responder| {
            if responder.version >= VERSION_WITH_LINEAGE {
                JoinQuestion::Introduce(Box::new(self.own.profile.clone()))
            } else {
                older_versions::question(&self.own, &target, responder)
            }
        };
        let response = match self.ask(&target, candidate, &question_for).await {
            Ok((_, Some(JoinResponse::Profile(mut peer)))) => {
                let is_other_cluster = peer.data.cluster != self.own.profile.data.cluster;
                if self.own.is_bootstrapping && is_other_cluster && peer.runs_with_data() {
                    let question = |_| JoinQuestion::CheckToken(self.own.token.clone());
                    let answer = self.ask(&target, candidate, &question).await;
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

    async fn ask(
        &self,
        target: &Target,
        candidate: SocketAddr,
        question_for: &(dyn Fn(Responder) -> JoinQuestion + Sync),
    ) -> Result<Answer, NetError> {
        self.asker.ask(&target.address, candidate, self.asker.quickly(), question_for).await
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

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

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
}
