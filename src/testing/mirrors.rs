//! Connects mirrors to a test cluster. A mirror is a store that follows a member over HTTP and keeps a copy
//! of its keys, without being a member itself.
//!
//! ```text
//!   mirror ──► proxy ──► HTTP server of a member        one proxy for each mirror and each member
//! ```
//! These links form a separate network from the one between the members. So a member that is isolated from
//! its peers still serves its mirrors, which have to notice that it has lost its leader. The members' HTTP
//! servers start only when the first mirror is added.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::Mutex;

use super::links::Links;
use super::{Cluster, name};
use crate::consensus::net::NetError;
use crate::engine::Clock;
use crate::error::Error;
use crate::http::{Running, Server};
use crate::store::{Connector, Store, WeakStore};

/// The client URL that every test server advertises. Mirrors do not connect to such a URL, so they cannot
/// bypass the proxies through which tests inject faults.
const CLIENT_URL: &str = "unix:testing";

/// A mirror of a test [`Cluster`]: a store that keeps a copy of the keys without being a member. Create one
/// with [`Cluster::mirror`]. It stops when the last handle to its store is dropped, or when the cluster is
/// dropped.
pub struct Mirror {
    store: Store,
    /// The number that identifies this mirror in the simulated network ([`Links`]).
    endpoint: usize,
    links: Weak<Links>,
}

impl Cluster {
    /// Starts a mirror, a store that keeps a copy of all keys without being a member, and connects it to the
    /// current members. Requires the features `connect` and `http`.
    ///
    /// ```
    /// use spinney::testing::Cluster;
    ///
    /// let cluster = Cluster::start(3)?;
    /// let mirror = cluster.mirror()?;
    /// mirror.store().set("/a", "1")?;
    /// mirror.isolate();
    /// cluster.store(0).set("/a", "2")?;
    /// assert_eq!(mirror.store().get("/a")?.text(), Some("1"));
    /// cluster.heal();
    /// assert_eq!(mirror.store().get_latest("/a")?.text(), Some("2"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Connector::connect`].
    pub fn mirror(&self) -> Result<Mirror, Error> {
        self.mirror_with(|connector| connector)
    }

    /// Like [`Cluster::mirror`], but calls `configure` to adjust the [`Connector`], for example to mirror
    /// only some prefixes.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Connector::connect`].
    pub fn mirror_with(&self, configure: impl FnOnce(Connector) -> Connector) -> Result<Mirror, Error> {
        let (endpoint, urls) = self.mirrors.add().map_err(cannot_listen)?;
        let store = configure(Store::connector(urls)).connect()?;
        let mut state = self.mirrors.state.lock();
        state.stores.retain(|store| store.upgrade().is_some());
        state.stores.push(store.downgrade());
        Ok(Mirror { store, endpoint, links: Arc::downgrade(&self.mirrors.links) })
    }
}

impl Mirror {
    /// The store of the mirror.
    #[must_use]
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// Returns the number of the member that the mirror believes it is connected to, or `None` if it is
    /// disconnected.
    #[must_use]
    pub fn member(&self) -> Option<usize> {
        let connected = self.store.status().mirror?.member?;
        connected.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(1)
    }

    /// Partitions the mirror from all members until [`Cluster::heal`]: no connection is closed, and nothing gets
    /// through.
    pub fn isolate(&self) {
        self.with_links(|links| links.isolate(&[self.endpoint]));
    }

    /// Holds back all traffic to and from the mirror for `pause`. This returns at once. The threads and
    /// clocks of the mirror keep running.
    pub fn freeze(&self, pause: Duration) {
        self.with_links(|links| links.freeze(self.endpoint, Clock::deadline(pause)));
    }

    /// Kills the mirror, as `kill -9` does: it sends nothing more. It does not release its distributed locks,
    /// so they stay held until their TTL expires.
    pub fn kill(&self) {
        self.with_links(|links| links.disconnect(self.endpoint));
        self.store.engine().close();
    }

    fn with_links(&self, change: impl FnOnce(&Links)) {
        if let Some(links) = self.links.upgrade() {
            change(&links);
        }
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("member", &self.member()).finish_non_exhaustive()
    }
}

/// The mirrors of a test cluster, the members' HTTP servers, and the simulated network between the two.
/// Dropping this kills the mirrors.
#[derive(Default)]
pub(super) struct Mirrors {
    links: Arc<Links>,
    state: Mutex<MirrorsState>,
}

#[derive(Default)]
struct MirrorsState {
    members: BTreeMap<usize, MemberServer>,
    /// Number of endpoints in the simulated network. Each member and each mirror is one endpoint.
    endpoint_count: usize,
    has_mirrors: bool,
    stores: Vec<WeakStore>,
}

struct MemberServer {
    endpoint: usize,
    /// `None` while the member is down.
    store: Option<Store>,
    server: Option<Running>,
}

impl Mirrors {
    /// Adds a mirror to the simulated network. Returns the mirror's endpoint number, and the URLs of the
    /// proxies through which it reaches the members.
    fn add(&self) -> io::Result<(usize, Vec<String>)> {
        let mut state = self.state.lock();
        state.has_mirrors = true;
        let endpoint = self.add_endpoint(&mut state.endpoint_count);
        self.links.mark_started(endpoint);

        let mut urls = Vec::new();
        for (number, member) in &mut state.members {
            self.serve(*number, member)?;
            let proxy = self.links.proxy(endpoint, member.endpoint)?;
            urls.push(format!("http://{proxy}"));
        }
        Ok((endpoint, urls))
    }

    /// Adds an endpoint to the simulated network, and returns its number.
    fn add_endpoint(&self, endpoint_count: &mut usize) -> usize {
        self.links.add_member();
        let endpoint = *endpoint_count;
        *endpoint_count += 1;
        endpoint
    }

    /// Starts the HTTP server of a member. Does nothing if the member is down, or if its server is already
    /// running.
    fn serve(&self, number: usize, member: &mut MemberServer) -> io::Result<()> {
        let (Some(store), None) = (&member.store, &member.server) else { return Ok(()) };
        let server = Server::new(store.clone()).name(name(number)).client_urls([CLIENT_URL]);
        let running = server.listen(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?).start()?;
        self.links.set_address(member.endpoint, running.addresses()[0]);
        member.server = Some(running);
        Ok(())
    }

    pub(super) fn mark_started(&self, number: usize, store: &Store) -> Result<(), Error> {
        let MirrorsState { members, endpoint_count, has_mirrors, .. } = &mut *self.state.lock();
        let new = || MemberServer { endpoint: self.add_endpoint(endpoint_count), store: None, server: None };
        let member = members.entry(number).or_insert_with(new);
        member.store = Some(store.clone());
        self.links.mark_started(member.endpoint);
        if *has_mirrors { self.serve(number, member).map_err(cannot_listen) } else { Ok(()) }
    }

    /// Shuts down the HTTP server of a member cleanly, so that the server tells its mirrors that it is going
    /// away.
    pub(super) fn stop_server(&self, number: usize) {
        drop(self.take_server(number));
    }

    /// Closes the connections between a killed member and its mirrors, and returns the member's HTTP server.
    /// The caller must resume the member's clock before it drops the server, which cannot shut down while
    /// that clock is frozen.
    pub(super) fn disconnect(&self, number: usize) -> Option<Running> {
        if let Some(member) = self.state.lock().members.get(&number) {
            self.links.disconnect(member.endpoint);
        }
        self.take_server(number)
    }

    fn take_server(&self, number: usize) -> Option<Running> {
        let mut state = self.state.lock();
        let member = state.members.get_mut(&number)?;
        member.store = None;
        member.server.take()
    }

    pub(super) fn freeze_member(&self, number: usize, until: Instant) {
        if let Some(member) = self.state.lock().members.get(&number) {
            self.links.freeze(member.endpoint, until);
        }
    }

    pub(super) fn heal(&self) {
        self.links.heal();
    }
}

impl Drop for Mirrors {
    fn drop(&mut self) {
        // Close the mirrors, because they would otherwise keep dialing ports that other tests may reuse.
        // Close their connections first, because a closing mirror waits for the responses to its outstanding
        // requests.
        let state = self.state.get_mut();
        for endpoint in 0..state.endpoint_count {
            self.links.disconnect(endpoint);
        }
        for store in state.stores.iter().filter_map(WeakStore::upgrade) {
            store.close();
        }
    }
}

fn cannot_listen(source: io::Error) -> Error {
    NetError::Io { action: "listen on the loopback address", source }.into()
}
