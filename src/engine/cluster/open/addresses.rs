//! The addresses that a member publishes.

use std::net::SocketAddr;

use crate::base::model::entry::MemberAddresses;
use crate::base::options::ADVERTISE;
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::error::Error;

/// Returns the name and addresses that this member publishes to the cluster. The peer addresses come from the
/// option `advertise`, or else from this member's entries in `peers`, or else from its listener's `address`.
pub(super) fn own_addresses(cluster: &ClusterConfig, address: SocketAddr) -> Result<MemberAddresses, Error> {
    let mut peer_addresses: Vec<String> =
        cluster.advertise.iter().map(|address| without_scheme(address).to_owned()).collect();
    if peer_addresses.is_empty() {
        peer_addresses = configured_addresses(cluster, &cluster.name);
    }
    if peer_addresses.is_empty() {
        if address.ip().is_unspecified() {
            let reason =
                format!("is missing: peers cannot connect to {address}, which stands for all addresses");
            return Err(Error::invalid_option(ADVERTISE, reason));
        }
        peer_addresses.push(address.to_string());
    }
    Ok(MemberAddresses {
        name: cluster.name.clone(),
        peer_addresses,
        client_addresses: cluster.client_urls.clone(),
    })
}

/// Returns the addresses that the option `peers` lists for the member `name`.
pub(super) fn configured_addresses(cluster: &ClusterConfig, name: &str) -> Vec<String> {
    let of_member = cluster.peers.iter().filter(|(member, _)| member == name);
    of_member.map(|(_, address)| without_scheme(address).to_owned()).collect()
}
