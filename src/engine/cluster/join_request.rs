//! Sends the request to join a cluster. See [`join`](super::join) for the members' side.

use std::error::Error as _;
use std::thread;
use std::time::Duration;

use super::super::clock::Clock;
use super::config::without_scheme;
use super::join_protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::error::Error;
use crate::model::codec;
use crate::model::entry::MemberAddresses;
use crate::net::{self, NetError, Refusal, Secret};
use crate::wal::Identity;

/// Pause before the members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Minimum timeout for one response.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(100);

/// Reason why this server was not added.
pub(super) struct JoinFailure {
    pub(super) why: String,
    /// Whether the same request would be refused again.
    pub(super) is_final: bool,
}

impl From<JoinFailure> for Error {
    fn from(failure: JoinFailure) -> Self {
        Self::NotJoined { why: failure.why }
    }
}

/// Asks the members at the addresses `asked`, one after the other. If one of them is unreachable or has no
/// leader, all are asked again until `timeout` is over, because the cluster may be starting. The
/// timeout begins when the members' host names have been resolved.
pub(super) fn join(
    asked: &[String],
    timeout: Duration,
    addresses: &MemberAddresses,
    secret: Option<&Secret>,
    config: &net::NetConfig,
) -> Result<Identity, JoinFailure> {
    let request = codec::encode(&JoinMessage::new(JoinQuestion::Join(addresses.clone())));
    let mut deadline = Clock::deadline(timeout);
    // A refusal is more useful than a connection error, also if the member does not respond later.
    let mut refusal = None;
    loop {
        let mut failures = Vec::new();
        for address in asked {
            let join_timeout = Clock::until(deadline).clamp(RESPONSE_TIMEOUT_MIN, config.join_timeout);
            let config = net::NetConfig { join_timeout, ..config.clone() };
            match send_to(address, &request, secret, &config) {
                Ok(identity) => return Ok(identity),
                Err(failure) => {
                    if failure.is_final {
                        refusal = Some(failure.why.clone());
                    }
                    failures.push(failure);
                }
            }
        }
        if asked.iter().any(|address| config.resolver.is_pending(without_scheme(address))) {
            deadline = Clock::deadline(timeout);
        }
        if failures.iter().all(|failure| failure.is_final) || Clock::until(deadline) < RETRY_PAUSE {
            let all = || failures.into_iter().map(|failure| failure.why).collect::<Vec<_>>().join("; ");
            return Err(JoinFailure { is_final: refusal.is_some(), why: refusal.unwrap_or_else(all) });
        }
        thread::sleep(RETRY_PAUSE);
    }
}

fn send_to(
    address: &str,
    request: &[u8],
    secret: Option<&Secret>,
    config: &net::NetConfig,
) -> Result<Identity, JoinFailure> {
    read_response(address, net::join(without_scheme(address), request, secret, config))
}

/// Whether a member was reached and has given a reason, by the text of [`Error::NotJoined`]. That variant cannot gain
/// a field, so this function reads what [`read_response`] writes.
#[cfg(any(feature = "cli", test))]
pub(crate) fn has_refusal(why: &str) -> bool {
    why.contains(" refuses: ") || why.contains(": refused: ")
}

fn read_response(address: &str, response: Result<Vec<u8>, NetError>) -> Result<Identity, JoinFailure> {
    let response = response.map_err(|error| {
        let cause = error.source().map(|source| format!(": {source}")).unwrap_or_default();
        let is_final = match error {
            NetError::Refused(refusal) => refusal != Refusal::Busy,
            NetError::Io { .. } | NetError::TimedOut | NetError::Unanswered | NetError::Broken { .. } => {
                false
            }
            _ => true,
        };
        JoinFailure { why: format!("{address}: {error}{cause}"), is_final }
    })?;
    let why = match codec::decode(&response) {
        Ok(JoinResponse::Welcome { cluster, member }) => return Ok(Identity { cluster, member }),
        Ok(JoinResponse::Refused(why)) => format!("{address} refuses: {why}"),
        Ok(JoinResponse::AlreadyMember | JoinResponse::NotSeen { .. } | JoinResponse::WrongMember)
        | Err(_) => {
            format!("{address} sent a response that this version does not understand")
        }
    };
    Err(JoinFailure { why, is_final: true })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn only_a_member_that_was_reached_refuses() {
        let refuses = |response| has_refusal(&read_response("h:1", response).err().unwrap().why);
        assert!(refuses(Ok(codec::encode(&JoinResponse::stopped()))));
        assert!(refuses(Err(NetError::Refused(Refusal::SecretDiffers))));
        assert!(!refuses(Err(NetError::TimedOut)));
        let source = io::Error::from_raw_os_error(libc::ECONNREFUSED);
        assert!(!refuses(Err(NetError::Io { action: "connect", source })));
    }
}
