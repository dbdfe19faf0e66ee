//! Bootstrap probe: an initial member with an empty directory asks the other initial members how far they
//! are, until it may take part.
//!
//! An empty directory does not tell a new member from one that lost its disk: see `raft/bootstrap.rs` for the
//! rules. The first round of questions runs before this member listens, so that opening it fails at once if
//! another member knows it from before. Later rounds run on the thread `spinney-probe`. Two members that both
//! start may ask each other.
//!
//! Without the probe, a member whose disk was wiped could vote twice in one term.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::panic::resume_unwind;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::super::clock::Clock;
use super::join_protocol::{Addresses, JoinMessage, JoinQuestion, JoinResponse};
use crate::error::Error;
use crate::model::codec;
use crate::model::entry::Membership;
use crate::model::ids::MemberId;
use crate::net::{self, NetError, Secret};
use crate::raft::InitialMemberReply;
use crate::wal::Identity;

/// Maximum time for a member's response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause after the first round of questions. Each further pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Maximum pause between two rounds of questions.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Time for which a member that has responded does not count as unreachable. It may be restarting.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of addresses of a member that are learned from other members.
const LEARNED_ADDRESSES_MAX: usize = 8;

/// Asks the other initial members, and keeps their replies.
pub(super) struct BootstrapProbe {
    /// Whether a member that cannot be reached counts as running, so that a cluster begins only with all of them.
    pub(super) needs_all: bool,
    identity: Identity,
    initial_members: Membership,
    /// Current addresses of initial members, as other members report them.
    learned_addresses: Addresses,
    /// Members that have responded, with the end of their [`RESTART_TIMEOUT`].
    seen: BTreeMap<MemberId, Instant>,
    /// Replies of the last round.
    replies: BTreeMap<MemberId, InitialMemberReply>,
    secret: Option<Secret>,
    config: net::NetConfig,
}

/// Result of asking one member.
struct ProbeReply {
    reply: InitialMemberReply,
    /// Whether a member was seen at one of the addresses.
    is_running: bool,
    /// Addresses of other members, as this one reports them.
    addresses: Addresses,
}

impl ProbeReply {
    fn without_addresses(reply: InitialMemberReply, is_running: bool) -> Self {
        Self { reply, is_running, addresses: BTreeMap::new() }
    }
}

impl BootstrapProbe {
    pub(super) fn new(
        identity: Identity,
        initial_members: Membership,
        secret: Option<Secret>,
        config: net::NetConfig,
    ) -> Self {
        let (learned_addresses, seen, replies) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { needs_all: false, identity, initial_members, learned_addresses, seen, replies, secret, config }
    }

    /// Asks all other initial members once, each on a thread of its own, so that a slow one does not delay
    /// the others. Fails with [`Error::Forgotten`] if one of them knows this member from before.
    pub(super) fn ask_all(&mut self) -> Result<(), Error> {
        let probe = &*self;
        let replies: Vec<_> = thread::scope(|scope| {
            let ask = |&member| {
                let name = format!("spinney-probe-{member}");
                let ask = move || (member, probe.ask(member));
                thread::Builder::new().name(name).spawn_scoped(scope, ask)
            };
            let others =
                probe.initial_members.voters.iter().filter(|&&member| member != probe.identity.member);
            let threads: Vec<_> = others.map(ask).collect();
            // A member whose thread cannot be started has no reply in this round, and does not count as
            // unreachable.
            let threads = threads.into_iter().flatten();
            threads.map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        });
        self.replies.clear();
        let mut result = Ok(());
        for (member, reply) in replies {
            let ProbeReply { reply, is_running, addresses } = reply.unwrap_or_else(|forgotten| {
                result = Err(forgotten);
                ProbeReply::without_addresses(InitialMemberReply::MustRejoin, true)
            });
            for (member, mut addresses) in addresses {
                if self.initial_members.voters.contains(&member) {
                    addresses.truncate(LEARNED_ADDRESSES_MAX);
                    self.learned_addresses.insert(member, addresses);
                }
            }
            if is_running {
                self.seen.insert(member, Clock::deadline(RESTART_TIMEOUT));
            }
            let may_restart = reply == InitialMemberReply::Unreachable && self.may_restart(member);
            self.replies.insert(member, if may_restart { InitialMemberReply::NoPosition } else { reply });
        }
        result
    }

    /// Replies of the round before this member listened. Members that were unreachable then are left out,
    /// because they may have started since.
    pub(super) fn first_replies(&self) -> BTreeMap<MemberId, InitialMemberReply> {
        let mut replies = self.replies.clone();
        replies.retain(|_, reply| *reply != InitialMemberReply::Unreachable);
        replies
    }

    fn may_restart(&self, member: MemberId) -> bool {
        self.needs_all || self.seen.get(&member).is_some_and(|end| !Clock::until(*end).is_zero())
    }

    fn ask(&self, member: MemberId) -> Result<ProbeReply, Error> {
        let Identity { cluster, member: local } = self.identity;
        let question = JoinQuestion::CheckInitialMember { cluster, from: local, to: member };
        let question = codec::encode(&JoinMessage::new(question));
        let mut result = ProbeReply::without_addresses(InitialMemberReply::Unreachable, false);
        let members = &self.initial_members.contacts;
        let configured = members.get(&member).map_or(&[][..], |addresses| &addresses.peer_addresses);
        let learned = self.learned_addresses.get(&member).into_iter().flatten();
        let learned = learned.filter(|address| !configured.contains(address));
        for address in configured.iter().chain(learned) {
            let (theirs, response) =
                match net::ask(address, &|_| &question, self.secret.as_ref(), &self.config) {
                    Ok((theirs, response)) => (theirs, codec::decode(&response)),
                    Err(error) => {
                        let is_running = matches!(
                            error,
                            NetError::TimedOut
                                | NetError::Unanswered
                                | NetError::Refused(_)
                                | NetError::Tls { .. }
                        );
                        result.is_running |= is_running;
                        if is_running || !self.is_unreachable(member, &error) {
                            result.reply = InitialMemberReply::NoPosition;
                        }
                        continue;
                    }
                };
            match response {
                Ok(JoinResponse::AlreadyMember) => {
                    let name = members.get(&local).map(|local| local.name.clone()).unwrap_or_default();
                    return Err(Error::Forgotten { member: name, known_at: address.clone() });
                }
                Ok(JoinResponse::NotSeen { position, addresses }) => {
                    let reply = InitialMemberReply::Position(position);
                    return Ok(ProbeReply { reply, is_running: true, addresses });
                }
                // Another member uses this address now.
                Ok(JoinResponse::WrongMember) if theirs == cluster => {}
                // A peer in another cluster may have the data. Without it, a second cluster would begin.
                Ok(
                    JoinResponse::WrongMember
                    | JoinResponse::Refused(_)
                    | JoinResponse::Welcome { .. }
                    | JoinResponse::Members(_),
                )
                | Err(_) => {
                    (result.reply, result.is_running) = (InitialMemberReply::NoPosition, true);
                }
            }
        }
        Ok(result)
    }

    /// Whether `error` shows that the member is not running: the address has no listener, or has one that is
    /// no member, or its host name has no address. An error of this machine, such as too many open files,
    /// does not show that.
    fn is_unreachable(&self, member: MemberId, error: &NetError) -> bool {
        match error {
            NetError::Broken { .. } => true,
            NetError::Io { source, .. } => match source.kind() {
                // The machine is off, or the member is suspended and its accept queue is full. If this
                // process has seen the member, wait for it.
                ErrorKind::TimedOut => !self.seen.contains_key(&member),
                ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::ConnectionAborted
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::BrokenPipe
                | ErrorKind::UnexpectedEof
                // There is no route, or a firewall rejects the connection.
                | ErrorKind::AddrNotAvailable
                | ErrorKind::PermissionDenied => true,
                _ => net::is_family_unsupported(source),
            },
            _ => false,
        }
    }

    /// Runs the probe's thread: asks in rounds, and reports the replies, until the driver drops
    /// `is_over`'s sender.
    pub(super) fn run(
        mut self,
        report: impl Fn(BTreeMap<MemberId, InitialMemberReply>),
        is_over: &Receiver<()>,
    ) {
        let mut pause = PAUSE_MIN;
        report(self.first_replies());
        loop {
            // An error is among the replies, too, as `MustRejoin`.
            let _ = self.ask_all();
            report(self.replies.clone());
            let Err(RecvTimeoutError::Timeout) = is_over.recv_timeout(pause) else { return };
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::model::ids::ClusterId;

    #[test]
    fn errors_of_this_machine_do_not_make_a_member_unreachable() {
        let (local, other) = (MemberId::new(1), MemberId::new(2));
        let identity = Identity { cluster: ClusterId::new(1), member: local };
        let config = net::NetConfig::new(Clock::instant);
        let mut probe = BootstrapProbe::new(identity, Membership::default(), None, config);
        let failed = |kind: ErrorKind| NetError::Io { action: "test", source: kind.into() };
        let too_many_files = NetError::Io { action: "test", source: io::Error::from_raw_os_error(24) };
        for error in [failed(ErrorKind::OutOfMemory), failed(ErrorKind::Other), too_many_files] {
            assert!(!probe.is_unreachable(other, &error), "{error:?}");
        }
        for kind in [ErrorKind::ConnectionRefused, ErrorKind::AddrNotAvailable, ErrorKind::PermissionDenied] {
            assert!(probe.is_unreachable(other, &failed(kind)), "{kind:?}");
        }
        let no_ipv6 =
            NetError::Io { action: "test", source: io::Error::from_raw_os_error(libc::EAFNOSUPPORT) };
        assert!(probe.is_unreachable(other, &no_ipv6));
        assert!(probe.is_unreachable(other, &failed(ErrorKind::TimedOut)), "its machine may be off");
        probe.seen.insert(other, Clock::instant());
        assert!(
            !probe.is_unreachable(other, &failed(ErrorKind::TimedOut)),
            "it was seen, and may be suspended"
        );
        assert!(probe.is_unreachable(other, &failed(ErrorKind::ConnectionRefused)));
    }
}
