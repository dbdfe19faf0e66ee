//! RPCs to an address, with which a server joins a cluster or compares its data with another's.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use spinney::internals::net::{Event, JoinRequest, LocalIdentity, NetError, Refusal, RemoteIdentity};

use super::oracle::MemberFacts;
use super::sockets::Rpc;
use super::{TICK, World, machine_at};

/// An RPC in flight.
pub(crate) struct PendingRpc {
    rpc: Rpc,
    /// For how long it has waited for the handshake, or after that for the response.
    waited: Duration,
    received: Option<Received>,
}

struct Received {
    responder: RemoteIdentity,
    facts: MemberFacts,
    response: Receiver<Vec<u8>>,
    _is_waiting: Arc<()>,
}

impl World {
    /// Moves the RPCs of a process one tick forward.
    pub(crate) fn advance_rpcs(&mut self, at: usize) {
        let Some(process) = self.machines[at].process.as_mut().filter(|process| !process.is_dead) else {
            return;
        };
        let mut rpcs = std::mem::take(&mut process.rpcs);
        let new_rpcs = std::mem::take(&mut process.sockets.0.lock().new_rpcs);
        rpcs.extend(new_rpcs.into_iter().map(|rpc| PendingRpc {
            rpc,
            waited: Duration::ZERO,
            received: None,
        }));

        rpcs.retain_mut(|open| {
            open.waited += TICK;
            let Some(result) = self.advance_rpc(at, open) else { return true };
            let _ = open.rpc.result.send(result);
            false
        });
        if let Some(process) = &mut self.machines[at].process {
            process.rpcs = rpcs;
        }
    }

    fn advance_rpc(
        &mut self,
        at: usize,
        open: &mut PendingRpc,
    ) -> Option<Result<(RemoteIdentity, Vec<u8>), NetError>> {
        let PendingRpc { rpc, waited, received } = open;
        let to = machine_at(&rpc.to.to_string());
        let failure =
            |kind: ErrorKind| Err(NetError::Io { action: "connect to the member", source: kind.into() });
        if self.random.one_in(3) {
            return None;
        }

        if let Some(Received { responder, facts, response, .. }) = received {
            let response = if self.reaches(at, to) { response.try_recv() } else { Err(TryRecvError::Empty) };
            return match response {
                Ok(bytes) => {
                    self.learn_of_peer(at, facts.clone());
                    Some(Ok((*responder, bytes)))
                }
                Err(TryRecvError::Disconnected) => Some(Err(NetError::Unanswered)),
                Err(TryRecvError::Empty) => {
                    (*waited > rpc.config.join_timeout).then_some(Err(NetError::TimedOut))
                }
            };
        }

        if !self.reaches(at, to) {
            return (*waited > rpc.config.connect_timeout).then(|| failure(ErrorKind::TimedOut));
        }
        if self.machines[to].is_foreign {
            return Some(Err(NetError::Refused(Refusal::SecretDiffers)));
        }
        if !self.machines[to].process.as_ref().is_some_and(|process| process.sockets.0.lock().is_bound()) {
            return Some(failure(ErrorKind::ConnectionRefused));
        }
        let Some(LocalIdentity { cluster, member, .. }) = self.acceptor(at, to) else {
            return (*waited > rpc.config.handshake_timeout).then_some(Err(NetError::TimedOut));
        };

        let is_waiting = Arc::new(());
        let client = Arc::downgrade(&is_waiting);
        let (sender, response) = bounded(1);
        let request = JoinRequest::simulated(rpc.request.clone(), sender, move || client.strong_count() == 0);
        self.learn_of_peer(to, self.facts(at));
        self.emit(to, Event::Join(request));

        let responder = RemoteIdentity { cluster, member };
        *received = Some(Received { responder, facts: self.facts(to), response, _is_waiting: is_waiting });
        *waited = Duration::ZERO;
        None
    }
}
