//! Mirrors of a cluster in a test.
//!
//! ```text
//!   mirror ──► proxy ──► HTTP server of a member        one proxy for each mirror and each member
//! ```
//! These links are another network than that between the members. So a member that is isolated from its peers still
//! serves its mirrors, and they have to notice that it has no leader. The servers start with the first mirror.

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

/// Client URL of each server. Mirrors do not follow it, so they cannot get around their links.
const CLIENT_URL: &str = "unix:testing";

/// Mirror of a [`Cluster`], from [`Cluster::mirror`]. It ends with the last handle of its store, or with the cluster.
pub struct Mirror {
    store: Store,
    /// Number of the mirror among the ends of the links.
    end: usize,
    links: Weak<Links>,
}

impl Cluster {
    /// Connects a mirror of the whole tree to the current members. This needs the features `connect` and `http`.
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
    /// Those of [`Connector::connect`].
    pub fn mirror(&self) -> Result<Mirror, Error> {
        self.mirror_with(|connector| connector)
    }

    /// Like [`Cluster::mirror`], with the settings that `configure` adds, such as prefixes.
    ///
    /// # Errors
    ///
    /// Those of [`Connector::connect`].
    pub fn mirror_with(&self, configure: impl FnOnce(Connector) -> Connector) -> Result<Mirror, Error> {
        let (end, urls) = self.mirrors.add().map_err(cannot_listen)?;
        let store = configure(Store::connector(urls)).connect()?;
        let mut state = self.mirrors.state.lock();
        state.stores.retain(|store| store.upgrade().is_some());
        state.stores.push(store.downgrade());
        Ok(Mirror { store, end, links: Arc::downgrade(&self.mirrors.links) })
    }
}

impl Mirror {
    /// The store of the mirror.
    #[must_use]
    pub fn store(&self) -> Store {
        self.store.clone()
    }

    /// The member that the mirror is connected to, as far as the mirror knows.
    #[must_use]
    pub fn member(&self) -> Option<usize> {
        let connected = self.store.status().mirror?.member?;
        connected.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(1)
    }

    /// Cuts the mirror off from all members until [`Cluster::heal`]: no connection is closed, and nothing gets through.
    pub fn isolate(&self) {
        self.with_links(|links| links.isolate(&[self.end]));
    }

    /// Holds back everything to and from the mirror for `pause`. This returns at once. The threads and clocks of the
    /// mirror keep running.
    pub fn freeze(&self, pause: Duration) {
        self.with_links(|links| links.freeze(self.end, Clock::deadline(pause)));
    }

    /// Kills the mirror, as `kill -9` does: nothing more is sent or released. Its locks are held until their TTL ends.
    pub fn kill(&self) {
        self.with_links(|links| links.member_ends(self.end));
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

/// Servers of the members, mirrors, and the links between them. Dropping this kills the mirrors.
pub(super) struct Mirrors {
    links: Arc<Links>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    members: BTreeMap<usize, Member>,
    /// Number of ends of the links: members and mirrors.
    ends: usize,
    has_mirrors: bool,
    stores: Vec<WeakStore>,
}

struct Member {
    end: usize,
    /// `None` while the member is down.
    store: Option<Store>,
    server: Option<Running>,
}

impl Mirrors {
    pub(super) fn new() -> Result<Self, Error> {
        Ok(Self { links: Arc::new(Links::start(0).map_err(cannot_listen)?), state: Mutex::default() })
    }

    /// Adds the links of a mirror. Returns its end, and its URLs of the members.
    fn add(&self) -> io::Result<(usize, Vec<String>)> {
        let mut state = self.state.lock();
        state.has_mirrors = true;
        let end = self.add_end(&mut state.ends);
        self.links.member_starts(end);
        let url = |(number, member): (&usize, &mut Member)| {
            self.serve(*number, member)?;
            Ok(format!("http://{}", self.links.proxy(end, member.end)?))
        };
        Ok((end, state.members.iter_mut().map(url).collect::<io::Result<_>>()?))
    }

    fn add_end(&self, ends: &mut usize) -> usize {
        self.links.add_member();
        std::mem::replace(ends, *ends + 1)
    }

    /// Starts the server of a member that runs, unless it has one.
    fn serve(&self, number: usize, member: &mut Member) -> io::Result<()> {
        let (Some(store), None) = (&member.store, &member.server) else { return Ok(()) };
        let server = Server::new(store.clone()).name(name(number)).client_urls([CLIENT_URL]);
        let running = server.listen(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?).start()?;
        self.links.member_listens(member.end, running.addresses()[0]);
        member.server = Some(running);
        Ok(())
    }

    pub(super) fn member_starts(&self, number: usize, store: &Store) -> Result<(), Error> {
        let State { members, ends, has_mirrors, .. } = &mut *self.state.lock();
        let new = || Member { end: self.add_end(ends), store: None, server: None };
        let member = members.entry(number).or_insert_with(new);
        member.store = Some(store.clone());
        self.links.member_starts(member.end);
        if *has_mirrors { self.serve(number, member).map_err(cannot_listen) } else { Ok(()) }
    }

    /// Stops the server of a member in order: it says goodbye to its mirrors.
    pub(super) fn member_stops(&self, number: usize) {
        drop(self.take_server(number));
    }

    /// Closes the sockets of a member. Returns its server, which can end only when the member's clock runs.
    pub(super) fn member_ends(&self, number: usize) -> Option<Running> {
        if let Some(member) = self.state.lock().members.get(&number) {
            self.links.member_ends(member.end);
        }
        self.take_server(number)
    }

    fn take_server(&self, number: usize) -> Option<Running> {
        let mut state = self.state.lock();
        let member = state.members.get_mut(&number)?;
        member.store = None;
        member.server.take()
    }

    pub(super) fn freeze_member(&self, number: usize, end: Instant) {
        if let Some(member) = self.state.lock().members.get(&number) {
            self.links.freeze(member.end, end);
        }
    }

    pub(super) fn heal(&self) {
        self.links.heal();
    }
}

impl Drop for Mirrors {
    fn drop(&mut self) {
        // The mirrors would keep dialing ports that other tests may get. Connections have to end first, since a
        // mirror that closes waits for its answers.
        let state = self.state.get_mut();
        (0..state.ends).for_each(|end| self.links.member_ends(end));
        state.stores.iter().filter_map(WeakStore::upgrade).for_each(|store| store.close());
    }
}

fn cannot_listen(source: io::Error) -> Error {
    NetError::Io { action: "listen on the loopback address", source }.into()
}
