//! [`Prober`]: exchanges profiles with the servers at a list of addresses, all at the same time.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::older_versions;
use crate::base::model::codec;
use crate::base::os::threads::spawn;
use crate::consensus::net::{self, NetConfig, NetError, Responder, Secret};
use crate::engine::cluster::join_place::MEMBERS_MAX;
use crate::engine::cluster::join_protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::lineage::{OwnState, Reply, ReplySource, Response, Target};
use crate::state::tree::VERSION_WITH_LINEAGE;

/// Asks other servers for their profiles, which say what state they are in, and which cluster and history
/// their data belongs to.
#[derive(Clone)]
pub(in crate::engine::cluster) struct Prober {
    secret: Option<Secret>,
    config: NetConfig,
}

/// The state shared by the threads that probe a list of addresses. When the last thread ends, this is
/// dropped, which closes the channel of replies.
struct ProbeRound {
    prober: Prober,
    own: OwnState,
    replies: Sender<Reply>,
}

impl Prober {
    pub(in crate::engine::cluster) fn new(secret: Option<Secret>, config: &NetConfig) -> Self {
        // These requests use the join protocol, but unlike a real join they wait for no commit: the other
        // member answers from memory. So the handshake timeout is enough for the response.
        Self { secret, config: NetConfig { join_timeout: config.handshake_timeout, ..config.clone() } }
    }

    /// Sends this member's profile (a description of its state and data) to all `targets` and asks for
    /// theirs. The returned channel receives one reply per address, and closes after the last one.
    ///
    /// Each address gets its own thread, so that a slow one does not delay the others. The threads are not
    /// joined, because network timeouts limit how long they run.
    pub(in crate::engine::cluster) fn ask(&self, own: OwnState, targets: Vec<Target>) -> Receiver<Reply> {
        let (replies, receiver) = unbounded();
        let round = Arc::new(ProbeRound { prober: self.clone(), own, replies });
        for target in targets {
            round.spawn(target, ProbeRound::ask_target);
        }
        receiver
    }
}

impl ProbeRound {
    fn spawn(self: &Arc<Self>, target: Target, work: impl FnOnce(&Arc<Self>, Target) + Send + 'static) {
        let round = Arc::clone(self);
        let asked = target.clone();
        if spawn("spinney-probe", move || work(&round, asked)).is_err() {
            self.report(target, Response::NotAsked);
        }
    }

    /// Resolves the target's host name and probes each of its IP addresses, because one name may stand for
    /// all servers of a service.
    fn ask_target(self: &Arc<Self>, target: Target) {
        let config = &self.prober.config;
        let candidates = match config.resolver.resolve(&target.address, config.connect_timeout, config.clock)
        {
            Ok(candidates) => candidates,
            Err(error) => return self.report(target, response_for(&error)),
        };
        let Some((&first, others)) = candidates.split_first() else {
            return self.report(target, Response::Absent);
        };
        for &candidate in others.iter().take(MEMBERS_MAX) {
            self.spawn(target.clone(), move |round, target| round.ask_at(target, candidate));
        }
        self.ask_at(target, first);
    }

    fn ask_at(&self, target: Target, candidate: SocketAddr) {
        let Prober { secret, config } = &self.prober;
        let question_for = |responder: Responder| {
            let question = if responder.version >= VERSION_WITH_LINEAGE {
                JoinQuestion::Introduce(Box::new(self.own.profile.clone()))
            } else {
                older_versions::question(&self.own, &target, responder)
            };
            codec::encode(&JoinMessage::new(question))
        };
        let response = match net::ask_at(&target.address, candidate, &question_for, secret.as_ref(), config) {
            Ok((responder, bytes)) => match codec::decode(&bytes) {
                Ok(JoinResponse::Profile(mut peer)) => {
                    let is_other_cluster = peer.data.cluster != self.own.profile.data.cluster;
                    if self.own.is_bootstrapping && is_other_cluster && peer.runs_with_data() {
                        peer.has_same_token = self.has_same_token(&target, candidate);
                    }
                    Response::Member(peer)
                }
                Ok(response) => older_versions::interpret(&self.own, &target, responder, response),
                Err(_) => Response::Silent,
            },
            Err(error) => response_for(&error),
        };
        self.report(target, response);
    }

    /// Asks a member whether it has our cluster token. Returns false if it does not say.
    fn has_same_token(&self, target: &Target, candidate: SocketAddr) -> bool {
        let Prober { secret, config } = &self.prober;
        let question = |_| codec::encode(&JoinMessage::new(JoinQuestion::CheckToken(self.own.token.clone())));
        let response = net::ask_at(&target.address, candidate, &question, secret.as_ref(), config);
        response.is_ok_and(|(_, bytes)| codec::decode(&bytes) == Ok(JoinResponse::HasToken(true)))
    }

    fn report(&self, target: Target, response: Response) {
        // Sending fails if nobody waits for replies any more, because the member was closed or has already
        // decided.
        let _ = self.replies.send(Reply { source: ReplySource::Asked(target), response });
    }
}

/// Classifies the error of a request to another server's address: no member runs there (`Absent`), one does
/// but gave no answer (`Silent`), connecting timed out (`TimedOut`), or the failure was local (`NotAsked`).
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
