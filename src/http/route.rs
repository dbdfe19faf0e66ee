//! Routes: the paths of the API, and which of them are open to web pages of all sites.

use std::borrow::Cow;

use axum::http::Method;

use crate::compat::url;

/// Target of a request. A slice is the rest of the decoded path.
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
    Status(Report),
    #[cfg(feature = "ui")]
    Browse(Browse<'a>),
    #[cfg(feature = "v3")]
    V3,
    /// A path with `.`, `..` or `//`. The field is its clean form.
    Unclean(Vec<u8>),
    /// The target `*`.
    Asterisk,
    Unknown,
}

/// A report of [`status`](super::routes::status).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Machines,
    OwnStats,
    StoreStats,
    LeaderStats,
    Version,
    Health,
    MemberStatus,
}

/// A resource of [`browse`](super::ui::browse).
#[cfg(feature = "ui")]
#[derive(Debug)]
pub(crate) enum Browse<'a> {
    Nodes(&'a [u8]),
    Search(&'a [u8]),
    Locks(&'a [u8]),
    Changes,
    Cluster,
    Whoami,
}

impl<'a> Route<'a> {
    /// Finds the route of a decoded path.
    pub(crate) fn of(method: &Method, path: &'a [u8]) -> Self {
        if path == b"*" {
            return Self::Asterisk;
        }
        if method != Method::CONNECT
            && let Cow::Owned(clean) = url::clean_path(path)
        {
            return Self::Unclean(clean);
        }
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
            .or_else(|| below(b"/spinney/v1/verdict").map(Self::Verdict));
        #[cfg(feature = "ui")]
        let route = route
            .or_else(|| below(b"/spinney/v1/nodes").map(Browse::Nodes).map(Self::Browse))
            .or_else(|| below(b"/spinney/v1/search").map(Browse::Search).map(Self::Browse))
            .or_else(|| below(b"/spinney/v1/locks").map(Browse::Locks).map(Self::Browse));
        route.unwrap_or_else(|| Self::exactly(path))
    }

    fn exactly(path: &[u8]) -> Self {
        match path {
            b"/spinney/v1/snapshot" => Self::Snapshot,
            b"/spinney/v1/txn" => Self::Transaction,
            b"/spinney/v1/leader" => Self::Leader,
            b"/spinney/v1/mirror" => Self::Mirror,
            b"/spinney/v1/status" => Self::Status(Report::MemberStatus),
            b"/v2/machines" => Self::Status(Report::Machines),
            b"/v2/stats/self" => Self::Status(Report::OwnStats),
            b"/v2/stats/store" => Self::Status(Report::StoreStats),
            b"/v2/stats/leader" => Self::Status(Report::LeaderStats),
            b"/version" => Self::Status(Report::Version),
            b"/health" => Self::Status(Report::Health),
            b"/metrics" => Self::Metrics,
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

    /// Whether [`Cors::Any`](crate::http::Cors::Any) applies to this route. All other routes are closed to pages of other
    /// sites that are not listed by name.
    ///
    /// This list exists for compatibility with etcd and with earlier versions. Do not add a new route to it.
    pub(crate) fn is_open_to_all_pages(&self) -> bool {
        use Report::{Health, LeaderStats, Machines, MemberStatus, OwnStats, StoreStats, Version};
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

    /// Whether a response has indexes of keys, so that a new store has to be initialized first.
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
