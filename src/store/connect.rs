//! Opens a mirror: a store that keeps a copy of a cluster's keys in memory without being a member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::{Store, Waiter, parse};
use crate::base::model::key::Key;
use crate::base::model::redact::Redacted;
use crate::base::options::{self, OptionValue, StoreOption};
use crate::engine::mirror::protocol::{NAME_BYTES_MAX, Prefixes};
use crate::engine::{Address, Credentials, Engine, MirrorConfig, MirrorEngine, StoreConfig};
use crate::error::Error;
#[cfg(feature = "connect-tls")]
use crate::tls::mirror::ClientTls;

/// Options of a mirror, from [`Store::connector`]. Call [`connect`](Connector::connect) to open it.
///
/// A mirror is a store in a process that is not a member of the cluster. It keeps chosen prefixes of the tree
/// in memory, receives their changes from one member, and forwards its writes to that member. It needs no
/// disk, no port and no async runtime. If its member fails, it reconnects to another member.
///
/// | call | on a mirror |
/// | --- | --- |
/// | `get`, `list`, `view`, `watch` | read local memory; [`Error::NotMirrored`] outside the prefixes |
/// | `edits` | queries the member |
/// | `get_at` | blocks to query the member if the local history is too short and it is connected; the key must be mirrored |
/// | writes, transactions, `revert` | go to the member, for any key that the user may write; otherwise [`Error::Unauthorized`] |
/// | `latest` | one round trip, then a local view |
/// | `get_latest` | the member sends the node, also outside the prefixes |
/// | locks, leases, settings, guards, `dry_run` | as on a member; their keys must be mirrored |
/// | `backup`, `snapshot`, `http::Server` | refused |
///
/// A directory above a prefix is not mirrored, and neither is `/_spinney`, which contains the password hashes.
/// Settings and guards therefore need a directory below the root.
///
/// A mirror does not receive renewals of TTLs. So [`Store::get`] shows a stale deadline and `modified` index
/// for a renewed key, while [`Store::get_latest`] shows the current ones. A key expires only when the member
/// says so, even if the stale deadline has passed.
///
/// If the connection breaks, unanswered writes fail with [`Error::Unavailable`], and `may_have_applied` is
/// true. If such a write is applied at all, it is applied before any later write of this mirror.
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
///
/// # Limits
///
/// | quantity | limit |
/// | --- | --- |
/// | prefixes, which are fixed at `connect` | 64 |
/// | requests in flight | 1,000, or 4 MiB; further requests wait |
/// | the result of `get_latest` or a write | 60 MiB |
/// | sets of settings in the [cache](Connector::cache) | 256, of up to 60 MiB each |
/// | settings directories that all mirrors of one member report on | 256; a bad edit in a further directory gets no verdict and no alert, and the member reports that limit as a problem |
/// | settings directories whose reports a member stores per second | at most 40, so after an edit of 200 directories, `applied` and the verdict take 5 s or more |
///
/// [`Live::members`](crate::settings::Live::members) has one summary for all mirrors of a member, which names
/// up to three mirrors that refuse the newest edit. [`Live::applied`](crate::settings::Live::applied) does
/// not wait for a mirror that has been silent for about 30 s.
///
/// A mirror runs two threads, one more if it has a cache, and up to four more while it connects. On the
/// member, it needs a file descriptor but no thread. The cluster stores the summaries, the mirror's name as
/// the author of its edits, and a short-lived key that blocks the unanswered writes of a broken connection.
#[derive(Clone, Debug)]
#[must_use = "call `connect` to open the mirror"]
pub struct Connector {
    /// The parsed URLs of the members, or a message that says why a URL is invalid. The message never
    /// contains a password.
    addresses: Result<Vec<Address>, String>,
    /// The address to try first, instead of a random one.
    preferred: Option<Address>,
    uses_advertised: bool,
    /// The directories and files to mirror. `None` mirrors the whole tree.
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
    /// Name of the member that the mirror is connected to, or `None` while it is disconnected.
    pub member: Option<String>,
    /// Keys that are mirrored with everything below them.
    pub prefixes: Vec<Key>,
    /// How stale the content may be: the time since the mirror last heard from a member that had a leader. Up
    /// to five seconds is normal. `None` if the mirror started with stale content, and has not heard from
    /// such a member yet.
    pub age: Option<Duration>,
}

impl Connector {
    pub(super) fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self {
            addresses: urls.into_iter().map(|url| url.as_ref().trim().parse()).collect(),
            preferred: None,
            uses_advertised: true,
            prefixes: None,
            credentials: Credentials::default(),
            request_timeout: options::REQUEST_TIMEOUT.default_time(),
            cache: None,
            // The size of a log segment also limits the size of values. A mirror writes no log, so use the
            // maximum, and leave that check to the member.
            config: StoreConfig { segment_bytes: 1 << 30, log_bytes: u64::MAX, ..StoreConfig::default() },
        }
    }

    /// Adds a prefix: a directory or file to mirror, with everything below it. It need not exist, but the
    /// user needs permission to read it recursively. A mirror supports at most 64 prefixes. Default: the
    /// whole tree.
    pub fn mirror(mut self, prefix: impl AsRef<str>) -> Self {
        self.prefixes.get_or_insert_default().push(prefix.as_ref().to_owned());
        self
    }

    /// Mirrors no keys at all, for an application that only writes and calls [`Store::get_latest`]. This
    /// discards the prefixes from earlier calls of [`Connector::mirror`].
    pub fn mirror_nothing(mut self) -> Self {
        self.prefixes = Some(Vec::new());
        self
    }

    /// Makes the new mirror first try the URL to which the mirror `other` is connected.
    #[cfg(feature = "client")]
    pub(crate) fn prefer_member_of(mut self, other: &Store) -> Self {
        self.preferred = other.engine().mirror().and_then(|mirror| mirror.connected_address());
        self
    }

    /// Sets whether the mirror may also connect to the addresses that members advertise.
    #[cfg(feature = "client")]
    pub(crate) fn use_advertised(mut self, uses_advertised: bool) -> Self {
        self.uses_advertised = uses_advertised;
        self
    }

    /// Logs in as this user of the HTTP API. The user's roles decide what the mirror may read and write.
    /// Without TLS, the password is sent in the clear. Default: the mirror connects as a guest.
    ///
    /// A condition in a transaction requires permission to read or to write its key. If the password or the
    /// permission to read a prefix is revoked, the member disconnects the mirror, which keeps its content and
    /// keeps retrying.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials.user = Some((name.into(), Redacted(password.into())));
        self
    }

    /// Certificates for TLS. The URLs must then begin with `https:` or `unix:`. Default: none.
    #[cfg(feature = "connect-tls")]
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.credentials.tls = Some(tls);
        self
    }

    /// Name that identifies this mirror in reports about typed settings, for example when it refuses an edit.
    /// At most 256 bytes. Default: `process`, followed by the process id.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = Some(name.into());
        self
    }

    /// Saves the mirrored keys and the active values of typed settings in the file at `path`, so that the
    /// application can start while the cluster is down. Each process needs its own file. Default: no cache.
    ///
    /// The file contains all mirrored values unencrypted, including secrets.
    ///
    /// The file is rewritten at most once a second, and only its owner can read it. A cache that is corrupt,
    /// or was written for another user or other prefixes, is ignored and replaced, and
    /// [`Status::warnings`](super::Status::warnings) says so. If the file is not a cache at all, it is never
    /// overwritten, and [`Status::problems`](super::Status::problems) names it.
    pub fn cache(mut self, path: impl AsRef<Path>) -> Self {
        self.cache = Some(path.as_ref().to_owned());
        self
    }

    /// Maximum time that [`connect`](Connector::connect), a write or a linearizable read waits for the
    /// cluster. Default: 5 s. Content that is still arriving when the timeout elapses gets another 60 s.
    ///
    /// The member's own timeout applies, too, and a member never gets more than 5 minutes for a write.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Maximum number of changes in the history: see [`Builder::history`](super::Builder::history).
    pub fn history(self, changes: usize) -> Self {
        self.with_option(options::HISTORY, &changes.into())
    }

    /// Maximum size of the history: see [`Builder::history_bytes`](super::Builder::history_bytes). If the
    /// member sends a longer history, the mirror keeps only the newest changes.
    pub fn history_bytes(self, bytes: usize) -> Self {
        self.with_option(options::HISTORY_BYTES, &bytes.into())
    }

    /// Maximum size of a key: see [`Builder::key_bytes`](super::Builder::key_bytes). The member's limit
    /// applies, too.
    pub fn key_bytes(self, bytes: usize) -> Self {
        self.with_option(options::KEY_BYTES, &bytes.into())
    }

    /// Maximum size of a value: see [`Builder::value_bytes`](super::Builder::value_bytes). The member's limit
    /// applies, too.
    pub fn value_bytes(self, bytes: usize) -> Self {
        self.with_option(options::VALUE_BYTES, &bytes.into())
    }

    /// Maximum size of a transaction: see [`Builder::transaction_bytes`](super::Builder::transaction_bytes).
    /// The member's limit applies, too.
    pub fn transaction_bytes(self, bytes: usize) -> Self {
        self.with_option(options::TRANSACTION_BYTES, &bytes.into())
    }

    /// Maximum memory for the mirrored keys and values: see
    /// [`Builder::tree_bytes`](super::Builder::tree_bytes). This mirror's own writes are refused beyond the
    /// limit, but the writes of other clients can exceed it. Together with `history_bytes`, it also limits
    /// the size of a full copy that the mirror accepts from a member.
    pub fn tree_bytes(self, bytes: usize) -> Self {
        self.with_option(options::TREE_BYTES, &bytes.into())
    }

    /// Maximum total size of the writes that were submitted but have not completed: see
    /// [`Builder::queue_bytes`](super::Builder::queue_bytes).
    pub fn queue_bytes(self, bytes: usize) -> Self {
        self.with_option(options::QUEUE_BYTES, &bytes.into())
    }

    /// Sets a limit by its row in the table of options, as store URLs do.
    pub(crate) fn with_option(mut self, option: StoreOption, value: &OptionValue) -> Self {
        self.config.set(option, value);
        self
    }

    /// Opens the mirror, and blocks until it contains every write to its prefixes that was acknowledged
    /// before the call.
    ///
    /// If no member has a leader within `request_timeout`, the mirror starts with content that may be stale,
    /// and [`Status::problems`](super::Status::problems) says so. It takes that content from a member, or
    /// from the [cache](Connector::cache) if the cache is newer, or if no member with the same data responds.
    /// Once it is open, a mirror never stops trying to reach a member.
    ///
    /// # Errors
    ///
    /// - [`Error::InvalidSetting`] and [`Error::InvalidKey`] for invalid options.
    /// - [`Error::Unauthorized`] for a wrong password, or a prefix that the user may not read, even with a
    ///   cache.
    /// - [`Error::NotConnected`] if no address works and there is no usable cache. The message gives the
    ///   reason for each address.
    pub fn connect(self) -> Result<Store, Error> {
        let config = self.check()?;
        let mirror = MirrorEngine::connect(self.config, config)?;
        let election_timeout = mirror.election_timeout();
        let warning = mirror.start_warning();
        let engine = Engine::from(mirror).with_warning(warning);
        Ok(match election_timeout {
            Some(timeout) => Store::with_election_timeout(engine, timeout),
            None => Store::new(engine),
        })
    }

    /// Like [`Connector::connect`], but can be awaited.
    pub fn connect_async(self) -> Waiter<Store> {
        Waiter::on_thread("spinney-open", move || self.connect())
    }

    /// Validates the options, and converts them to the config of the mirror's engine.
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
        if self.credentials.has_tls()
            && let Some(plain) = addresses.iter().find(is_plain)
        {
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
                return Err(invalid("mirror", "takes a key, not a wildcard pattern: leave out `/*`"));
            }
            Some(texts) => {
                let keys = texts.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
                Prefixes::try_from(keys).map_err(|reason| invalid("mirror", &reason))?
            }
        };
        Ok(MirrorConfig {
            addresses,
            preferred: self.preferred.clone(),
            uses_advertised: self.uses_advertised,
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
