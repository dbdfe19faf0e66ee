//! The blocking HTTP client with which commands call etcd's v2 API and Spinney's own routes.
//!
//! An *endpoint* is the URL of one server. [`ClusterClient`] offers a method for each API call, and tries the
//! endpoints in turn until one responds. Start reading at [`keys`], and follow a request down the layers:
//!
//! ```text
//!   keys, members, auth, …      requests and responses of the API
//!           │
//!        cluster                 tries one endpoint after the other
//!           │
//!       transport                sends one request to one endpoint, over TCP or TLS
//!           │
//!   request, endpoint, tls, proxies, error
//! ```
//!
//! The requests, their order and the error messages match etcdctl's byte for byte, because scripts depend on
//! them. The exception is the choice of endpoints, which [`cluster`] explains.

mod auth;
mod cluster;
mod endpoint;
mod error;
mod history;
mod keys;
mod members;
mod proxies;
mod queues;
mod request;
mod settings;
mod tls;
mod transport;

pub(crate) use auth::Access;
pub(crate) use cluster::ClusterClient;
#[cfg(feature = "cli")]
pub(crate) use endpoint::with_brackets;
pub(crate) use endpoint::{Credentials, Endpoint};
pub(crate) use error::{ClientError, ErrorBody};
pub(crate) use history::{HistoryResponse, RecordedChange, RevertResponse};
pub(crate) use keys::{
    GetRequest, KeysResponse, NodeRole, PrevExist, PutRequest, RemoveRequest, ResponseNode, Watcher,
};
pub(crate) use members::Member;
pub(crate) use queues::{ListedTask, QueueCounts, TaskChange, TaskField};
pub(crate) use request::{Deadline, Request, Response};
pub(crate) use settings::{ChangeRange, VerdictResponse, whole_directory};
pub(crate) use tls::ClientTlsFiles;
pub(crate) use transport::Transport;
