//! Server of the HTTP API.

use std::future::ready;
use std::net::{SocketAddr, TcpListener};

use super::*;
use spinney::http::{Cors, Limits, Running, Server, Stopper};

#[test]
fn programs_with_the_feature_http_compile_and_run() {
    implements!(Cors: Value + Default);
    implements!(Limits: SharedAndUnwindSafe + Clone + Default);
    implements!(Running, Server: Shared);
    implements!(Stopper: SharedAndUnwindSafe + Clone);
    settings();
    let _: axum::Router = Server::new(Store::in_memory()).router();
}

fn settings() {
    let server = || Server::new(Store::in_memory());
    each_text!(|name| -> Server { server().name(name) });
    each_text_list!(|urls| -> Server { server().client_urls(urls) });
    each_text_list!(|urls| -> Server { server().peer_urls(urls) });
    let origins = Cors::Origins(vec![String::from("https://example.com")]);
    for cors in [Cors::Any, origins] {
        assert!(matches!(&cors, Cors::Any | Cors::Origins(_)));
        let _: Server = server().cors(cors);
    }
    let mut limits = Limits::default();
    limits.connections = 1_usize;
    limits.waits = 1_usize;
    limits.body_bytes = 1_usize;
    limits.head_bytes = 1_usize;
    limits.headers = 1_usize;
    limits.head_timeout = Duration::from_secs(1);
    limits.body_timeout = Duration::from_secs(1);
    limits.write_timeout = Duration::from_secs(1);
    limits.stop_timeout = Duration::from_secs(1);
    let _: Server = server().limits(limits);
}

fn serving(store: Store, listener: TcpListener) -> io::Result<()> {
    let server: Server = Server::new(store.clone()).listen(listener);
    let running: io::Result<Running> = server.start();
    let running = running?;
    let addresses: &[SocketAddr] = running.addresses();
    assert_eq!(addresses.len(), 1);
    let stopper: Stopper = running.stopper();
    stopper.stop();
    running.wait();
    Server::new(store).start()?.stop();
    Ok(())
}

async fn serving_in_a_task(server: Server) -> io::Result<()> {
    let task = tokio::spawn(server.run(ready(())));
    task.await?
}

#[cfg(feature = "tls")]
fn tls(listener: TcpListener) -> io::Result<Server> {
    use spinney::http::Tls;

    implements!(Tls: Shared + Clone);
    each_path!(|path| -> io::Result<Tls> { Tls::new(path, "key.pem") });
    each_path!(|path| -> io::Result<Tls> { Tls::new("cert.pem", path) });
    each_path!(|path| -> io::Result<Tls> { Tls::with_client_auth("cert.pem", "key.pem", path) });
    let tls: Tls = Tls::with_client_auth("cert.pem", "key.pem", "ca.pem")?;
    Ok(Server::new(Store::in_memory()).listen_tls(listener, tls))
}
