//! Connections and questions between machines. Like TCP, a connection delivers in order until it breaks.
//!
//! This takes the place of `src/consensus/net`, and has the rules of its handshake.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError, bounded};
use spinney::MemberId;
use spinney::internals::net::wire::VERSION_MAX;
use spinney::internals::net::{
    Event, Frames, JoinRequest, LocalIdentity, NetError, Refusal, RefusedConnection, Responder, SessionId,
};

use super::sockets::{Call, Connection, Endpoint};
use super::truth::Facts;
use super::world::{TICK, World, machine_at};

/// The first bytes of the message in which a member describes itself.
const GREETING: [u8; 2] = [0, 2];

/// A question on its way.
pub(super) struct OpenCall {
    call: Call,
    /// For how long it has waited for the handshake, or after that for the response.
    waited: Duration,
    received: Option<Received>,
}

struct Received {
    responder: Responder,
    facts: Facts,
    response: Receiver<Vec<u8>>,
    _is_waiting: Arc<()>,
}

impl World {
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[from].side == self.machines[to].side && !self.machines[to].is_off
    }

    pub(super) fn endpoint<T>(&self, at: usize, work: impl FnOnce(&mut Endpoint) -> T) -> Option<T> {
        self.machines[at].process.as_ref()?.sockets.endpoint(work)
    }

    /// Returns who answers a connection from one machine to another.
    fn answerer(&self, from: usize, to: usize) -> Option<LocalIdentity> {
        if !self.reaches(from, to) || self.machines[to].is_frozen {
            return None;
        }
        self.endpoint(to, |endpoint| endpoint.local)
    }

    /// Gives an event to the member on a machine, which handles it at once.
    fn emit(&mut self, at: usize, event: Event) {
        let on_events = self.endpoint(at, |endpoint| {
            endpoint.events.send(event).unwrap();
            Arc::clone(&endpoint.on_events)
        });
        if let Some(on_events) = on_events {
            self.step(at, |_| on_events());
        }
    }

    /// Lets a member dial some of the peers that it is not connected to.
    pub(super) fn dial(&mut self, from: usize) {
        let missing = self.endpoint(from, |endpoint| {
            let missing =
                endpoint.peers.iter().filter(|(member, _)| !endpoint.connections.contains_key(member));
            missing.map(|(member, addresses)| (*member, addresses.clone())).collect::<Vec<_>>()
        });
        for (member, addresses) in missing.unwrap_or_default() {
            if self.random.one_in(4) {
                self.endpoint(from, |endpoint| endpoint.refused.remove(&member));
                addresses.iter().any(|address| self.connect(from, member, machine_at(address)));
            }
        }
    }

    /// Returns whether the handshake has succeeded.
    fn connect(&mut self, from: usize, member: MemberId, to: usize) -> bool {
        let (Some(dialler), Some(acceptor)) = (self.answerer(from, from), self.answerer(from, to)) else {
            return false;
        };
        let is_outdated = self.knows_later_boot(to, from);
        let refusal = if acceptor.cluster != dialler.cluster {
            Some(Refusal::Cluster)
        } else if acceptor.member != member {
            Some(Refusal::Member)
        } else if is_outdated || self.knows_later_boot(from, to) {
            Some(Refusal::OldBoot)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            self.endpoint(from, |endpoint| {
                endpoint.has_later_boot |= refusal == Refusal::OldBoot && is_outdated;
                endpoint.refused.insert(member, RefusedConnection { refusal, message: refusal.to_string() });
            });
            return false;
        }

        self.sessions += 1;
        let session = self.sessions;
        let ends = [(from, to, acceptor), (to, from, dialler)];
        for (at, machine, peer) in ends {
            self.endpoint(at, |endpoint| {
                endpoint
                    .connections
                    .insert(peer.member, Connection { machine, session, sent: VecDeque::new() });
                endpoint.newest_boots.insert(peer.member, peer.boot);
                endpoint.refused.remove(&peer.member);
            });
        }
        for (at, _, LocalIdentity { member, boot, .. }) in ends {
            self.emit(
                at,
                Event::Connected { member, boot, session: SessionId(session), version: VERSION_MAX },
            );
        }
        true
    }

    /// Whether the member `at` has met a later process of the member on the machine `of`.
    pub(super) fn knows_later_boot(&self, at: usize, of: usize) -> bool {
        let Some(peer) = self.endpoint(of, |endpoint| endpoint.local) else { return false };
        self.endpoint(at, |endpoint| endpoint.newest_boots.get(&peer.member) > Some(&peer.boot)) == Some(true)
    }

    /// Gives a member most of the messages that wait for it, and tells it about broken connections.
    pub(super) fn deliver_to(&mut self, at: usize) {
        let connections = self.endpoint(at, |endpoint| {
            let connections = endpoint.connections.iter();
            connections.map(|(member, end)| (*member, end.machine, end.session)).collect::<Vec<_>>()
        });
        for (member, from, session) in connections.unwrap_or_default() {
            let is_broken = if self.reaches(at, from) {
                !self.deliver_from(at, member, from, session)
            } else {
                // A partition is noticed only after a timeout.
                self.random.one_in(100)
            };
            if is_broken {
                self.endpoint(at, |endpoint| {
                    endpoint.closed.extend(endpoint.connections.remove_entry(&member))
                });
            }
        }

        let closed = self.endpoint(at, |endpoint| std::mem::take(&mut endpoint.closed));
        for (member, Connection { session, .. }) in closed.unwrap_or_default() {
            self.emit(at, Event::Disconnected { member, session: SessionId(session) });
        }
    }

    /// Returns false if one side has closed the connection.
    fn deliver_from(&mut self, at: usize, member: MemberId, from: usize, session: u64) -> bool {
        while !self.random.one_in(8) {
            let is_open =
                self.endpoint(at, |endpoint| endpoint.connections.contains_key(&member)) == Some(true);
            let next = self.endpoint(from, |endpoint| {
                let other_end = endpoint.connections.values_mut().find(|end| end.session == session)?;
                Some(other_end.sent.pop_front())
            });
            let (true, Some(Some(next))) = (is_open, next) else { return false };
            let Some((priority, bytes, facts)) = next else { break };

            if bytes.starts_with(&GREETING) {
                // The greeting describes a state during the step that has sent it.
                self.hear(at, facts);
                self.hear(at, self.facts(from));
            }
            let frames = Frames::simulated(priority, bytes);
            self.emit(at, Event::Messages { from: member, session: SessionId(session), frames });
        }
        true
    }

    /// Moves the questions of a process one tick forward.
    pub(super) fn continue_calls(&mut self, at: usize) {
        let Some(process) = &mut self.machines[at].process else { return };
        let mut calls = std::mem::take(&mut process.calls);
        let new_calls = std::mem::take(&mut process.sockets.0.lock().new_calls);
        calls.extend(new_calls.into_iter().map(|call| OpenCall {
            call,
            waited: Duration::ZERO,
            received: None,
        }));

        calls.retain_mut(|open| {
            open.waited += TICK;
            let Some(result) = self.continue_call(at, open) else { return true };
            let _ = open.call.result.send(result);
            false
        });
        if let Some(process) = &mut self.machines[at].process {
            process.calls = calls;
        }
    }

    fn continue_call(
        &mut self,
        at: usize,
        open: &mut OpenCall,
    ) -> Option<Result<(Responder, Vec<u8>), NetError>> {
        let OpenCall { call, waited, received } = open;
        let to = machine_at(&call.to.to_string());
        let failure =
            |kind: ErrorKind| Err(NetError::Io { action: "connect to the member", source: kind.into() });
        if self.random.one_in(3) {
            return None;
        }

        if let Some(Received { responder, facts, response, .. }) = received {
            let response = if self.reaches(at, to) { response.try_recv() } else { Err(TryRecvError::Empty) };
            return match response {
                Ok(bytes) => {
                    self.hear(at, facts.clone());
                    Some(Ok((*responder, bytes)))
                }
                Err(TryRecvError::Disconnected) => Some(Err(NetError::Unanswered)),
                Err(TryRecvError::Empty) => {
                    (*waited > call.config.join_timeout).then_some(Err(NetError::TimedOut))
                }
            };
        }

        if !self.reaches(at, to) {
            return (*waited > call.config.connect_timeout).then(|| failure(ErrorKind::TimedOut));
        }
        if !self.machines[to].process.as_ref().is_some_and(|process| process.sockets.0.lock().is_bound()) {
            return Some(failure(ErrorKind::ConnectionRefused));
        }
        let Some(LocalIdentity { cluster, member, .. }) = self.answerer(at, to) else {
            return (*waited > call.config.handshake_timeout).then_some(Err(NetError::TimedOut));
        };

        let is_waiting = Arc::new(());
        let asker = Arc::downgrade(&is_waiting);
        let (sender, response) = bounded(1);
        let request = JoinRequest::simulated(call.request.clone(), sender, move || asker.strong_count() == 0);
        self.hear(to, self.facts(at));
        self.emit(to, Event::Join(request));

        let responder = Responder { cluster, member, version: VERSION_MAX };
        *received = Some(Received { responder, facts: self.facts(to), response, _is_waiting: is_waiting });
        *waited = Duration::ZERO;
        None
    }
}
