//! Members of the cluster as the API presents them, and changes of the membership.
//!
//! A store without a cluster is presented as the only member and the leader of a cluster of its own.

use std::time::Duration;

use crate::base::model::ids::MemberId;
#[cfg(feature = "cluster")]
use crate::consensus::net::{RejectedConnections, Rejection};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::own_thread::SpawnError;
use crate::store::Store;

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(in crate::http) struct MemberEntry {
    pub(in crate::http) id: MemberId,
    /// Empty until the member has started for the first time.
    pub(in crate::http) name: String,
    pub(in crate::http) peer_urls: Vec<String>,
    pub(in crate::http) client_urls: Vec<String>,
    /// How many committed log entries the member is behind. `None` if the local member does not know.
    pub(in crate::http) lag: Option<u64>,
    pub(in crate::http) is_voter: bool,
    /// True if this entry describes the local member, or a member that is connected to it.
    pub(super) is_reachable: bool,
}

/// The cluster's members and its leader, as the local member currently sees them.
#[derive(Clone, Debug)]
pub(in crate::http) struct MembersAndLeader {
    /// Sorted by id.
    pub(in crate::http) members: Vec<MemberEntry>,
    pub(in crate::http) leader: Option<MemberId>,
    /// Time since `leader` last changed. `None` for a store without a cluster, which is always its own
    /// leader.
    pub(in crate::http) time_since_election: Option<Duration>,
}

/// A requested change of the membership.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "cluster"), allow(dead_code, reason = "without clusters, every change is refused"))]
pub(in crate::http) enum MemberChange {
    Add {
        peer_urls: Vec<String>,
    },
    #[cfg(feature = "v3")]
    Promote(MemberId),
    Remove(MemberId),
    Update {
        member: MemberId,
        peer_urls: Vec<String>,
    },
    /// Transfers leadership to the given member. With `None`, the current leader chooses its successor.
    Transfer(Option<MemberId>),
}

impl MembersAndLeader {
    pub(in crate::http) fn of(context: &ApiContext) -> Self {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = context.store().cluster() {
            return Self {
                members: cluster
                    .members_for_clients()
                    .into_iter()
                    .map(|member| cluster_member(context, cluster.peer_url_scheme(), member))
                    .collect(),
                leader: cluster.leader(),
                time_since_election: Some(cluster.time_since_election()),
            };
        }

        let id = context.member_id();
        let info = context.info();
        let member = MemberEntry {
            id,
            name: info.name.clone(),
            peer_urls: info.peer_urls.clone(),
            client_urls: info.client_urls.clone(),
            lag: Some(0),
            is_voter: true,
            is_reachable: true,
        };
        Self { members: vec![member], leader: Some(id), time_since_election: None }
    }

    pub(in crate::http) fn member(&self, id: MemberId) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Returns all members. Unlike [`MembersAndLeader::of`], this includes standbys (non-voting spare members)
/// that are currently absent.
pub(super) fn all_members(context: &ApiContext) -> Vec<MemberEntry> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = context.store().cluster() {
        let entry = |member| cluster_member(context, cluster.peer_url_scheme(), member);
        return cluster.members().into_iter().map(entry).collect();
    }
    MembersAndLeader::of(context).members
}

/// Whether the cluster has a member with this id, even an absent standby that is not listed to clients.
pub(in crate::http) fn is_member(context: &ApiContext, id: MemberId) -> bool {
    all_members(context).iter().any(|member| member.id == id)
}

#[cfg(feature = "cluster")]
fn cluster_member(context: &ApiContext, scheme: &str, member: crate::store::MemberInfo) -> MemberEntry {
    let mut client_urls = member.client_urls;
    if client_urls.is_empty() && member.id == context.member_id() {
        // This member has not yet told the cluster its URLs.
        client_urls.clone_from(&context.info().client_urls);
    }
    let peer_urls = member.peer_addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
    MemberEntry {
        id: member.id,
        name: member.name,
        peer_urls,
        client_urls,
        lag: member.lag,
        is_voter: member.is_voter,
        is_reachable: member.is_reachable,
    }
}

/// The result of a membership change. On success, contains the new member's id if one was added.
type MemberChangeResult = Result<Option<MemberId>, Error>;

/// Changes the membership, and waits for the change to complete on a separate thread. The outer `Err` means
/// that the thread cannot be started. The inner result is the outcome of the change.
#[cfg(feature = "cluster")]
pub(in crate::http) async fn change_members(
    context: &ApiContext,
    change: MemberChange,
) -> Result<MemberChangeResult, SpawnError> {
    let Some(cluster) = context.store().cluster() else { return Ok(Err(Error::Alone)) };
    let cluster = cluster.failing_fast();
    let change = move || match change {
        MemberChange::Add { peer_urls } => cluster.add("", addresses(&peer_urls)).map(Some),
        #[cfg(feature = "v3")]
        MemberChange::Promote(member) => cluster.promote(member).map(|()| None),
        MemberChange::Remove(member) => cluster.remove(member).map(|()| None),
        MemberChange::Update { member, peer_urls } => {
            cluster.set_addresses(member, addresses(&peer_urls)).map(|()| None)
        }
        MemberChange::Transfer(successor) => cluster.transfer(successor).map(|()| None),
    };

    // These calls block until the change is complete.
    context.threads().run(change).await
}

#[cfg(not(feature = "cluster"))]
#[allow(clippy::unused_async, reason = "the same signature as with the feature `cluster`")]
pub(in crate::http) async fn change_members(
    _: &ApiContext,
    _: MemberChange,
) -> Result<MemberChangeResult, SpawnError> {
    Ok(Err(Error::Alone))
}

/// Returns two counters of the peer port: the rejected connections, and the invalid messages. Returns `None`
/// for a store without a cluster.
#[cfg(feature = "cluster")]
pub(in crate::http) fn rejected_connections(store: &Store) -> Option<(u64, u64)> {
    let rejected = store.cluster()?.rejected_connections();
    let mut connections = 0;
    let mut bad_messages = 0;
    for RejectedConnections { rejection, count, .. } in rejected {
        if rejection == Rejection::Nonsense {
            bad_messages += count;
        } else {
            connections += count;
        }
    }
    Some((connections, bad_messages))
}

#[cfg(not(feature = "cluster"))]
pub(in crate::http) fn rejected_connections(_: &Store) -> Option<(u64, u64)> {
    None
}

/// Converts peer URLs to plain addresses such as `127.0.0.1:7001`. The scheme is dropped because members do
/// not use HTTP among themselves.
#[cfg(feature = "cluster")]
fn addresses(urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| url.split_once("://").map_or(url.as_str(), |(_, rest)| rest).to_owned()).collect()
}
