//! The HTTP server: its builder, and the handles that stop it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use tokio::runtime::{self, Runtime};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::context::{ApiContext, ServerInfo};
use super::cors::Cors;
use super::router::ApiRouter;
use super::transport::busy_poll::{BusyPoll, Load};
use super::transport::closings::ClosingLog;
use super::transport::connection::{Handler, ServerContext};
use super::transport::hosts::HostWhitelist;
use super::transport::limits::Limits;
use super::transport::listener::{self, BoundListener, Listener, Protocol};
use super::transport::memory::Pool;
use super::transport::open_sockets::OpenSockets;
use super::transport::workers::{Worker, WorkerPool};
use crate::base::os::threads::spawn;
use crate::store::{Store, Waiter};

/// The error message for an attempt to serve the HTTP API from a mirror (a store that follows a remote
/// member).
const NO_MIRROR: &str = "a mirror cannot serve the HTTP API, because it has no users and would serve all clients: use a member or a proxy";

/// HTTP server for a [`Store`], with etcd's APIs and Spinney's own routes. [`start`](Server::start) runs it
/// on threads of its own, and [`run`](Server::run) on the caller's runtime. [`router`](Server::router)
/// returns the API for an existing server.
///
/// ```
/// use std::net::TcpListener;
/// use spinney::{Store, http::Server};
///
/// let store = Store::in_memory();
/// # let address = "127.0.0.1:0";
/// # #[cfg(any())]
/// let address = "127.0.0.1:2379";
/// let running = Server::new(store).listen(TcpListener::bind(address)?).start()?;
/// # use std::io::{Read, Write};
/// # let mut connection = std::net::TcpStream::connect(running.addresses()[0])?;
/// # connection.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
/// # let mut response = String::new();
/// # connection.read_to_string(&mut response)?;
/// # assert!(response.starts_with("HTTP/1.0 200 OK"), "{response}");
/// running.stop();
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
#[must_use = "a server serves nothing until it is started or run"]
pub struct Server {
    store: Store,
    name: String,
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
    cors: Cors,
    hosts: HostWhitelist,
    limits: Limits,
    listeners: Vec<Listener>,
    log: Option<fn(&str)>,
    #[cfg(feature = "ui")]
    has_ui: bool,
}

impl Server {
    /// Creates a server for `store`. The caller may keep using clones of the store. The server drops its own
    /// handle when it has stopped.
    pub fn new(store: Store) -> Self {
        Self {
            name: store.name().to_owned(),
            store,
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            cors: Cors::default(),
            hosts: HostWhitelist::default(),
            limits: Limits::default(),
            listeners: Vec::new(),
            log: None,
            #[cfg(feature = "ui")]
            has_ui: false,
        }
    }

    /// Adds a listener without TLS.
    pub fn listen(mut self, listener: TcpListener) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Plain));
        self
    }

    /// Adds a listener with TLS.
    #[cfg(feature = "tls")]
    pub fn listen_tls(mut self, listener: TcpListener, tls: super::Tls) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Tls(tls)));
        self
    }

    /// Adds a listener that accepts both TLS and plain HTTP on one port, for use while clients migrate to
    /// TLS.
    #[cfg(feature = "tls")]
    pub fn listen_both(mut self, listener: TcpListener, tls: super::Tls) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Either(tls)));
        self
    }

    /// Listens on a Unix socket, for other processes on this host. The socket serves the whole
    /// API, with the same authentication as TCP. Its URL is `unix:PATH`, which is not advertised among the
    /// [`client_urls`](Self::client_urls).
    ///
    /// To connect, a process needs write permission for the socket file. The umask determines the
    /// permissions, as for any new file, and [`set_permissions`](std::fs::set_permissions) can change them. A
    /// stale socket left by a crashed server is replaced. The server removes the file when it stops.
    ///
    /// # Errors
    ///
    /// Fails if another process listens at `path`, if `path` exists and is not a socket, if it is longer than
    /// about 100 bytes, or if its directory is missing or not writable.
    ///
    /// ```no_run
    /// # use spinney::{Store, http::Server};
    /// // curl --unix-socket /run/app/spinney.sock http://localhost/v2/keys/
    /// let running = Server::new(Store::in_memory()).listen_unix("/run/app/spinney.sock")?.start()?;
    /// # Ok::<(), std::io::Error>(())
    /// ```
    #[cfg(unix)]
    pub fn listen_unix(mut self, path: impl AsRef<std::path::Path>) -> io::Result<Self> {
        let path = path.as_ref();
        let with_path = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot listen on unix:{}: {error}", path.display()))
        };
        self.listeners.push(Listener::unix(path).map_err(with_path)?);
        Ok(self)
    }

    /// Adds a listener of any kind.
    pub(crate) fn listener(mut self, listener: Listener) -> Self {
        self.listeners.push(listener);
        self
    }

    /// Sets a function that writes a line to the CLI's log.
    #[cfg(feature = "cli")]
    pub(crate) fn log(mut self, log: fn(&str)) -> Self {
        self.log = Some(log);
        self
    }

    /// Sets the name of this member in `/v2/members`. Default: the store's name, or `default` if it is
    /// unnamed.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the client URLs that `/v2/members` and `/v2/machines` advertise. Default: the URLs of the TCP
    /// listeners. A cluster member also publishes them to the other members, unless its URLs were already set
    /// with `Builder::client_url`.
    pub fn client_urls<T: Into<String>>(mut self, urls: impl IntoIterator<Item = T>) -> Self {
        self.client_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the peer URLs in `/v2/members`. Default: none.
    pub fn peer_urls<T: Into<String>>(mut self, urls: impl IntoIterator<Item = T>) -> Self {
        self.peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets which web pages may use the API. Default: only pages of the server's own origin.
    pub fn cors(mut self, cors: Cors) -> Self {
        self.cors = cors;
        self
    }

    /// Sets the host names and IP addresses by which clients may address this server without TLS, as etcd's
    /// `--host-whitelist` does. Other requests get status 421. Ports are ignored, and `*` allows all hosts.
    ///
    /// A malicious site can make its own name resolve to this server (DNS rebinding), and the [`cors`](Self::cors)
    /// check then mistakes the site's pages for the server's own. So without a list, a listener refuses what such
    /// a page could send. It accepts IP addresses, the hosts of the [`client_urls`](Self::client_urls), names that
    /// nobody can register, such as `spinney` or `db.internal`, and any host from gRPC, mirrors and users who log in.
    ///
    /// A [`router`](Self::router) cannot tell whether a request has used TLS. It accepts all hosts by default,
    /// and applies a list to all requests. Set one if a browser can reach the router without TLS.
    ///
    /// ```
    /// use spinney::{Store, http::Server};
    ///
    /// let server = Server::new(Store::in_memory()).host_whitelist(["localhost", "127.0.0.1", "::1"]);
    /// # let _ = server;
    /// ```
    pub fn host_whitelist<T: AsRef<str>>(self, hosts: impl IntoIterator<Item = T>) -> Self {
        self.hosts(HostWhitelist::new(hosts))
    }

    /// Sets the accepted hosts from a list that is parsed already.
    pub(crate) fn hosts(mut self, hosts: HostWhitelist) -> Self {
        self.hosts = hosts;
        self
    }

    /// Sets whether to serve the web page at `/ui/`, where users can view and edit the keys that their roles
    /// allow. Default: `false`. The page also works in a [`router`](Self::router) that is nested below a
    /// path.
    ///
    /// ```
    /// let server = spinney::http::Server::new(spinney::Store::in_memory()).ui(true);
    /// let application = axum::Router::new().nest("/admin", server.router()); // The page is at /admin/ui/.
    /// # let _: axum::Router = application;
    /// ```
    #[cfg(feature = "ui")]
    pub fn ui(mut self, is_served: bool) -> Self {
        self.has_ui = is_served;
        self
    }

    /// Sets the limits for connections and requests.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Starts the server in the background: one thread accepts connections, and up to [`Limits::workers`] serve
    /// them. The server runs until the returned handle is stopped or dropped.
    ///
    /// This way of running the server gives a single client the lowest latency, because the thread that
    /// serves it polls for the next request for about 30 µs before it sleeps.
    ///
    /// # Errors
    ///
    /// Fails if no listener was added, a listener cannot be used, or the system cannot create a thread.
    pub fn start(self) -> io::Result<Running> {
        let limits = self.limits.clone();
        let (router, listeners) = self.into_parts()?;
        start_threads(listeners, Arc::new(router), limits)
    }

    /// Runs the server on the caller's tokio runtime, which needs I/O and time enabled. When `until`
    /// completes, the server finishes the requests in progress, aborts watches, and returns.
    ///
    /// # Errors
    ///
    /// Fails if no listener was added, or a listener cannot be used.
    ///
    /// ```no_run
    /// # async fn serve(store: spinney::Store) -> std::io::Result<()> {
    /// let listener = std::net::TcpListener::bind("127.0.0.1:2379")?;
    /// let until = async { tokio::time::sleep(std::time::Duration::from_secs(60)).await };
    /// spinney::http::Server::new(store).listen(listener).run(until).await
    /// # }
    /// ```
    pub async fn run(self, until: impl Future<Output = ()>) -> io::Result<()> {
        let (stop, stopped) = watch::channel(false);
        let limits = self.limits.clone();
        let (router, listeners) = self.into_parts()?;
        BoundServer::new(listeners, Arc::new(router), limits, stopped, 1)?.run(stop, until).await;
        Ok(())
    }

    /// Returns the API as an axum router, to nest or merge into another application. The API is installed as
    /// the fallback, so it receives every path that no other route matches. The listeners and the limits for
    /// connections are ignored. Mirrors can connect only if your server supports HTTP upgrades, as
    /// `axum::serve` does.
    ///
    /// axum's graceful shutdown waits for clients that watch a key. [`Store::close`] ends their watches. If
    /// the store has to stay open, serve the API by [`start`](Self::start) or [`run`](Self::run), which abort
    /// watches, or give the shutdown a time limit.
    ///
    /// A member that has fallen behind because of its disk refuses new requests. But it cannot close the
    /// connections of your server, so watches that are already open stay silent until the member has
    /// recovered.
    ///
    /// ```
    /// use spinney::{Store, http::Server};
    ///
    /// let application: axum::Router = Server::new(Store::in_memory()).router();
    /// # let _ = application;
    /// ```
    pub fn router(self) -> Router {
        if self.store.engine().is_mirror() {
            return Router::new().fallback(async || (StatusCode::NOT_IMPLEMENTED, NO_MIRROR));
        }

        let api = Arc::new(self.api_router(&[]));
        Router::new().fallback(move |mut request: Request<Body>| {
            let api = Arc::clone(&api);
            async move {
                // Whether the request has come over TLS is unknown here, so only a list applies.
                let refusal = if api.has_host_list() { api.refuse_host(&mut request) } else { None };
                match refusal {
                    Some(refusal) => refusal,
                    None => api.handle(request, Load::Shared).await,
                }
            }
        })
    }

    /// Checks that the server can run, and splits it into its request handler and its listeners.
    fn into_parts(mut self) -> io::Result<(ApiRouter, Vec<Listener>)> {
        if self.store.engine().is_mirror() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, NO_MIRROR));
        }
        if self.listeners.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "there is no listener to serve on"));
        }

        if self.client_urls.is_empty() {
            self.client_urls =
                self.listeners.iter().map(Listener::urls).collect::<io::Result<Vec<_>>>()?.concat();
        }

        let listeners = std::mem::take(&mut self.listeners);
        let protocols: Vec<_> = listeners.iter().map(|listener| listener.protocol.clone()).collect();
        Ok((self.api_router(&protocols), listeners))
    }

    /// Creates the request handler. `protocols` lists the protocol of each listener, so that the handler can
    /// report on their TLS certificates.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    pub(super) fn api_router(self, protocols: &[Protocol]) -> ApiRouter {
        let Self { store, name, client_urls, peer_urls, cors, hosts, limits, .. } = self;
        #[cfg(feature = "cluster")]
        if let Some(cluster) = store.cluster() {
            cluster.offer_client_urls(&client_urls);
        }

        let hosts = hosts.with_own_urls(&client_urls);
        let info = ServerInfo {
            name,
            client_urls,
            peer_urls,
            log: self.log,
            #[cfg(feature = "ui")]
            has_ui: self.has_ui,
            #[cfg(feature = "tls")]
            tls: protocols.iter().filter_map(|protocol| protocol.tls().cloned()).collect(),
        };

        let checked = store.clone();
        let mut finders = vec![store.engine().problem_finder(move || super::auth::guest_warning(&checked))];
        let checked = store.clone();
        finders.push(store.engine().problem_finder(move || super::shedding::problem(&checked)));
        #[cfg(feature = "tls")]
        for tls in info.tls.clone() {
            tls.set_advertised_urls(&info.client_urls);
            finders.push(store.engine().problem_finder(move || tls.certificate_problem()));
        }
        ApiRouter::new(ApiContext::new(store, info, limits, finders), cors, hosts)
    }
}

/// Starts one thread that accepts connections, and the workers that pass their requests to `handler`.
pub(super) fn start_threads(
    listeners: Vec<Listener>,
    handler: Arc<dyn Handler>,
    limits: Limits,
) -> io::Result<Running> {
    let workers = limits.worker_count();
    let addresses =
        listeners.iter().filter_map(|listener| listener.address().transpose()).collect::<io::Result<_>>()?;
    let (stop, stopped) = watch::channel(false);
    let runtimes = (0..workers).map(|_| ThreadRuntime::new()).collect::<io::Result<Vec<_>>>()?;

    // Register the listeners before any thread starts, so that errors reach the caller. That requires
    // entering the acceptor's runtime, because the caller may be in a different runtime or in none.
    let acceptor = ThreadRuntime::new()?;
    let server = {
        let _context = acceptor.get().enter();
        BoundServer::new(listeners, handler, limits, stopped, workers)?
    };
    let BoundServer { listeners, context, workers, pool } = server;

    // Connections are accepted on a separate thread, because a write can block a worker's thread for as long
    // as the disk stalls.
    let accepting = listener::accept_all(listeners, context.clone(), pool);
    let mut threads = vec![spawn("spinney-accept", move || acceptor.run(accepting))?];

    let shared = Arc::default();
    for (runtime, worker) in runtimes.into_iter().zip(workers) {
        let serving = worker.run(context.clone(), Some(BusyPoll::new(&shared)));
        let handler = Arc::clone(&context.handler);
        let serving = async move {
            serving.await;
            handler.threads_exited().await;
        };
        threads.push(spawn("spinney-http", move || runtime.run(serving))?);
    }
    Ok(Running { stop: Stopper(stop), threads, addresses })
}

/// A server whose listeners are registered with a runtime. It serves nothing until it runs.
pub(super) struct BoundServer {
    listeners: Vec<BoundListener>,
    context: ServerContext,
    workers: Vec<Worker>,
    pool: WorkerPool,
}

impl BoundServer {
    /// Registers the listeners with the current runtime.
    pub(super) fn new(
        listeners: Vec<Listener>,
        handler: Arc<dyn Handler>,
        limits: Limits,
        stopped: watch::Receiver<bool>,
        workers: usize,
    ) -> io::Result<Self> {
        let listeners = listeners.into_iter().map(Listener::bind).collect::<io::Result<Vec<_>>>()?;
        let (pool, workers) = WorkerPool::new(workers);
        let context = ServerContext {
            handler,
            heads: Pool::for_heads(&limits),
            sockets: OpenSockets::default(),
            closings: ClosingLog::default(),
            #[cfg(feature = "v3")]
            streams: super::transport::http2::stream_permits(&limits),
            limits: Arc::new(limits),
            stopped,
        };
        Ok(Self { listeners, context, workers, pool })
    }

    /// Serves on the current runtime until `until` completes and the requests in progress have finished.
    pub(super) async fn run(self, stop: watch::Sender<bool>, until: impl Future<Output = ()>) {
        let Self { listeners, context, workers, pool } = self;
        let accepting = listener::accept_all(listeners, context.clone(), pool);
        let workers = workers.into_iter().map(|worker| worker.run(context.clone(), None));
        let workers = workers.collect::<JoinSet<_>>();
        let serving = async { _ = tokio::join!(accepting, workers.join_all()) };

        let stopping = async move {
            until.await;
            let _ = stop.send(true);
            // The sender lives until the end, because dropping it also stops the server.
            stop.closed().await;
        };

        tokio::pin!(stopping, serving);
        tokio::select! {
            () = &mut serving => {}
            () = &mut stopping => serving.await,
        }
    }
}

/// A single-threaded runtime. Unlike tokio's [`Runtime`], it can be dropped within another runtime.
struct ThreadRuntime(Option<Runtime>);

impl ThreadRuntime {
    fn new() -> io::Result<Self> {
        let mut builder = runtime::Builder::new_current_thread();
        builder.enable_all().thread_name("spinney-http").build().map(|runtime| Self(Some(runtime)))
    }

    fn get(&self) -> &Runtime {
        self.0.as_ref().expect("the runtime is there until `run` ends")
    }

    /// Runs `serving` on this thread.
    fn run(mut self, serving: impl Future<Output = ()>) {
        self.get().block_on(serving);
        drop(self.0.take());
    }
}

impl Drop for ThreadRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Handle of a running server, from [`Server::start`]. Dropping it stops the server and waits for its
/// threads.
#[derive(Debug)]
#[must_use = "dropping it stops the server"]
pub struct Running {
    stop: Stopper,
    threads: Vec<JoinHandle<()>>,
    addresses: Vec<SocketAddr>,
}

impl Running {
    /// Returns the addresses of the TCP listeners, in the order in which they were added.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns a handle that stops the server, for use by another thread.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        self.stop.clone()
    }

    /// Stops the server: it closes the listeners, aborts watches and finishes the requests in progress.
    /// Returns when the threads have exited.
    pub fn stop(self) {
        drop(self);
    }

    /// Like [`Running::stop`], but can be awaited.
    pub fn stop_async(self) -> Waiter<()> {
        Waiter::blocking(move || self.stop())
    }

    /// Waits until a [`Stopper`] stops the server. In async code, await [`Server::run`] instead.
    pub fn wait(mut self) {
        self.join();
    }

    fn join(&mut self) {
        for thread in self.threads.drain(..) {
            // An error means that the thread panicked, which the panic hook has already reported.
            let _ = thread.join();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.threads.is_empty() {
            self.stop.stop();
            self.join();
        }
    }
}

/// Handle that stops a server, from [`Running::stopper`].
#[derive(Clone, Debug)]
pub struct Stopper(watch::Sender<bool>);

impl Stopper {
    /// Tells the server to stop, without waiting for it. Repeated calls have no effect.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}
