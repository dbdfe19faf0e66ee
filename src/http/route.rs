//! Maps the path of a request to a [`Route`], which selects the handler.

use std::borrow::Cow;

use axum::http::Method;

use crate::compat::url;

/// The API endpoint that a request addresses. A byte slice in a variant is the percent-decoded path after the
/// endpoint's prefix: for example, `/v2/keys/a/b` becomes `Keys(b"/a/b")`.
#[derive(Debug)]
pub(crate) enum Route<'a> {
    Keys(&'a [u8]),
    Members(&'a [u8]),
    Auth(&'a [u8]),
    History(&'a [u8]),
    Revert(&'a [u8]),
    Settings(&'a [u8]),
    Verdict(&'a [u8]),
    Snapshot,
    Transaction,
    Leader,
    Mirror,
    Metrics,
    Probe(Probe, &'a [u8]),
    Status(StatusRoute),
    #[cfg(feature = "ui")]
    Browse(Browse<'a>),
    #[cfg(feature = "v3")]
    V3,
    /// A path that contains `.`, `..` or `//`. The client is redirected to the normalized path in the field.
    Unclean(Vec<u8>),
    /// The request's path is a single `*`, as in `OPTIONS * HTTP/1.1`.
    Asterisk,
    Unknown,
}

/// The endpoints `/livez` and `/readyz`, which [`probes`](super::routes::probes) serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Liveness,
    Readiness,
}

/// The read-only monitoring endpoints, which [`status`](super::routes::status) serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusRoute {
    Machines,
    OwnStats,
    StoreStats,
    LeaderStats,
    Version,
    Health,
    MemberStatus,
}

/// The endpoints from which the web page loads its data. [`browse`](super::ui::browse) serves them.
#[cfg(feature = "ui")]
#[derive(Debug)]
pub(crate) enum Browse<'a> {
    Nodes(&'a [u8]),
    Search(&'a [u8]),
    Locks(&'a [u8]),
    Edits(&'a [u8]),
    Review,
    Changes,
    Cluster,
    Whoami,
}

impl<'a> Route<'a> {
    /// Returns the route for a request whose percent-decoded path is `path`.
    pub(crate) fn of(method: &Method, path: &'a [u8]) -> Self {
        if path == b"*" {
            return Self::Asterisk;
        }
        if method != Method::CONNECT
            && let Cow::Owned(clean) = url::clean_path(path)
        {
            return Self::Unclean(clean);
        }

        // These routes take the rest of the path as an argument, which is usually a key.
        let below = |prefix: &[u8]| {
            path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
        };
        let route = below(b"/v2/keys")
            .map(Self::Keys)
            .or_else(|| below(b"/v2/members").map(Self::Members))
            .or_else(|| path.strip_prefix(b"/v2/auth").map(Self::Auth))
            .or_else(|| below(b"/spinney/v1/history").map(Self::History))
            .or_else(|| below(b"/spinney/v1/revert").map(Self::Revert))
            .or_else(|| below(b"/spinney/v1/settings").map(Self::Settings))
            .or_else(|| below(b"/spinney/v1/verdict").map(Self::Verdict))
            .or_else(|| below(b"/livez").map(|check| Self::Probe(Probe::Liveness, check)))
            .or_else(|| below(b"/readyz").map(|check| Self::Probe(Probe::Readiness, check)));
        #[cfg(feature = "ui")]
        let route = route
            .or_else(|| below(b"/spinney/v1/nodes").map(Browse::Nodes).map(Self::Browse))
            .or_else(|| below(b"/spinney/v1/search").map(Browse::Search).map(Self::Browse))
            .or_else(|| below(b"/spinney/v1/edits").map(Browse::Edits).map(Self::Browse))
            .or_else(|| below(b"/spinney/v1/locks").map(Browse::Locks).map(Self::Browse));
        route.unwrap_or_else(|| Self::of_exact_path(path))
    }

    /// Looks up `path` among the routes that take no argument in their path.
    fn of_exact_path(path: &[u8]) -> Self {
        match path {
            b"/spinney/v1/snapshot" => Self::Snapshot,
            b"/spinney/v1/txn" => Self::Transaction,
            b"/spinney/v1/leader" => Self::Leader,
            b"/spinney/v1/mirror" => Self::Mirror,
            b"/spinney/v1/status" => Self::Status(StatusRoute::MemberStatus),
            b"/v2/machines" => Self::Status(StatusRoute::Machines),
            b"/v2/stats/self" => Self::Status(StatusRoute::OwnStats),
            b"/v2/stats/store" => Self::Status(StatusRoute::StoreStats),
            b"/v2/stats/leader" => Self::Status(StatusRoute::LeaderStats),
            b"/version" => Self::Status(StatusRoute::Version),
            b"/health" => Self::Status(StatusRoute::Health),
            b"/metrics" => Self::Metrics,
            #[cfg(feature = "ui")]
            b"/spinney/v1/review" => Self::Browse(Browse::Review),
            #[cfg(feature = "ui")]
            b"/spinney/v1/changes" => Self::Browse(Browse::Changes),
            #[cfg(feature = "ui")]
            b"/spinney/v1/cluster" => Self::Browse(Browse::Cluster),
            #[cfg(feature = "ui")]
            b"/spinney/v1/whoami" => Self::Browse(Browse::Whoami),
            #[cfg(feature = "v3")]
            _ if crate::http::v3::has_path(path) => Self::V3,
            _ => Self::Unknown,
        }
    }

    /// Returns true if [`Cors::Any`](crate::http::Cors::Any) opens this route to web pages of every origin. A
    /// page of another origin may use the remaining routes only if its origin is explicitly listed.
    ///
    /// This list exists for compatibility with etcd and with earlier versions. Do not add a new route to it.
    pub(crate) fn is_open_to_all_pages(&self) -> bool {
        use StatusRoute::{Health, LeaderStats, Machines, MemberStatus, OwnStats, StoreStats, Version};
        matches!(
            self,
            Self::Keys(_)
                | Self::Members(_)
                | Self::Auth(_)
                | Self::History(_)
                | Self::Revert(_)
                | Self::Settings(_)
                | Self::Transaction
                | Self::Leader
                | Self::Metrics
                | Self::Status(
                    Machines | OwnStats | StoreStats | LeaderStats | Version | Health | MemberStatus
                )
                | Self::Unclean(_)
                | Self::Asterisk
                | Self::Unknown
        )
    }

    /// Returns true if this route's responses contain the store's change indexes. Clients must not see index
    /// 0, so the router initializes a new store before it calls the handler of such a route.
    pub(crate) fn shows_indexes(&self) -> bool {
        matches!(
            self,
            Self::Keys(_)
                | Self::History(_)
                | Self::Revert(_)
                | Self::Snapshot
                | Self::Transaction
                | Self::Mirror
        )
    }
}
