//! Opens the member of a cluster that a store URL describes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::url::StoreUrl;
use crate::base::model::ids::Index;
use crate::base::options;
use crate::base::problem::notices;
#[cfg(feature = "tls")]
use crate::consensus::net::PeerTls;
use crate::engine::{Clock, Start};
use crate::error::Error;
use crate::lineage::WaitReason;
use crate::store::{Builder, Store};

/// Interval at which a member of a new cluster polls for the first leader's first write.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Delay before a waiting member first prints the reason. Members that start together always wait a little
/// for each other.
const FIRST_NOTICE_DELAY: Duration = Duration::from_secs(3);

/// Interval at which a waiting member repeats why it waits.
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// Opens the member. It stops waiting for its cluster when `is_cancelled` becomes true.
pub(super) fn open(url: &StoreUrl, is_cancelled: &Arc<AtomicBool>) -> Result<Store, Error> {
    let wait = url.timeout(options::WAIT).unwrap_or_else(|| options::WAIT.default_time());
    let deadline = Clock::deadline(wait);

    let builder = with_credentials(builder(url, wait), url)?.on_wait(wait_printer(url));
    let store = builder.cancel_flag(Arc::clone(is_cancelled)).open().map_err(|error| url.respell(error))?;
    if url.is_set(options::LEAVE_ON_STOP) {
        store.leave_at_shutdown();
    }

    wait_until_usable(&store, deadline, is_cancelled)?;
    if is_founder(url) && store.cluster().is_some_and(|cluster| cluster.members().len() == 1) {
        // After a lost disk, this line is the only sign of a second cluster.
        notices::print(format!(
            "the founder in {} is the only member of its cluster; if it should have joined an existing one, stop it, \
             move that directory away, remove `founder`, and list other members in `join`",
            url.target
        ));
    }
    Ok(store)
}

fn is_founder(url: &StoreUrl) -> bool {
    url.is_set(options::FOUNDER) && url.text(options::FOUNDER) == url.text(options::NAME)
}

/// Returns a function that prints why the member waits. Otherwise the application would seem to hang, and it
/// has no store yet that it could query. The line names the directory, because a typo in its path also makes
/// a member wait.
fn wait_printer(url: &StoreUrl) -> impl Fn(&WaitReason) + use<> {
    let directory = url.target.clone();
    let next_notice = Mutex::new(Clock::deadline(FIRST_NOTICE_DELAY));
    move |reason| {
        let mut next_notice = next_notice.lock();
        if Clock::until(*next_notice).is_zero() {
            *next_notice = Clock::deadline(NOTICE_INTERVAL);
            notices::print(format!("new member in {directory}: {reason}"));
        }
    }
}

fn builder(url: &StoreUrl, wait: Duration) -> Builder {
    let name = url.text(options::NAME).unwrap_or_default();
    let mut builder = super::builder(url).dir(&url.target).member(name).first_start(first_start(url, wait));
    if !url.is_set(options::LISTEN)
        && let Some(address) = url.own_peer_address()
    {
        builder = builder.listen(address);
    }
    builder
}

fn first_start(url: &StoreUrl, wait: Duration) -> Start {
    if url.is_set(options::PEERS) {
        let peers = url.peers().into_iter().map(|(name, address)| (name.to_owned(), address.to_owned()));
        // Always wait for all peers, because a missing peer may have run alone and hold the data.
        return Start::InitialMembers { peers: peers.collect(), wait: Some(wait) };
    }

    let addresses = url.list(options::JOIN).into_iter().map(str::to_owned).collect();
    if is_founder(url) {
        Start::FoundOrJoin { addresses, wait }
    } else {
        Start::Join { addresses, wait: Some(wait) }
    }
}

/// Reads the secrets and certificates with which members authenticate each other, and adds them to `builder`.
fn with_credentials(mut builder: Builder, url: &StoreUrl) -> Result<Builder, Error> {
    if let Some(secret) = url.secret(options::SECRET, options::SECRET_FILE)? {
        builder = builder.secret(secret);
    }
    if let Some(secret) = url.read_secret(options::PREVIOUS_SECRET_FILE)? {
        builder = builder.previous_secret(secret);
    }

    #[cfg(feature = "tls")]
    if let Some(certificate) = url.text(options::PEER_CERT_FILE)
        && let Some(key) = url.text(options::PEER_KEY_FILE)
        && let Some(ca) = url.text(options::PEER_CA_FILE)
    {
        let tls = PeerTls::new(certificate, key, ca);
        builder = builder.peer_tls(tls.map_err(|error| url.tls_error(options::PEER_CERT_FILE, &error))?);
    } else if url.is_set(options::PEER_AUTO_TLS) {
        let tls = PeerTls::without_files();
        builder = builder.peer_tls(tls.map_err(|error| url.tls_error(options::PEER_AUTO_TLS, &error))?);
    }
    Ok(builder)
}

/// Waits until a new cluster has elected its first leader, whose first write raises the index above zero.
///
/// A member that has data does not wait, so that a service can restart during an outage. Opening fails if the
/// member has stopped participating, because its service would otherwise run on stale data forever.
fn wait_until_usable(store: &Store, deadline: Instant, is_cancelled: &AtomicBool) -> Result<(), Error> {
    loop {
        if let Some(reason) = store.cluster().and_then(|cluster| cluster.stop_reason()) {
            return Err(Error::Stopped { why: reason.to_string() });
        }
        if store.index() > Index::default() || is_cancelled.load(Ordering::Relaxed) {
            return Ok(());
        }
        if Clock::until(deadline).is_zero() {
            return Err(Error::NoLeader);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
