//! Server of the HTTP API.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use spinney::Store;
use spinney::http::{Cors, Limits, Running, Server, Stopper};

use super::{Shared, SharedAndUnwindSafe};

implements!(Cors: SharedAndUnwindSafe + Clone + Default + Eq);
variants!(Cors { Any, Origins(Vec<String>) });

implements!(Limits: SharedAndUnwindSafe + Clone + Default);
fields!(Limits {
    connections: usize,
    waits: usize,
    body_bytes: usize,
    head_bytes: usize,
    headers: usize,
    head_timeout: Duration,
    body_timeout: Duration,
    write_timeout: Duration,
    stop_timeout: Duration,
});

#[rustfmt::skip]
mod running_items {
    use super::*;

    implements!(Running: Shared);
    fn addresses(this: &Running) -> &[SocketAddr] { this.addresses() }
    fn stopper(this: &Running) -> Stopper { this.stopper() }
    fn stop(this: Running) { this.stop() }
    fn wait(this: Running) { this.wait() }
}

#[rustfmt::skip]
mod server_items {
    use super::*;

    implements!(Server: Shared);
    fn new(store: Store) -> Server { Server::new(store) }
    fn listen(this: Server, listener: TcpListener) -> Server { this.listen(listener) }
    fn name(this: Server, name: impl Into<String>) -> Server { this.name(name) }
    fn client_urls<T: Into<String>>(this: Server, urls: impl IntoIterator<Item = T>) -> Server {
        this.client_urls::<T>(urls)
    }
    fn peer_urls<T: Into<String>>(this: Server, urls: impl IntoIterator<Item = T>) -> Server {
        this.peer_urls::<T>(urls)
    }
    fn cors(this: Server, cors: Cors) -> Server { this.cors(cors) }
    fn limits(this: Server, limits: Limits) -> Server { this.limits(limits) }
    fn start(this: Server) -> io::Result<Running> { this.start() }
    async fn run(this: Server, until: impl Future<Output = ()>) -> io::Result<()> { this.run(until).await }
    fn router(this: Server) -> axum::Router { this.router() }
    fn run_in_a_task(this: Server) -> impl Future + Send + 'static { this.run(async {}) }
}

#[rustfmt::skip]
mod stopper_items {
    use super::*;

    implements!(Stopper: SharedAndUnwindSafe + Clone);
    fn stop(this: &Stopper) { this.stop() }
}
