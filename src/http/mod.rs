//! etcd's v2 HTTP API for a [`Store`](crate::Store). curl, etcdctl and existing scripts work unchanged.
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
//! [`Store::enable_v3`](crate::Store::enable_v3) has been called. `docs/reference/etcd-v3.md` describes it.
//!
//! Each client that reaches the server may read and change everything, until authentication is enabled with
//! `spinney auth enable` or `/v2/auth/enable`, as in etcd.
//!
//! Statuses, headers and bodies are those of etcd 3.4, byte for byte. `docs/operations/migrating-from-etcd.md` lists the
//! differences. Clients notice these most:
//!
//! - `stream=true` with an old `waitIndex` sends all events in the history, then new ones. etcd sends one
//!   event.
//! - A watch that falls behind the history ends with error 401. etcd skips events silently.
//! - Listings are always sorted, and keys expire at their deadline.

//   Server ─► transport/ ─► Handler ─┬─► api/ ─► Store       `Server`, and `startup` for `spinney serve`
//             sockets                └─► proxy/ ─► members   `spinney proxy`
//
// `transport/` calls its `Handler`, and imports none of the others. `metrics/` and `ui/` serve both handlers. The
// router of `api/` passes the paths of the v3 API to `v3/`.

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
pub(crate) use transport::listener::{Listener, Protocol, widen_backlog};
#[cfg(feature = "tls")]
pub use transport::tls::Tls;
