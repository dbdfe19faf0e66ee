//! Sends the request to join a cluster. See [`join`](super) for the members' side.

use std::error::Error as _;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};

use super::place::MEMBERS_MAX;
use super::protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::base::model::codec;
use crate::base::model::entry::MemberAddresses;
use crate::base::model::ids::ClusterId;
use crate::base::os::threads::spawn;
use crate::consensus::net::{self, NetError, Refusal, Secret};
use crate::consensus::wal::Identity;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::without_scheme;
use crate::error::Error;

/// Pause before the members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Minimum timeout for one response.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Timeout of a handshake in the first round. Servers that are joining, too, accept connections but do not respond, and
/// must not use up the time for the members.
const FIRST_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeouts of one request to join.
#[derive(Clone, Copy)]
struct Timeouts {
    handshake: Duration,
    /// Time that the member gets for its response, even if that is beyond the deadline.
    response_min: Duration,
}

/// Reason why this server was not added.
pub(crate) struct JoinFailure {
    pub(crate) why: String,
    /// Whether the same request would be refused again.
    pub(crate) is_final: bool,
}

impl From<JoinFailure> for Error {
    fn from(failure: JoinFailure) -> Self {
        Self::NotJoined { why: failure.why }
    }
}

/// A server that asks the members of a cluster, without being connected as one of them.
#[derive(Clone)]
pub(crate) struct Applicant {
    pub(crate) addresses: MemberAddresses,
    pub(crate) secret: Option<Secret>,
    pub(crate) config: net::NetConfig,
    /// Time for which it tries to join.
    pub(crate) timeout: Duration,
}

impl Applicant {
    /// Asks the members at the addresses `asked`, one after the other, and at each address of a host name. If one of them
    /// is unreachable or has no leader, all are asked again until the timeout is over, because the cluster may be
    /// starting. The timeout begins when the members' host names have been resolved.
    pub(crate) fn join(&self, asked: &[String]) -> Result<Identity, JoinFailure> {
        // All replicas may have the same list. This server would wait for itself.
        let is_other = |address: &&String| {
            !self.addresses.peer_addresses.iter().any(|own| own == without_scheme(address))
        };
        let has_others = asked.iter().any(|address| is_other(&address));
        let asked: Vec<_> = asked.iter().filter(|address| is_other(address) || !has_others).collect();
        let mut deadline = Clock::deadline(self.timeout);
        // A refusal is more useful than a connection error, also if the member does not respond later.
        let mut refusal = None;
        // A member needs up to half of the timeout to refuse a name that is in use. Each gets more than that once.
        let mut timeouts =
            Timeouts { handshake: FIRST_HANDSHAKE_TIMEOUT, response_min: self.timeout / 4 * 3 };
        loop {
            let mut failures = Vec::new();
            for address in &asked {
                match self.join_at(address, asked.len() == 1, deadline, timeouts) {
                    Ok(identity) => return Ok(identity),
                    Err(failure) => {
                        if failure.is_final {
                            refusal = Some(failure.why.clone());
                            timeouts.response_min = RESPONSE_TIMEOUT_MIN;
                        }
                        failures.push(failure);
                    }
                }
            }
            if asked.iter().any(|address| self.config.resolver.is_pending(without_scheme(address))) {
                deadline = Clock::deadline(self.timeout);
            }
            if failures.iter().all(|failure| failure.is_final) || Clock::until(deadline) < RETRY_PAUSE {
                let all = || failures.into_iter().map(|failure| failure.why).collect::<Vec<_>>().join("; ");
                return Err(JoinFailure { is_final: refusal.is_some(), why: refusal.unwrap_or_else(all) });
            }
            timeouts =
                Timeouts { handshake: self.config.handshake_timeout, response_min: RESPONSE_TIMEOUT_MIN };
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Asks at each address that `address` resolves to, until a member responds.
    fn join_at(
        &self,
        address: &str,
        is_only: bool,
        deadline: Instant,
        timeouts: Timeouts,
    ) -> Result<Identity, JoinFailure> {
        let request = codec::encode(&JoinMessage::new(JoinQuestion::Join(self.addresses.clone())));
        let mut candidates = self.resolve(address).map_err(|error| JoinFailure::of(address, &error))?;
        // A member without a leader does not respond, and must leave time for the others.
        let share = if is_only && candidates.len() == 1 { 1 } else { 2 };
        let join = |candidate| {
            let join_timeout = (Clock::until(deadline) / share).max(timeouts.response_min);
            let config = net::NetConfig {
                join_timeout: join_timeout.clamp(RESPONSE_TIMEOUT_MIN, self.config.join_timeout),
                handshake_timeout: timeouts.handshake,
                ..self.config.clone()
            };
            let asked = net::ask_at(
                without_scheme(address),
                candidate,
                &|_| request.clone(),
                self.secret.as_ref(),
                &config,
            );
            asked
                .map(|(_, response)| identity_in(&response, address))
                .map_err(|error| JoinFailure::of(address, &error))
        };
        if let [candidate] = candidates[..] {
            return join(candidate)?;
        }
        // A name for all replicas includes this one, and others that are starting. So a harmless question finds the members.
        candidates.retain(|candidate| !self.addresses.peer_addresses.contains(&candidate.to_string()));
        let (mut of_member, mut of_other) = (None, None);
        for (candidate, response) in self.ask_all(address, candidates) {
            match response.map(|_| join(candidate)) {
                Ok(Ok(outcome)) => return outcome,
                Ok(Err(failure)) => of_member = Some(failure),
                Err(error) => {
                    of_other = of_other
                        .filter(|known: &JoinFailure| known.is_final)
                        .or(Some(JoinFailure::of(address, &error)))
                }
            }
        }
        let nowhere =
            || JoinFailure { why: format!("{address}: no other server has this name"), is_final: false };
        Err(of_member.or(of_other).unwrap_or_else(nowhere))
    }

    /// Asks all `candidates` of `address` at once whether they are members, each on a thread that ends by its timeouts.
    fn ask_all(&self, address: &str, candidates: Vec<SocketAddr>) -> Receiver<(SocketAddr, Response)> {
        let (sender, responses) = unbounded();
        for candidate in candidates.into_iter().take(MEMBERS_MAX) {
            let request =
                codec::encode(&JoinMessage::new(JoinQuestion::FindMembers { cluster: ClusterId::new(0) }));
            let config =
                net::NetConfig { join_timeout: self.config.handshake_timeout, ..self.config.clone() };
            let (address, secret, sender) =
                (without_scheme(address).to_owned(), self.secret.clone(), sender.clone());
            // Without a thread there is no response, and the caller tries again.
            let _ = spawn("spinney-join", move || {
                let asked = net::ask_at(&address, candidate, &|_| request.clone(), secret.as_ref(), &config);
                let _ = sender.send((candidate, asked.map(|(_, response)| response)));
            });
        }
        responses
    }

    fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, NetError> {
        self.config.resolver.resolve(without_scheme(address), self.config.connect_timeout, self.config.clock)
    }
}

type Response = Result<Vec<u8>, NetError>;

/// Whether a member was reached and has given a reason, by the text of [`Error::NotJoined`]. That variant cannot gain
/// a field, so this function reads what this file writes.
#[cfg(any(feature = "cli", test))]
pub(crate) fn has_refusal(why: &str) -> bool {
    why.contains(" refuses: ") || why.contains(": refused: ")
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

/// Returns the identity that the member at `address` has given to this server.
fn identity_in(response: &[u8], address: &str) -> Result<Identity, JoinFailure> {
    let why = match codec::decode(response) {
        Ok(JoinResponse::Welcome { cluster, member }) => return Ok(Identity { cluster, member }),
        Ok(JoinResponse::Refused(why)) => format!("{address} refuses: {why}"),
        _ => format!("{address} sent a response that this version does not understand"),
    };
    Err(JoinFailure { why, is_final: true })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn only_a_member_that_was_reached_refuses() {
        assert!(has_refusal(
            &identity_in(&codec::encode(&JoinResponse::stopped()), "h:1").err().unwrap().why
        ));
        let refuses = |error| has_refusal(&JoinFailure::of("h:1", &error).why);
        assert!(refuses(NetError::Refused(Refusal::SecretDiffers)));
        assert!(!refuses(NetError::TimedOut));
        let source = io::Error::from_raw_os_error(libc::ECONNREFUSED);
        assert!(!refuses(NetError::Io { action: "connect", source }));
    }

    #[test]
    #[cfg(feature = "testing")]
    fn a_member_is_found_behind_many_silent_addresses_of_its_name() {
        use std::net::TcpListener;

        let directory = tempfile::tempdir().unwrap();
        let store = crate::Store::builder().dir(directory.path()).listen("127.0.0.1:0").open().unwrap();
        let silent: Vec<_> = (0..40).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let mut all: Vec<_> = silent.iter().map(|listener| listener.local_addr().unwrap()).collect();
        all.push(store.cluster().unwrap().address());
        // One after the other, each silent address would use up this timeout.
        let handshake_timeout = Duration::from_secs(30);
        let resolver = net::Resolver::fixed(move |_| all.clone());
        let config = net::NetConfig { resolver, handshake_timeout, ..net::NetConfig::new(Clock::instant) };
        let addresses = MemberAddresses { name: "new".to_owned(), ..MemberAddresses::default() };
        let applicant = Applicant { addresses, secret: None, config, timeout: handshake_timeout };
        let timeouts = Timeouts { handshake: handshake_timeout, response_min: RESPONSE_TIMEOUT_MIN };
        let joined = applicant.join_at("all:1", true, Clock::deadline(handshake_timeout), timeouts);
        assert_eq!(joined.ok().map(|identity| identity.cluster), Some(store.cluster().unwrap().id()));
    }
}
