//! [`RpcClient`]: sends the requests of the [join protocol](super::join_protocol) to other servers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::config::{ClusterConfig, without_scheme};
use super::host::{Host, RpcRequest};
use super::join_protocol::{JoinMessage, JoinRequestBody, JoinResponse};
use crate::base::model::codec;
use crate::consensus::net::{NetConfig, NetError, RemoteIdentity, Secret};

/// The identity of the server, and its response if this version can decode it.
pub(super) type RpcResponse = (RemoteIdentity, Option<JoinResponse>);

/// The timeouts of one RPC.
#[derive(Clone, Copy)]
pub(super) struct RpcTimeouts {
    pub(super) handshake: Duration,
    pub(super) response: Duration,
}

/// Sends RPCs to other servers. The local server need not be a member.
#[derive(Clone)]
pub(super) struct RpcClient {
    pub(super) host: Arc<dyn Host>,
    pub(super) secret: Option<Secret>,
    pub(super) config: NetConfig,
}

impl RpcClient {
    pub(super) fn new(host: &Arc<dyn Host>, cluster: &ClusterConfig) -> Result<Self, NetError> {
        Ok(Self { host: Arc::clone(host), secret: cluster.net_secret()?, config: cluster.net() })
    }

    /// Returns the IP addresses of `address`. One name may stand for all servers of a service.
    pub(super) fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, NetError> {
        self.config.resolver.resolve(without_scheme(address), self.config.connect_timeout, self.config.clock)
    }

    /// Returns the timeouts of a request that is served from memory, and so waits for no commit.
    pub(super) fn short_timeouts(&self) -> RpcTimeouts {
        RpcTimeouts { handshake: self.config.handshake_timeout, response: self.config.handshake_timeout }
    }

    /// Sends a request to the server at `candidate`, one of the IP addresses of `address`.
    pub(super) async fn call_blocking(
        &self,
        address: &str,
        candidate: SocketAddr,
        timeouts: RpcTimeouts,
        body: JoinRequestBody,
    ) -> Result<RpcResponse, NetError> {
        let bytes = codec::encode(&JoinMessage::new(body));
        let request = RpcRequest {
            address: without_scheme(address),
            candidate,
            bytes: &bytes,
            secret: self.secret.as_ref(),
            config: NetConfig {
                handshake_timeout: timeouts.handshake,
                join_timeout: timeouts.response,
                ..self.config.clone()
            },
        };
        let (remote, response) = self.host.call_blocking(request).await?;
        Ok((remote, codec::decode(&response).ok()))
    }

    /// Runs `task` in the background, so that a slow address delays nothing else.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        self.host.spawn("spinney-ask", Box::pin(task))
    }
}
