//! Decides whether a server may join. This matters because a member receives all data, including the password
//! hashes of users.
//!
//! | the server presents | clients need no password | clients are authenticated |
//! | --- | --- | --- |
//! | the secret | it may join | it may join |
//! | only a certificate | it may join if the certificate names all its hosts | likewise, but it may only replace a member on a host that the certificate names |
//! | nothing | it may join | only if `root` has added its address |
//!
//! A member may connect from another host than its own, and so can move, unless it is already connected with a
//! certificate for its own host.

use crate::base::model::entry::MemberAddresses;
use crate::base::model::key::{AUTH_ENABLED, Key};
use crate::base::options::SECRET_FILE;
use crate::consensus::net::{Credential, JoinRequest, PeerCertificate};
use crate::engine::cluster::join_place::{JoinPlace, shares_address};
use crate::engine::cluster::local::LocalMember;

/// Checks that `server` is authorized to join, as a new member or in place of an existing one, as `place`
/// says. The error is the message for the server's operator.
pub(super) fn check(
    local: &LocalMember,
    server: &MemberAddresses,
    place: JoinPlace,
    request: &JoinRequest,
) -> Result<(), String> {
    match request.credential() {
        Credential::Secret => Ok(()),
        Credential::Certificate(certificate) => {
            check_own_hosts(server, certificate)?;
            check_replaced_host(local, place, certificate)
        }
        Credential::None if !authenticates_clients(local) || was_added_by_root(local, server, place) => {
            Ok(())
        }
        Credential::None => Err(how_to_add(local, server, place)),
    }
}

/// Returns true if a joining server may evict stopped members that used its addresses: it presented the
/// cluster secret or a certificate, or authentication is off. A server that is admitted only because `root`
/// added it in advance may not, because that permission covers only its own entry.
pub(super) fn is_trusted(local: &LocalMember, request: &JoinRequest) -> bool {
    !matches!(request.credential(), Credential::None) || !authenticates_clients(local)
}

/// Requires that the certificate names every host that the joining server advertises. If one host were
/// enough, the server could list the address of another member beside its own, and take that member's entry.
fn check_own_hosts(server: &MemberAddresses, certificate: &PeerCertificate) -> Result<(), String> {
    if server.peer_addresses.is_empty() {
        return Err("the new member has no address: give it one that its certificate names".to_owned());
    }
    match server.peer_addresses.iter().find(|address| !certificate.names_host_of(address)) {
        None => Ok(()),
        Some(address) => Err(format!(
            "the certificate of the new member does not name the host of its address {address}: use a certificate with \
             that host in subjectAltName, or advertise an address that the certificate names"
        )),
    }
}

/// A joining server replaces the member with the same name. When authentication is enabled, only `root` may
/// remove members, so this checks that the replaced member is on a host that the server's certificate names.
fn check_replaced_host(
    local: &LocalMember,
    place: JoinPlace,
    certificate: &PeerCertificate,
) -> Result<(), String> {
    let Some(member) = place.replaced() else { return Ok(()) };
    let replaced = &local.replica.raft().membership().contacts[&member];
    let is_same_host = replaced.peer_addresses.iter().any(|address| certificate.names_host_of(address));
    if is_same_host || !authenticates_clients(local) {
        return Ok(());
    }
    Err(format!(
        "the name {:?} belongs to a member at a host that the certificate of the new member does not name: run \
         `spinney -u root member remove {member}` first, or choose another name",
        replaced.name
    ))
}

/// Returns true if the joining server would take over a learner that an operator added in advance with one of
/// the server's addresses, and that no process has used yet.
fn was_added_by_root(local: &LocalMember, server: &MemberAddresses, place: JoinPlace) -> bool {
    let Some(member) = place.member() else { return false };
    let membership = local.replica.raft().membership();
    membership.learners.contains(&member)
        && membership.contacts.get(&member).is_some_and(|known| shares_address(known, server))
        && !local.is_connected(member)
        && !local.replica.has_seen(member)
}

/// Returns the message that refuses a server without credentials. It lists the commands with which an
/// operator can admit the server.
fn how_to_add(local: &LocalMember, server: &MemberAddresses, place: JoinPlace) -> String {
    let scheme = local.endpoint.url_scheme();
    let name = &server.name;
    let address = server.peer_addresses.first().map_or("HOST:PORT", String::as_str);
    let remove = match place.replaced() {
        Some(member) => format!("`spinney -u root member remove {member}` and "),
        None => String::new(),
    };
    format!(
        "the cluster authenticates its clients, so `root` has to add new members: run \
         {remove}`spinney -u root member add {name} {scheme}://{address}`, then start this member again; or set \
         the same secret for all members ({SECRET_FILE})"
    )
}

/// Whether client authentication is enabled.
fn authenticates_clients(local: &LocalMember) -> bool {
    let key = Key::parse(AUTH_ENABLED).expect("the constant is a valid key");
    local.replica.state().tree().get(&key).is_ok_and(|node| node.value() == b"true")
}
