//! [`Connector`]: the options of a mirror.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::{Store, parse};
use crate::base::model::key::Key;
use crate::base::model::redact::Redacted;
use crate::engine::mirror::protocol::{NAME_BYTES_MAX, Prefixes};
use crate::engine::{Address, Credentials, Engine, MirrorConfig, MirrorEngine, StoreConfig};
use crate::error::Error;
#[cfg(feature = "connect-tls")]
use crate::tls::mirror::ClientTls;

/// Options of a mirror, from [`Store::connector`]. Call [`connect`](Connector::connect) to open it.
///
/// A mirror is a store in a process that is no member of the cluster. It keeps chosen prefixes of the tree in
/// memory, gets their changes from one member, and sends its writes there. It needs no disk, no port and no async
/// runtime, and the cluster keeps nothing of it. If its member fails, it moves to another one.
///
/// | call | on a mirror |
/// | --- | --- |
/// | `get`, `list`, `view`, `watch`, `history`, `get_at` | local; [`Error::NotMirrored`] outside the prefixes |
/// | writes, transactions, `revert` | any key that the user may write; else [`Error::Unauthorized`] |
/// | `latest` | one round trip, then a local view |
/// | `get_latest` | the member sends the node, also outside the prefixes |
/// | locks, leases, settings, guards, `dry_run` | as on a member; their keys must be mirrored |
/// | `backup`, `snapshot` | refused |
///
/// A mirror does not get renewals of TTLs. So the deadline and `modified` of a renewed key are old in
/// [`Store::get`], and exact in [`Store::get_latest`]. A key expires only when the member says so, even if
/// that deadline has passed.
///
/// If the connection breaks, writes without an answer fail with [`Error::Unavailable`] and `may_have_applied`. Such
/// a write is never applied after a later one.
///
/// ```
/// # #[cfg(feature = "http")] {
/// use spinney::{Error, Store};
///
/// # let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
/// # let url = format!("http://{}", listener.local_addr()?);
/// # let _server = spinney::http::Server::new(Store::in_memory()).listen(listener).start()?;
/// let store = Store::connector([url]).mirror("/app").mirror("/jobs").name("web-7").connect()?;
/// store.set("/app/port", 8080)?;
/// assert_eq!(store.get("/app/port")?.parse(), Some(8080));
///
/// store.set("/reports/last", "monday")?;
/// assert!(matches!(store.get("/reports/last"), Err(Error::NotMirrored { .. })));
/// assert_eq!(store.get_latest("/reports/last")?.text(), Some("monday"));
/// # }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "call `connect` to open the mirror"]
pub struct Connector {
    /// The error is the reason why a URL is invalid. It has no password.
    addresses: Result<Vec<Address>, String>,
    /// `None` for the whole tree.
    prefixes: Option<Vec<String>>,
    credentials: Credentials,
    request_timeout: Duration,
    cache: Option<PathBuf>,
    config: StoreConfig,
}

/// State of a mirror, in [`Status::mirror`](super::Status::mirror).
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MirrorStatus {
    /// Name of the member that the mirror is connected to.
    pub member: Option<String>,
    /// Keys that are mirrored with everything below them.
    pub prefixes: Vec<Key>,
    /// Time since a member with a leader was heard: up to five seconds if all is well. `None` if the mirror has
    /// started with old content, and has not heard one since.
    pub age: Option<Duration>,
}

impl Store {
    /// Opens a mirror of the whole tree of a cluster: see [`Connector`]. `urls` are client URLs of its members.
    ///
    /// # Errors
    ///
    /// Those of [`Connector::connect`].
    ///
    /// ```
    /// # #[cfg(feature = "http")] {
    /// use spinney::Store;
    ///
    /// let member = Store::in_memory();
    /// member.set("/app/port", 8080)?;
    /// let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    /// let url = format!("http://{}", listener.local_addr()?);
    /// let _server = spinney::http::Server::new(member).listen(listener).start()?;
    ///
    /// let store = Store::connect([url])?;
    /// assert_eq!(store.get("/app/port")?.parse(), Some(8080));
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn connect(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        Self::connector(urls).connect()
    }

    /// Returns a [`Connector`], to open a mirror with options.
    ///
    /// Each of `urls` is `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`, of a member or a proxy. They are tried
    /// in random order, and then the client URLs that the members name.
    pub fn connector(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Connector {
        Connector {
            addresses: urls.into_iter().map(|url| url.as_ref().trim().parse()).collect(),
            prefixes: None,
            credentials: Credentials::default(),
            request_timeout: Duration::from_secs(5),
            cache: None,
            // The size of a segment limits values, and only the member has segments.
            config: StoreConfig { segment_bytes: 1 << 30, log_bytes: u64::MAX, ..StoreConfig::default() },
        }
    }
}

impl Connector {
    /// Adds a directory or file to mirror, with everything below it. It need not exist, but the user needs the right
    /// to read it recursively. There can be 64 prefixes. Default: the whole tree.
    pub fn mirror(mut self, prefix: impl AsRef<str>) -> Self {
        self.prefixes.get_or_insert_default().push(prefix.as_ref().to_owned());
        self
    }

    /// Mirrors no key, for a program that only writes and calls [`Store::get_latest`]. Earlier calls of
    /// [`Connector::mirror`] no longer count.
    pub fn mirror_nothing(mut self) -> Self {
        self.prefixes = Some(Vec::new());
        self
    }

    /// User of the HTTP API, whose roles apply. Without TLS, the password is sent in the clear. Default: none, the
    /// mirror is a guest.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials.user = Some((name.into(), Redacted(password.into())));
        self
    }

    /// Certificates for TLS. The URLs must then begin with `https:`. Default: none.
    #[cfg(feature = "connect-tls")]
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.credentials.tls = Some(tls);
        self
    }

    /// Name by which members report this mirror's problems with settings, of at most 256 bytes. Default: the id of
    /// the process.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = Some(name.into());
        self
    }

    /// Path of a file that keeps the last content and the active values of settings, so that the program can start while
    /// no member answers. Each process needs its own. Default: none.
    ///
    /// The file is replaced at most once a second, and only its owner can read it. If it is damaged, or is that of
    /// another user or other prefixes, it is ignored, and [`Status::warnings`](super::Status::warnings) says so.
    /// A file that does not begin as a cache is never replaced: that is one of the problems in the status.
    pub fn cache(mut self, path: impl AsRef<Path>) -> Self {
        self.cache = Some(path.as_ref().to_owned());
        self
    }

    /// Maximum time that [`connect`](Connector::connect), a write or a linearizable read waits for the cluster.
    /// Default: 5 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Maximum number of changes in the history: see [`Builder::history`](super::Builder::history).
    pub fn history(mut self, changes: usize) -> Self {
        self.config.history.changes = changes;
        self
    }

    /// Maximum size of the history: see [`Builder::history_bytes`](super::Builder::history_bytes). Of a member's longer
    /// history, the mirror keeps the newest changes.
    pub fn history_bytes(mut self, bytes: usize) -> Self {
        self.config.history.bytes = bytes;
        self
    }

    /// Maximum size of a key: see [`Builder::key_bytes`](super::Builder::key_bytes). The member's limit applies, too.
    pub fn key_bytes(mut self, bytes: usize) -> Self {
        self.config.key_bytes = bytes;
        self
    }

    /// Maximum size of a value: see [`Builder::value_bytes`](super::Builder::value_bytes). The member's limit
    /// applies, too.
    pub fn value_bytes(mut self, bytes: usize) -> Self {
        self.config.value_bytes = bytes;
        self
    }

    /// Maximum size of a transaction: see [`Builder::transaction_bytes`](super::Builder::transaction_bytes). The
    /// member's limit applies, too.
    pub fn transaction_bytes(mut self, bytes: usize) -> Self {
        self.config.transaction_bytes = bytes;
        self
    }

    /// Maximum memory for the mirrored keys and values: see [`Builder::tree_bytes`](super::Builder::tree_bytes). It
    /// limits this mirror's writes, and with `history_bytes` the content that it takes from a member at once.
    pub fn tree_bytes(mut self, bytes: usize) -> Self {
        self.config.tree_bytes = bytes;
        self
    }

    /// Maximum size of the submitted writes without a result: see
    /// [`Builder::queue_bytes`](super::Builder::queue_bytes).
    pub fn queue_bytes(mut self, bytes: usize) -> Self {
        self.config.queue_bytes = bytes;
        self
    }

    /// Opens the mirror. Its content is as new as a linearizable read.
    ///
    /// If no member has a leader within `request_timeout`, the mirror takes a member's old content, or else that of
    /// the [cache](Connector::cache). [`Status::problems`](super::Status::problems) then says so. An open mirror
    /// never stops trying to reach a member.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidSetting`] and [`Error::InvalidKey`] for invalid options.
    /// - [`Error::Unauthorized`] for a wrong password, or a prefix that the user may not read.
    /// - [`Error::NotUpgraded`] if all members run a version that serves no mirrors.
    /// - [`Error::NotConnected`], with the result of each address.
    pub fn connect(self) -> Result<Store, Error> {
        let config = self.check()?;
        let mirror = MirrorEngine::connect(self.config, config)?;
        let (election_timeout, warning) = (mirror.election_timeout(), mirror.start_warning());
        let engine = Engine::from(mirror).with_warning(warning);
        Ok(match election_timeout {
            Some(timeout) => Store::with_election_timeout(engine, timeout),
            None => Store::new(engine),
        })
    }

    fn check(&self) -> Result<MirrorConfig, Error> {
        let invalid = |setting, reason: &str| Error::InvalidSetting { setting, reason: reason.to_owned() };
        self.config.check()?;
        let addresses = self.addresses.clone().map_err(|reason| invalid("urls", &reason))?;
        if addresses.is_empty() {
            return Err(invalid("urls", "is empty: name the client URL of at least one member"));
        }
        if !self.credentials.has_tls() && addresses.iter().any(Address::has_tls) {
            return Err(invalid(
                "tls",
                "is missing, but a URL has `https`: set it, with the feature `connect-tls`",
            ));
        }
        let is_plain = |address: &&Address| matches!(address, Address::Tcp { has_tls: false, .. });
        if let Some(plain) = addresses.iter().find(is_plain).filter(|_| self.credentials.has_tls()) {
            return Err(invalid("tls", &format!("is set, but {plain} would not use it: write `https://`")));
        }
        if self.credentials.user.as_ref().is_some_and(|(name, _)| name.is_empty() || name.contains(':')) {
            return Err(invalid("user", "must have a name, without `:`"));
        }
        if self.config.name.as_ref().is_some_and(|name| name.len() > NAME_BYTES_MAX) {
            return Err(invalid("name", &format!("must have at most {NAME_BYTES_MAX} bytes")));
        }
        if self.request_timeout.is_zero() {
            return Err(invalid("request_timeout", "must be longer than zero"));
        }
        if self.cache.as_ref().is_some_and(|path| path.file_name().is_none() || path.is_dir()) {
            return Err(invalid("cache", "must be the path of a file, not of a directory"));
        }
        let prefixes = match &self.prefixes {
            None => Prefixes::all(),
            Some(texts) if texts.iter().any(|text| text.ends_with("/*")) => {
                return Err(invalid("mirror", "takes a key, not the pattern of a role: leave out `/*`"));
            }
            Some(texts) => {
                let keys = texts.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
                Prefixes::try_from(keys).map_err(|reason| invalid("mirror", &reason))?
            }
        };
        Ok(MirrorConfig {
            addresses,
            prefixes: Arc::new(prefixes),
            credentials: self.credentials.clone(),
            request_timeout: self.request_timeout,
            cache: self.cache.clone(),
        })
    }
}

impl MirrorStatus {
    pub(super) fn of(mirror: &MirrorEngine) -> Self {
        let (member, age) = mirror.member_and_age();
        Self { member, prefixes: mirror.config.prefixes.keys().to_vec(), age }
    }
}
