//! Maps the path of a request to a [`Route`], which selects the handler.

use std::borrow::Cow;

use axum::http::Method;

use crate::compat::url;

/// The API endpoint that a request addresses. A byte slice in a variant is the percent-decoded path after the
/// endpoint's prefix: for example, `/v2/keys/a/b` becomes `Keys(b"/a/b")`.
#[derive(Clone, Debug)]
pub(crate) enum Route<'a> {
    Keys(&'a [u8]),
    Members(&'a [u8]),
    Auth(&'a [u8]),
    History(&'a [u8]),
    Revert(&'a [u8]),
    Settings(&'a [u8]),
    Verdict(&'a [u8]),
    Queues(&'a [u8]),
    Tasks(&'a [u8]),
    Snapshot,
    Transaction,
    Undo,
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
#[derive(Clone, Debug)]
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

/// Builds a route from the rest of the path.
type RouteWithArgument = fn(&[u8]) -> Route<'_>;

/// The routes that take the rest of the path as an argument, which is usually a key. They are tried in this
/// order, so the most frequent one comes first.
const ROUTES_WITH_ARGUMENT: &[(&str, RouteWithArgument)] = &[
    ("/v2/keys", |key| Route::Keys(key)),
    ("/v2/members", |rest| Route::Members(rest)),
    ("/v2/auth", |rest| Route::Auth(rest)),
    ("/spinney/v1/history", |key| Route::History(key)),
    ("/spinney/v1/revert", |key| Route::Revert(key)),
    ("/spinney/v1/settings", |key| Route::Settings(key)),
    ("/spinney/v1/verdict", |key| Route::Verdict(key)),
    ("/spinney/v1/queues", |key| Route::Queues(key)),
    ("/spinney/v1/tasks", |key| Route::Tasks(key)),
    ("/livez", |check| Route::Probe(Probe::Liveness, check)),
    ("/readyz", |check| Route::Probe(Probe::Readiness, check)),
    #[cfg(feature = "ui")]
    ("/spinney/v1/nodes", |key| Route::Browse(Browse::Nodes(key))),
    #[cfg(feature = "ui")]
    ("/spinney/v1/search", |key| Route::Browse(Browse::Search(key))),
    #[cfg(feature = "ui")]
    ("/spinney/v1/edits", |key| Route::Browse(Browse::Edits(key))),
    #[cfg(feature = "ui")]
    ("/spinney/v1/locks", |key| Route::Browse(Browse::Locks(key))),
];

/// The routes that take no argument in their path.
const EXACT_ROUTES: &[(&str, Route<'static>)] = &[
    ("/spinney/v1/snapshot", Route::Snapshot),
    ("/spinney/v1/txn", Route::Transaction),
    ("/spinney/v1/undo", Route::Undo),
    ("/spinney/v1/leader", Route::Leader),
    ("/spinney/v1/mirror", Route::Mirror),
    ("/spinney/v1/status", Route::Status(StatusRoute::MemberStatus)),
    ("/v2/machines", Route::Status(StatusRoute::Machines)),
    ("/v2/stats/self", Route::Status(StatusRoute::OwnStats)),
    ("/v2/stats/store", Route::Status(StatusRoute::StoreStats)),
    ("/v2/stats/leader", Route::Status(StatusRoute::LeaderStats)),
    ("/version", Route::Status(StatusRoute::Version)),
    ("/health", Route::Status(StatusRoute::Health)),
    ("/metrics", Route::Metrics),
    #[cfg(feature = "ui")]
    ("/spinney/v1/review", Route::Browse(Browse::Review)),
    #[cfg(feature = "ui")]
    ("/spinney/v1/changes", Route::Browse(Browse::Changes)),
    #[cfg(feature = "ui")]
    ("/spinney/v1/cluster", Route::Browse(Browse::Cluster)),
    #[cfg(feature = "ui")]
    ("/spinney/v1/whoami", Route::Browse(Browse::Whoami)),
];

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

        for (prefix, route_with) in ROUTES_WITH_ARGUMENT {
            if let Some(rest) = path.strip_prefix(prefix.as_bytes())
                && (rest.is_empty() || rest.starts_with(b"/"))
            {
                return route_with(rest);
            }
        }
        match EXACT_ROUTES.iter().find(|(exact, _)| exact.as_bytes() == path) {
            Some((_, route)) => route.clone(),
            #[cfg(feature = "v3")]
            None if crate::http::v3::has_path(path) => Self::V3,
            None => Self::Unknown,
        }
    }

    /// Returns true if [`Cors::Any`](crate::http::Cors::Any) opens this route to web pages of every origin. A
    /// page of another origin may use the remaining routes only if its origin is explicitly listed.
    ///
    /// This list exists for compatibility with etcd. Do not add a new route to it.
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
                | Self::Undo
                | Self::Snapshot
                | Self::Transaction
                | Self::Mirror
        )
    }
}

#[cfg(all(test, feature = "ui"))]
mod tests {
    use super::*;

    #[test]
    fn the_surface_of_routes_is_as_listed() {
        let describe = |path: &str, argument: &str| {
            let is_open = Route::of(&Method::GET, path.as_bytes()).is_open_to_all_pages();
            format!("{path}{argument}{}", if is_open { "; open to the pages of other sites" } else { "" })
        };
        let with_argument = ROUTES_WITH_ARGUMENT.iter().map(|(prefix, _)| describe(prefix, "[/...]"));
        let exact = EXACT_ROUTES.iter().map(|(path, _)| describe(path, ""));

        let heading = "The routes of the HTTP server, without the v3 API and the files of the web page.";
        crate::test_surface::compare("routes.txt", heading, with_argument.chain(exact).collect());
    }
}
