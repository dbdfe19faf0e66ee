//! The HTTP server: its builder, and the handles that stop it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZero;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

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
use super::transport::connection::{Handler, ServerContext};
use super::transport::hosts::HostWhitelist;
use super::transport::limits::Limits;
use super::transport::listener::{self, BoundListener, Listener, Protocol};
use super::transport::memory::Pool;
use super::transport::workers::{Worker, WorkerPool};
use crate::base::os::threads::spawn;
use crate::store::Store;

/// Reason why a server refuses the store of a mirror.
const NO_MIRROR: &str = "a mirror cannot serve the HTTP API, because it has no users and would serve all clients: use a member or a proxy";

/// Server of etcd's v2 API for a [`Store`]. [`start`](Server::start) runs it on threads of its own, and
/// [`run`](Server::run) on the caller's runtime. [`router`](Server::router) returns the API for an existing
/// server.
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
    name_settings: Option<fn(&str) -> String>,
    log: Option<fn(&str)>,
    #[cfg(feature = "ui")]
    has_ui: bool,
}

impl Server {
    /// Creates a server for `store`. The caller may keep other handles. The server drops its own when it has
    /// stopped.
    pub fn new(store: Store) -> Self {
        Self {
            name: store.engine().config().name.clone().unwrap_or_else(|| "default".to_owned()),
            store,
            client_urls: Vec::new(),
            peer_urls: Vec::new(),
            cors: Cors::Origins(Vec::new()),
            hosts: HostWhitelist::default(),
            limits: Limits::default(),
            listeners: Vec::new(),
            name_settings: None,
            log: None,
            #[cfg(feature = "ui")]
            has_ui: false,
        }
    }

    /// Adds a listener for HTTP/1.1.
    pub fn listen(mut self, listener: TcpListener) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Plain));
        self
    }

    /// Adds a listener for HTTP/1.1 over TLS.
    #[cfg(feature = "tls")]
    pub fn listen_tls(mut self, listener: TcpListener, tls: super::Tls) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Tls(tls)));
        self
    }

    /// Adds a listener for both TLS and plain HTTP/1.1, for the time in which clients migrate to TLS.
    #[cfg(feature = "tls")]
    pub fn listen_both(mut self, listener: TcpListener, tls: super::Tls) -> Self {
        self.listeners.push(Listener::tcp(listener, Protocol::Either(tls)));
        self
    }

    /// Listens for HTTP/1.1 at a Unix socket, for other processes on this host. It serves the whole API, with the same
    /// users. Its URL is `unix:PATH`, and is not among the [`client_urls`](Self::client_urls).
    ///
    /// A process needs write permission for the socket. The umask sets that, as for any new file, and
    /// [`set_permissions`](std::fs::set_permissions) can change it. A socket that a crashed server has left is replaced.
    /// The server removes the file when it stops.
    ///
    /// # Errors
    ///
    /// When another program listens at `path`, it is another kind of file, it has more than about 100 bytes, or its
    /// directory is missing or not writable.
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

    /// Sets a function that writes a line to the program's log.
    #[cfg(feature = "cli")]
    pub(crate) fn log(mut self, log: fn(&str)) -> Self {
        self.log = Some(log);
        self
    }

    /// Sets a function that replaces the library's names of settings in messages.
    #[cfg(feature = "cli")]
    pub(crate) fn name_settings(mut self, name_settings: fn(&str) -> String) -> Self {
        self.name_settings = Some(name_settings);
        self
    }

    /// Sets the name of this member in `/v2/members`. Default: that of the store, or `default`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the client URLs in `/v2/members` and `/v2/machines`. Default: those of the TCP listeners. A
    /// member of a cluster publishes them to the others, unless `Builder::client_url` has set any.
    pub fn client_urls<T: Into<String>>(mut self, urls: impl IntoIterator<Item = T>) -> Self {
        self.client_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the peer URLs in `/v2/members`. Default: none.
    pub fn peer_urls<T: Into<String>>(mut self, urls: impl IntoIterator<Item = T>) -> Self {
        self.peer_urls = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the web pages that may use the API. Default: those of the server's own origin.
    pub fn cors(mut self, cors: Cors) -> Self {
        self.cors = cors;
        self
    }

    /// Sets the host names and IP addresses by which clients may address this server without TLS, as etcd's
    /// `--host-whitelist` does. Other requests get status 421. Ports are ignored. Default: all hosts, as with `*` or
    /// an empty list.
    ///
    /// Set this if a browser can reach a listener without TLS. Otherwise a site can let its own name resolve to this
    /// server (DNS rebinding), and its pages pass [`cors`](Self::cors) as the server's own. A [`router`](Self::router)
    /// checks all requests, with TLS or not.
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

    /// Sets whether the server has the web page at `/ui/`, which shows and edits what the user's roles allow. Default:
    /// `false`. The page also works in a [`router`](Self::router) that is nested below a path.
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

    /// Starts one thread that accepts connections, and one for each processor that serves them. The server runs until
    /// the returned handle is stopped or dropped.
    ///
    /// A single client has the lowest latency here: its thread polls for the next request for about 30 us
    /// before it sleeps.
    ///
    /// # Errors
    ///
    /// When there is no listener, a listener has an error, or the system cannot create a thread.
    pub fn start(self) -> io::Result<Running> {
        let limits = self.limits.clone();
        let (router, listeners) = self.into_parts()?;
        start_threads(listeners, router, limits, threads())
    }

    /// Runs the server on the caller's tokio runtime, which needs I/O and time enabled. When `until`
    /// completes, the server answers the requests in progress, aborts watches, and returns.
    ///
    /// # Errors
    ///
    /// When there is no listener, or a listener has an error.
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
        BoundServer::new(listeners, router, limits, stopped, 1)?.run(stop, until).await;
        Ok(())
    }

    /// Returns the API as an axum router, to nest or merge into another application. It handles all paths
    /// without another route. The listeners and the limits for connections are ignored.
    ///
    /// axum's graceful shutdown waits for clients that watch a key. [`Store::close`] ends their watches. If the
    /// store has to stay open, serve the API by [`start`](Self::start) or [`run`](Self::run), which abort watches,
    /// or give the shutdown a time limit.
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
        Router::new().fallback(move |request: Request<Body>| {
            let api = Arc::clone(&api);
            async move {
                match api.refuse_host(&request) {
                    Some(refusal) => refusal,
                    None => api.handle(request, Load::Shared).await,
                }
            }
        })
    }

    /// Creates the router, and returns the listeners with it.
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

    /// Creates the router for listeners with these protocols.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    pub(super) fn api_router(self, protocols: &[Protocol]) -> ApiRouter {
        let Self { store, name, client_urls, peer_urls, cors, hosts, limits, name_settings, .. } = self;
        #[cfg(feature = "cluster")]
        if let Some(cluster) = store.cluster() {
            cluster.offer_client_urls(&client_urls);
        }
        let info = ServerInfo {
            name,
            client_urls,
            peer_urls,
            name_settings,
            log: self.log,
            #[cfg(feature = "ui")]
            has_ui: self.has_ui,
            #[cfg(feature = "tls")]
            tls: protocols.iter().filter_map(|protocol| protocol.tls().cloned()).collect(),
        };
        ApiRouter::new(ApiContext::new(store, info, limits), cors, hosts)
    }
}

/// Starts one thread that accepts connections, and `workers` threads that pass their requests to `handler`.
pub(super) fn start_threads<H: Handler>(
    listeners: Vec<Listener>,
    handler: H,
    limits: Limits,
    workers: usize,
) -> io::Result<Running> {
    let addresses =
        listeners.iter().filter_map(|listener| listener.address().transpose()).collect::<io::Result<_>>()?;
    let (stop, stopped) = watch::channel(false);
    let runtimes = (0..workers).map(|_| ThreadRuntime::new()).collect::<io::Result<Vec<_>>>()?;
    // Listeners are registered with a runtime here, so that the caller gets their errors. The runtime is
    // entered for that, since the caller may have none or another one.
    let acceptor = ThreadRuntime::new()?;
    let server = {
        let _context = acceptor.get().enter();
        BoundServer::new(listeners, handler, limits, stopped, workers)?
    };
    let BoundServer { listeners, context, workers, pool } = server;
    // A thread of its own: a write can block a worker's thread for as long as the disk stalls.
    let accepting = listener::accept_all(listeners, context.clone(), pool);
    let mut threads = vec![spawn("spinney-accept", move || acceptor.run(accepting))?];
    let shared = Arc::default();
    for (runtime, worker) in runtimes.into_iter().zip(workers) {
        let serving = worker.run(context.clone(), Some(BusyPoll::new(&shared)));
        let handler = Arc::clone(&context.handler);
        let serving = async move {
            serving.await;
            handler.threads_ended().await;
        };
        threads.push(spawn("spinney-http", move || runtime.run(serving))?);
    }
    Ok(Running { stop: Stopper(stop), threads, addresses })
}

/// A server whose listeners are registered with a runtime. It serves nothing until it runs.
pub(super) struct BoundServer<H> {
    listeners: Vec<BoundListener>,
    context: ServerContext<H>,
    workers: Vec<Worker>,
    pool: WorkerPool,
}

impl<H: Handler> BoundServer<H> {
    /// Registers the listeners with the current runtime.
    pub(super) fn new(
        listeners: Vec<Listener>,
        handler: H,
        limits: Limits,
        stopped: watch::Receiver<bool>,
        workers: usize,
    ) -> io::Result<Self> {
        let listeners = listeners.into_iter().map(Listener::bind).collect::<io::Result<Vec<_>>>()?;
        let (pool, workers) = WorkerPool::new(workers);
        let context = ServerContext {
            handler: Arc::new(handler),
            heads: Pool::for_heads(&limits),
            #[cfg(feature = "v3")]
            streams: super::transport::http2::stream_permits(&limits),
            limits: Arc::new(limits),
            stopped,
        };
        Ok(Self { listeners, context, workers, pool })
    }

    /// Serves on the current runtime until `until` completes and the requests in progress are answered.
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

/// Returns the number of workers of a server: one for each processor, and at least two. While a stalled disk blocks
/// one of them, the other serves reads.
pub(super) fn threads() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get).max(2)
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

    /// Stops the server: it closes the listeners, aborts watches and answers the requests in progress.
    /// Returns when the threads have ended.
    pub fn stop(self) {
        drop(self);
    }

    /// Waits until a [`Stopper`] stops the server.
    pub fn wait(mut self) {
        self.join();
    }

    fn join(&mut self) {
        for thread in self.threads.drain(..) {
            // The panic hook has reported a panic of that thread.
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
