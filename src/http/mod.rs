//! Serves a [`Store`](crate::Store) over HTTP: etcd's v2 and v3 APIs, Spinney's own routes, connections of
//! mirrors, and the web page. curl, etcdctl and etcd's client libraries work unchanged.
//!
//! ```no_run
//! use std::net::TcpListener;
//! use spinney::{Store, http::Server};
//!
//! let store = Store::open("data")?;
//! Server::new(store).listen(TcpListener::bind("127.0.0.1:2379")?).start()?.wait();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! With the feature `v3`, the same listeners serve etcd's v3 API by gRPC and JSON, once
//! [`Store::enable_v3`](crate::Store::enable_v3) has been called. The web page needs the feature `ui`.
//!
//! As in etcd, any client that can reach the server may read and change everything until authentication is
//! enabled with `spinney auth enable` or `/v2/auth/enable`.
//!
//! In the manual, `docs/reference/http-api.md` describes the routes, and `docs/reference/etcd-differences.md`
//! lists where the responses differ from those of etcd 3.4.

// A request travels through this folder as follows. Start reading at `router.rs`.
//
//   transport/ ─► Handler ─┬─► router.rs ─┬─► v2/, auth/   etcd's v2 API: keys, members, users and roles
//   (sockets)              │              ├─► v3/          etcd's v3 API
//                          │              ├─► routes/      Spinney's own routes, health and metrics
//                          │              ├─► mirror/      connections of mirrors
//                          │              └─► ui/          the web page, and the routes that it reads
//                          └─► proxy/ ─► members           `spinney proxy`
//
// `transport/` passes each request to an implementation of its `Handler` trait, and knows nothing about
// routes. Both the router and the proxy use `metrics/`, and serve the files of `ui/`.
//
// `server.rs` starts the threads. `startup.rs` lets `spinney serve` respond to requests before its store is
// open. `routes/mod.rs` explains how to add a route.

mod auth;
mod context;
mod cors;
mod metrics;
mod mirror;
#[cfg(feature = "cli")]
mod proxy;
mod route;
mod router;
mod routes;
mod server;
mod shedding;
#[cfg(feature = "cli")]
mod startup;
mod transport;
#[cfg(feature = "ui")]
mod ui;
mod v2;
#[cfg(feature = "v3")]
mod v3;

pub use cors::Cors;
#[cfg(feature = "cli")]
pub(crate) use proxy::{EventDecoder, ProxyConfig, parse_url, run as run_proxy};
pub use server::{Running, Server, Stopper};
#[cfg(feature = "cli")]
pub(crate) use startup::{NotReadyReason, Startup};
#[cfg(feature = "cli")]
pub(crate) use transport::hosts::HostWhitelist;
pub use transport::limits::Limits;
#[cfg(feature = "cli")]
pub(crate) use transport::listener::widen_backlog;
pub(crate) use transport::listener::{Listener, Protocol};
#[cfg(feature = "tls")]
pub use transport::tls::Tls;
#[cfg(unix)]
pub(crate) use transport::unix_socket::check_path as check_socket_path;

/// The version of etcd that the server reports, in all APIs. Clients compare it with a minimum: kubeadm
/// requires 3.5.24, and kube-apiserver sends watch progress requests only from 3.5.13 on. Patroni parses it
/// as three numbers, so it cannot have a suffix.
const ETCD_VERSION: &str = "3.6.0";
