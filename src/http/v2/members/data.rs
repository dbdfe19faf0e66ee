//! Members of the cluster as the API presents them, and changes of the membership.
//!
//! A store without a cluster is presented as the only member and the leader of a cluster of its own.

use std::time::Duration;

use crate::base::model::ids::MemberId;
#[cfg(feature = "cluster")]
use crate::consensus::net::{RejectedConnections, Rejection};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::transport::response::ApiResponse;
use crate::store::Store;

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(in crate::http) struct MemberEntry {
    pub(in crate::http) id: MemberId,
    /// Empty until the member has started for the first time.
    pub(in crate::http) name: String,
    pub(in crate::http) peer_urls: Vec<String>,
    pub(in crate::http) client_urls: Vec<String>,
    /// Number of committed log entries that the member lacks, if this member knows it.
    pub(in crate::http) lag: Option<u64>,
    pub(super) is_voter: bool,
    /// Whether it is this member, or connected to this member.
    pub(super) is_reachable: bool,
}

/// The members and the leader, as this member knows them.
#[derive(Clone, Debug)]
pub(in crate::http) struct Membership {
    /// Sorted by id.
    pub(in crate::http) members: Vec<MemberEntry>,
    pub(in crate::http) leader: Option<MemberId>,
    /// Time since `leader` last changed. `None` without a cluster: the leader never changed.
    pub(in crate::http) leader_for: Option<Duration>,
}

/// A requested change of the membership.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "cluster"), allow(dead_code, reason = "without clusters, every change is refused"))]
pub(super) enum MemberChange {
    Add {
        peer_urls: Vec<String>,
    },
    Remove(MemberId),
    Update {
        member: MemberId,
        peer_urls: Vec<String>,
    },
    /// Transfers leadership. `None` leaves the choice to the leader.
    Transfer(Option<MemberId>),
}

impl Membership {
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
                leader_for: Some(cluster.leader_for()),
            };
        }
        let (id, info) = (context.member_id(), context.info());
        let member = MemberEntry {
            id,
            name: info.name.clone(),
            peer_urls: info.peer_urls.clone(),
            client_urls: info.client_urls.clone(),
            lag: Some(0),
            is_voter: true,
            is_reachable: true,
        };
        Self { members: vec![member], leader: Some(id), leader_for: None }
    }

    pub(in crate::http) fn member(&self, id: MemberId) -> Option<&MemberEntry> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// Returns all members, including the absent standbys that [`Membership::of`] hides from clients.
pub(super) fn all_members(context: &ApiContext) -> Vec<MemberEntry> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = context.store().cluster() {
        let entry = |member| cluster_member(context, cluster.peer_url_scheme(), member);
        return cluster.members().into_iter().map(entry).collect();
    }
    Membership::of(context).members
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

/// Result of a change of the membership, with the id of an added member.
type Changed = Result<Option<MemberId>, Error>;

/// Changes the membership. The outer error says that no thread can be started; the inner one is the store's.
#[cfg(feature = "cluster")]
pub(super) async fn change_members(
    context: &ApiContext,
    change: MemberChange,
) -> Result<Changed, ApiResponse> {
    use axum::http::StatusCode;

    let Some(cluster) = context.store().cluster() else { return Ok(Err(Error::Alone)) };
    let cluster = cluster.failing_fast();
    let change = move || match change {
        MemberChange::Add { peer_urls } => cluster.add("", addresses(&peer_urls)).map(Some),
        MemberChange::Remove(member) => cluster.remove(member).map(|()| None),
        MemberChange::Update { member, peer_urls } => {
            cluster.set_addresses(member, addresses(&peer_urls)).map(|()| None)
        }
        MemberChange::Transfer(successor) => cluster.transfer(successor).map(|()| None),
    };
    // These calls block until the change is complete.
    let changed = context.threads().run(change).await;
    changed.map_err(|error| {
        crate::http::transport::response::message(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    })
}

#[cfg(not(feature = "cluster"))]
#[allow(clippy::unused_async, reason = "the same signature as with the feature `cluster`")]
pub(super) async fn change_members(_: &ApiContext, _: MemberChange) -> Result<Changed, ApiResponse> {
    Ok(Err(Error::Alone))
}

/// Number of rejected connections and of bad messages at the port for members. `None` without a cluster.
#[cfg(feature = "cluster")]
pub(in crate::http) fn rejected_connections(store: &Store) -> Option<(u64, u64)> {
    let rejected = store.cluster()?.rejected_connections();
    let is_bad_message = |entry: &&RejectedConnections| entry.rejection == Rejection::Nonsense;
    let (bad_messages, connections): (Vec<_>, Vec<_>) = rejected.iter().partition(is_bad_message);
    let sum = |entries: Vec<&RejectedConnections>| entries.iter().map(|entry| entry.count).sum();
    Some((sum(connections), sum(bad_messages)))
}

#[cfg(not(feature = "cluster"))]
pub(in crate::http) fn rejected_connections(_: &Store) -> Option<(u64, u64)> {
    None
}

/// Removes the scheme of each URL, as in `127.0.0.1:7001`: members speak no HTTP with each other.
#[cfg(feature = "cluster")]
fn addresses(urls: &[String]) -> Vec<String> {
    urls.iter().map(|url| url.split_once("://").map_or(url.as_str(), |(_, rest)| rest).to_owned()).collect()
}
