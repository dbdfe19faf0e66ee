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
//! Each client that reaches the server may read and change everything, until authentication is enabled with
//! `spinney auth enable` or `/v2/auth/enable`, as in etcd.
//!
//! Statuses, headers and bodies are those of etcd 3.4, byte for byte. `docs/migrating-from-etcd.md` lists the
//! differences. Clients notice these most:
//!
//! - `stream=true` with an old `waitIndex` sends all events in the history, then new ones. etcd sends one
//!   event.
//! - A watch that falls behind the history ends with error 401. etcd skips events silently.
//! - Listings are always sorted, and keys expire at their deadline.

//   Server ─► workers ─► connection ─► router ─┬─► keys ─► read, write or watch ─► encode
//             threads    limits                ├─► auth ─► users and roles
//                                              └─► members, status, metrics, transaction
//
// The router calls the handlers. The handlers share the state in `context`, which knows neither.

mod auth;
mod busy_poll;
mod certificate_user;
mod client_stream;
mod connection;
mod context;
mod cors;
mod encode;
mod error;
mod hosts;
mod keys;
mod limits;
mod listener;
mod members;
mod memory;
mod metrics;
mod own_thread;
mod pacing;
mod passwords;
mod pieces;
#[cfg(feature = "cli")]
mod proxy;
mod request_body;
mod request_line;
mod response;
mod route;
mod router;
mod server;
mod settings;
mod snapshot;
#[cfg(feature = "cli")]
mod startup;
mod stats;
mod status;
mod store_metrics;
#[cfg(feature = "tls")]
mod tls;
mod transaction;
mod turns;
mod waiting;
mod wake_batch;
mod workers;
mod write_timeout;

pub use cors::Cors;
#[cfg(feature = "cli")]
pub(crate) use hosts::HostWhitelist;
pub use limits::Limits;
#[cfg(feature = "cli")]
pub(crate) use listener::{Listener, Protocol, widen_backlog};
#[cfg(feature = "cli")]
pub(crate) use proxy::{EventDecoder, ProxyConfig, parse_url, run as run_proxy};
pub use server::{Running, Server, Stopper};
#[cfg(feature = "cli")]
pub(crate) use startup::Startup;
#[cfg(feature = "tls")]
pub use tls::Tls;
