//! An etcd process in v2 mode, if etcd is installed.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use crate::support::addresses::{free_address, own_host};
use crate::support::http_client::Client;

/// An etcd process, which ends when this is dropped.
pub(crate) struct Etcd {
    process: Child,
    pub(crate) address: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Etcd {
    /// Starts etcd on free ports. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        let (host, directory) = (own_host(), crate::support::directory());
        let (address, peer) = (free_address(&host), free_address(&host));
        let (client_url, peer_url) = (format!("http://{address}"), format!("http://{peer}"));
        let process = Command::new("etcd")
            .args(["--enable-v2", "--logger", "zap", "--log-level", "error", "--name", "peer"])
            .arg("--data-dir")
            .arg(directory.path().join("data"))
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("peer={peer_url}")])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let etcd = Self { process, address, _directory: directory };
        crate::support::wait_until("etcd is ready", || {
            let response = Client::new(address).and_then(|mut client| client.call("GET", "/health", None));
            response.is_ok_and(|reply| reply.head.status == 200)
        });
        Some(etcd)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
