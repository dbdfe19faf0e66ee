//! Determines a member's cluster id, member id and published addresses, from its data directory or from its
//! config.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::model::entry::{EntryId, HardState, MemberAddresses, Membership};
use crate::base::model::ids::{ClusterId, MemberId, Term};
use crate::base::options::{ADVERTISE, DIR};
use crate::consensus::raft::is_initial_member;
use crate::consensus::wal::{Disk, Identity, Recovery, saved_hard_state};
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::engine::cluster::first_start::Start;
use crate::engine::ids::{FIRST_MEMBER, random_cluster};
use crate::error::Error;
use crate::lineage::JoinConfig;
use crate::state::replica::{Replica, StartMode};

/// Key-derivation context of cluster ids. The rest of the input is the initial members and the cluster token.
const CLUSTER_ID_CONTEXT: &str = "spinney cluster id, version 1";

/// Returns how the member on `disk` starts, if its options say `start`.
pub(super) fn start_for(disk: &Arc<dyn Disk>, start: &Start) -> Result<Start, Error> {
    let Start::FoundOrJoin { addresses, wait } = start else { return Ok(start.clone()) };

    // A founder that has joined knows that its cluster exists. So it must never create another, and needs
    // `addresses` like any other member if the cluster has removed it since.
    let identity = Recovery::scan(Arc::clone(disk))?.identity();
    if identity.is_some_and(|identity| !is_initial_member(identity.member)) {
        return Ok(Start::Join { addresses: addresses.clone(), wait: Some(*wait) });
    }
    Ok(start.clone())
}

/// Returns the identity of the member that owns the directory, or `None` if the directory is to be treated as
/// new. A leftover log without entries is then deleted, here or after the join.
pub(super) fn existing_member(
    disk: &Arc<dyn Disk>,
    cluster: &ClusterConfig,
) -> Result<Option<Identity>, Error> {
    let recovery = Recovery::scan(Arc::clone(disk))?;
    let Some(existing) = recovery.identity() else { return Ok(None) };
    let has_entries = recovery.last() != EntryId::default();

    // This member was added to a cluster, but its first start failed before it received any data. Join again,
    // because the cluster may have removed it since.
    let has_joined = !is_initial_member(existing.member);
    let must_join = matches!(cluster.start, Start::Join { .. });
    let may_join = must_join || cluster.waits_for_peers().is_some();
    if has_joined && may_join && recovery.has_no_entries() {
        // The member may get the same id again, and then needs its hard state. With `join`, the log stays until
        // the cluster has responded. With `peers`, the member may first have to wait as an initial member,
        // which needs a log of its own.
        if !must_join {
            if let Some(state) = recovery.hard_state() {
                saved_hard_state::write(disk, existing, state)?;
            }
            recovery.discard_replaced()?;
        }
        return Ok(None);
    }
    if has_entries || has_joined {
        return Ok(Some(existing));
    }

    // From here on, the directory belongs to one of the cluster's initial members, and its log contains no
    // entries.
    let refuse = |reason: &str| Error::invalid_option(DIR, reason);
    if must_join {
        // Refuse the option `join` with this directory, because it would keep the old member id. The log may
        // be empty because the disk was lost, while the cluster still relies on entries that were
        // acknowledged under that id.
        return Err(refuse(
            "belongs to an initial member without entries, and holds no keys: empty the directory to join as a new member",
        ));
    }

    // A log without entries does not contain the membership, so the config must list the same initial members
    // as before.
    let (identity, start_mode) = initial_members(cluster, &MemberAddresses::default());
    let is_alone = matches!(start_mode, StartMode::NewCluster(_));
    let HardState { term, min_log_position, .. } = recovery.hard_state().unwrap_or_default();
    if !is_alone && identity == existing {
        return Ok(Some(identity));
    }

    // The identity in this empty log does not follow from the config, so discard the log and start afresh.
    // That is allowed if the cluster never started, or if this member now runs alone and so gets a new
    // cluster id.
    let has_started = term.max(min_log_position.term) > Term::default();
    if !recovery.is_empty() || has_started && !is_alone {
        return Err(refuse(
            "belongs to a cluster that has started with other initial members, or with another token",
        ));
    }
    recovery.discard_empty()?;
    Ok(None)
}

/// Fails if the configured `name` belongs to a different member than the one that owns the directory.
///
/// That happens when directories are mixed up or copied. This process would then take the identity of the
/// directory's owner, which may still be running. Changing to a name that no member uses is allowed.
pub(super) fn check_name(replica: &Replica, name: &str) -> Result<(), Error> {
    let local = replica.identity().member;
    let members = &replica.raft().membership().contacts;
    let has_name = |member: &MemberId| members.get(member).is_some_and(|known| known.name == name);
    let Some(own) = members.get(&local) else { return Ok(()) };
    let is_renamed = !own.name.is_empty() && own.name != name;
    if !is_renamed || !members.keys().any(has_name) {
        return Ok(());
    }

    let reason = format!(
        "belongs to member {own}, and not to {name}, another member of its cluster: set the name {own}, or use the \
         directory of {name}",
        own = own.name
    );
    Err(Error::invalid_option(DIR, reason))
}

/// Returns the options with which the member on `disk` finds its cluster.
pub(super) fn join_config(disk: &dyn Disk, cluster: &ClusterConfig) -> JoinConfig {
    let peers = match initial_members(cluster, &MemberAddresses::default()) {
        (identity, StartMode::Bootstrap(members)) => Some((identity, members)),
        _ => None,
    };
    let join = cluster.start.join_addresses().iter().map(|address| without_scheme(address).to_owned());
    JoinConfig {
        name: cluster.name.clone(),
        directory: disk.path(""),
        peers,
        join: join.collect(),
        waits_for_peers: cluster.waits_for_peers().is_some(),
        needs_all_peers: cluster.needs_all_peers,
    }
}

/// Derives this member's identity and the initial membership from the option `peers`. Initial members with
/// the same config derive the same cluster id and member ids, without talking to each other.
pub(super) fn initial_members(cluster: &ClusterConfig, addresses: &MemberAddresses) -> (Identity, StartMode) {
    let mut names: Vec<&str> = cluster.start.peers().iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    if names.len() <= 1 {
        // A member that starts alone uses a random cluster id, because nobody else has to derive it. That is
        // safer: if the disk is lost, the next start creates a cluster with a new id, and members that joined
        // the old cluster cannot mistake it for theirs.
        let identity = Identity { cluster: random_cluster(), member: FIRST_MEMBER };
        let members = Membership::initial([(FIRST_MEMBER, addresses.clone())]);
        return (identity, StartMode::NewCluster(members));
    }

    // Number the members in the order of their names, and hash the token, names and addresses into the
    // cluster id.
    let mut hash = blake3::Hasher::new_derive_key(CLUSTER_ID_CONTEXT);
    let mut add = |text: &str| {
        // Hash the length too, so that `["ab", "c"]` and `["a", "bc"]` give different ids.
        hash.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
    };
    add(&cluster.token);
    let mut members = Vec::new();
    let mut local = FIRST_MEMBER;
    for (id, name) in (FIRST_MEMBER.get()..).zip(names) {
        let peer_addresses = configured_addresses(cluster, name);
        add(name);
        for address in &peer_addresses {
            add(address);
        }
        if name == cluster.name {
            local = MemberId::new(id);
        }
        // Leave the client addresses empty. All initial members must derive exactly the same membership, and
        // each knows only its own client addresses, so it publishes them later.
        let addresses =
            MemberAddresses { name: name.to_owned(), peer_addresses, ..MemberAddresses::default() };
        members.push((MemberId::new(id), addresses));
    }

    let mut id = [0; 16];
    id.copy_from_slice(&hash.finalize().as_bytes()[..16]);
    let identity = Identity { cluster: ClusterId::new(u128::from_le_bytes(id)), member: local };
    (identity, StartMode::Bootstrap(Membership::initial(members)))
}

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
        stays_learner: false,
    })
}

/// Returns the addresses that the option `peers` lists for the member `name`.
pub(super) fn configured_addresses(cluster: &ClusterConfig, name: &str) -> Vec<String> {
    let of_member = cluster.start.peers().iter().filter(|(member, _)| member == name);
    of_member.map(|(_, address)| without_scheme(address).to_owned()).collect()
}
