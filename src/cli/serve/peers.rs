//! Validates the flags of `serve` that concern the cluster, and turns them into options of the store.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::config::{TlsFiles, has_files};
use super::listen::HostAndPort;
use super::log;
use crate::base::model::ids::MemberId;
use crate::base::model::redact::without_password;
use crate::base::model::url::UrlParts;
use crate::base::options::{ELECTION_TIMEOUT, HEARTBEAT};
use crate::cli::args::{ClusterState, MemberTls, Serve, non_empty};
use crate::consensus::net::{PeerTls, Secret};
use crate::engine::Start;
use crate::store::{Builder, MemberInfo, Store};

/// Default of `--listen-peer-urls`, as in etcd.
const DEFAULT_PEER_ADDRESS: &str = "localhost:2380";

/// Timeout for testing whether an address in `--initial-cluster` accepts connections. A machine that is gone
/// does not respond at all, so each of its addresses delays the start by this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of validating the flags of `serve` that concern the cluster.
pub(super) struct PeerConfig {
    /// Peer URLs that a standalone server reports for itself when a client lists the members. Empty in a
    /// cluster, where the list comes from the stored membership.
    pub(super) urls: Vec<String>,
    /// How to run as a member of a cluster. `None` for a standalone server, which does not listen for peers.
    pub(super) membership: Option<MemberFlags>,
    /// If the `--initial-*` flags are invalid, but were ignored because the member has run before, this says
    /// what is wrong with them.
    pub(super) ignored: Option<String>,
}

/// Validated flags of a server that runs as a member of a cluster.
pub(super) struct MemberFlags {
    name: String,
    /// Addresses on which to listen for other members. There is at least one.
    listen: Vec<PeerAddress>,
    advertise: Vec<PeerAddress>,
    /// Whether `advertise` comes from `--initial-advertise-peer-urls`, and not from `--initial-cluster`.
    is_advertise_given: bool,
    start: Start,
    /// The names and addresses of the members to join.
    known_peers: Vec<(String, String)>,
    /// Whether `--initial-cluster-state` allows joining an existing cluster.
    may_join: bool,
    token: String,
    voters: Option<usize>,
    forget_after: Option<Duration>,
    secret_file: Option<PathBuf>,
    previous_secret_file: Option<PathBuf>,
    encryption: Encryption,
    allow_insecure: bool,
    heartbeat: Duration,
    election_min: Duration,
}

/// Encryption of the connections between members.
#[derive(Clone, Debug)]
enum Encryption {
    Off,
    /// TLS without certificate files (`--peer-auto-tls`). A new key is generated at each start.
    Automatic,
    /// TLS with certificates from files.
    Files(TlsFiles),
}

impl Encryption {
    fn from_flags(flags: &MemberTls) -> Result<Self, String> {
        let files = [&flags.peer_cert_file, &flags.peer_key_file, &flags.peer_trusted_ca_file];
        let files = TlsFiles::from_flags("peer-", files, flags.peer_client_cert_auth)?;
        Ok(match files {
            // As in etcd, certificate files take precedence over --peer-auto-tls.
            Some(files) => Self::Files(files),
            None if flags.peer_auto_tls => Self::Automatic,
            None => Self::Off,
        })
    }

    fn url(&self, address: &PeerAddress) -> String {
        let scheme = if matches!(self, Self::Off) { "http" } else { "https" };
        format!("{scheme}://{address}")
    }

    /// Reads the certificate files. Returns `None` without TLS.
    fn read(&self) -> Result<Option<PeerTls>, String> {
        let tls = match self {
            Self::Off => return Ok(None),
            Self::Automatic => PeerTls::without_files(),
            Self::Files(TlsFiles { certificate, key, client_ca_file: Some(ca_file), .. }) => {
                PeerTls::new(certificate, key, ca_file)
            }
            Self::Files(TlsFiles { certificate, key, client_ca_file: None, .. }) => {
                PeerTls::with_system_cas(certificate, key)
            }
        };
        tls.map(|tls| Some(tls.on_report(log))).map_err(|error| format!("TLS between members: {error}"))
    }
}

/// Address at which other members reach a member, as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PeerAddress(String);

impl PeerAddress {
    /// Parses a URL or `host:port`. The scheme of a URL must agree with `encryption`, because either all
    /// members use TLS or none does.
    fn parse(text: &str, encryption: &Encryption) -> Result<Self, String> {
        let parts = UrlParts::of(text);
        let why = match (parts.scheme, encryption) {
            (Some("https"), Encryption::Off) => {
                "https:// needs --peer-cert-file and --peer-key-file, or --peer-auto-tls"
            }
            (None | Some("tcp" | "https"), _) | (Some("http"), Encryption::Off) => {
                return Ok(Self(HostAndPort::of(parts)?.to_string()));
            }
            (Some("http"), Encryption::Files(_)) => {
                "should begin with https://, because --peer-cert-file is set"
            }
            (Some("http"), _) => "should begin with https://, because --peer-auto-tls is set",
            _ => "should begin with http:// or https://, or be HOST:PORT",
        };
        Err(why.to_owned())
    }

    fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl PeerConfig {
    /// Validates the flags that concern the cluster. `has_run` tells whether the data directory belongs to a
    /// member that has run before. If so, invalid `--initial-*` flags are ignored, because only the first
    /// start needs them.
    pub(super) fn from_flags(serve: &Serve, has_run: impl FnOnce() -> bool) -> Result<Self, String> {
        let is_existing = serve.initial_cluster_state == ClusterState::Existing;
        let encryption = Encryption::from_flags(&serve.peer_tls)?;

        let check_first_start = || {
            let initial = initial_members(serve, &encryption)?;
            check_names(serve, &initial)?;
            let own = own_addresses(serve, &initial, &encryption)?;
            if is_existing && !initial.iter().any(|(name, _)| *name != serve.name) {
                let why = "--initial-cluster-state existing needs --initial-cluster with a member to join";
                return Err(why.to_owned());
            }
            Ok((initial, own))
        };
        let (initial, own, ignored) = match check_first_start() {
            Ok((initial, own)) => (initial, own, None),
            Err(why) if has_run() => {
                let urls = serve.initial_advertise_peer_urls.as_deref().unwrap_or_default();
                let own = addresses("initial-advertise-peer-urls", urls, &encryption).unwrap_or_default();
                (Vec::new(), own, Some(why))
            }
            Err(why) => return Err(why),
        };

        let is_existing = is_existing && ignored.is_none();
        let initial: Vec<_> = initial.into_iter().map(|(name, address)| (name, address.0)).collect();
        let others: Vec<_> = initial.iter().filter(|(name, _)| *name != serve.name).cloned().collect();
        // Even an invalid --initial-cluster that is ignored shows that the server is meant to run in a
        // cluster.
        let has_others = !others.is_empty() || ignored.is_some() && serve.initial_cluster.is_some();
        if serve.listen_peer_urls.is_none() && !has_others {
            // No flag configures a cluster, so this is a standalone server.
            reject_cluster_flags(serve)?;
            let own = if own.is_empty() { vec![PeerAddress(DEFAULT_PEER_ADDRESS.to_owned())] } else { own };
            return Ok(Self {
                urls: own.iter().map(|address| encryption.url(address)).collect(),
                membership: None,
                ignored,
            });
        }

        let is_auto = serve.initial_cluster_state == ClusterState::Auto;
        let start = if is_existing {
            Start::Join { addresses: others.iter().map(|(_, address)| address.clone()).collect(), wait: None }
        } else if initial.is_empty() {
            Start::Alone
        } else {
            Start::InitialMembers { peers: initial, wait: is_auto.then_some(Duration::MAX) }
        };
        if serve.previous_peer_secret_file.is_some() && serve.peer_secret_file.is_none() {
            return Err(
                "--previous-peer-secret-file needs --peer-secret-file with the secret that replaces it"
                    .to_owned(),
            );
        }
        let (heartbeat, election_min) = timeouts(serve)?;
        let membership = MemberFlags {
            name: serve.name.clone(),
            listen: listen(serve, &encryption)?,
            advertise: own,
            is_advertise_given: serve.initial_advertise_peer_urls.is_some(),
            start,
            known_peers: if is_existing { others } else { Vec::new() },
            may_join: is_existing || is_auto,
            token: serve.initial_cluster_token.clone(),
            voters: serve.voters,
            forget_after: serve.forget_after,
            secret_file: serve.peer_secret_file.clone(),
            previous_secret_file: serve.previous_peer_secret_file.clone(),
            encryption,
            allow_insecure: serve.allow_insecure_peers,
            heartbeat,
            election_min,
        };
        Ok(Self { urls: Vec::new(), membership: Some(membership), ignored })
    }
}

impl MemberFlags {
    /// Applies the cluster's flags to `builder`, and reads the secrets and certificates that they name.
    /// `client_urls` are the URLs that the cluster will advertise to clients for this member.
    pub(super) fn build(
        &self,
        builder: Builder,
        data_dir: &Path,
        client_urls: &[String],
    ) -> Result<Builder, String> {
        let mut builder = builder
            .member(&self.name)
            .listen(self.listen[0].to_string())
            .cluster_token(&self.token)
            .heartbeat(self.heartbeat)
            .election_timeout(self.election_min, self.election_min * 2);
        for address in &self.listen[1..] {
            builder = builder.also_listen(address.to_string());
        }
        for url in client_urls {
            builder = builder.client_url(url);
        }

        let advertise = if self.is_advertise_given {
            &self.advertise
        } else {
            choose_advertised(&self.advertise, &self.listen, data_dir, self.may_join)
        };
        for address in advertise {
            builder = builder.advertise(address.to_string());
        }

        let [secret, previous] = self.secrets()?;
        if previous.is_some() && previous == secret {
            return Err(
                "--peer-secret-file and --previous-peer-secret-file have the same secret, so the old one would stay \
                 valid; put the new secret into --peer-secret-file, or remove --previous-peer-secret-file".to_owned(),
            );
        }
        if let Some(secret) = secret {
            builder = builder.secret(secret);
        }
        if let Some(previous) = previous {
            builder = builder.previous_secret(previous);
        }
        if let Some(tls) = self.encryption.read()? {
            builder = builder.peer_tls(tls);
        }

        if let Some(count) = self.voters {
            builder = builder.voters(count);
        }
        if let Some(absence) = self.forget_after {
            builder = builder.forget_after(absence);
        }
        if self.allow_insecure {
            builder = builder.allow_insecure_peers();
        }

        for (name, address) in &self.known_peers {
            builder = builder.known_peer(name, address);
        }
        if let Start::InitialMembers { peers, wait: Some(_) } = &self.start
            && peers.iter().any(|(name, _)| *name != self.name)
            && !has_files(data_dir)
        {
            log("the data directory is empty: waiting until another member has a cluster, or all are new");
        }
        Ok(builder.first_start(self.start.clone()))
    }

    /// Returns the secret and the TLS config with which this member connects to others.
    pub(super) fn credentials(&self) -> Result<(Option<Secret>, Option<PeerTls>), String> {
        let mut secrets = Vec::new();
        for bytes in self.secrets()?.into_iter().flatten() {
            secrets.push(Secret::new(&bytes).map_err(|error| error.to_string())?);
        }
        Ok((secrets.into_iter().reduce(Secret::with_previous), self.encryption.read()?))
    }

    /// Reads the cluster's current secret and its previous secret from their files. Each is `None` if its
    /// flag is not set.
    fn secrets(&self) -> Result<[Option<Vec<u8>>; 2], String> {
        let read = |flag, path: Option<&Path>| path.map(|path| read_secret(flag, path)).transpose();
        Ok([
            read("peer-secret-file", self.secret_file.as_deref())?,
            read("previous-peer-secret-file", self.previous_secret_file.as_deref()).map_err(|why| {
                format!("{why}; if all members have the new secret, remove this flag or ETCD_PREVIOUS_PEER_SECRET_FILE")
            })?,
        ])
    }

    /// If the names of the current `members` differ from those in `--initial-cluster`, returns a description
    /// of the current members for the log. `local` is the id of this member.
    pub(super) fn describe_changed_members(&self, local: MemberId, members: &[MemberInfo]) -> Option<String> {
        let Start::InitialMembers { peers: initial, .. } = &self.start else { return None };
        let name = |member: &MemberInfo| match member.name.as_str() {
            // Use the name from `--name`, because the stored membership may still contain this member's old
            // name.
            _ if member.id == local => self.name.clone(),
            "" => format!("{} (not started yet)", member.peer_addresses.join(" ")),
            name => name.to_owned(),
        };
        let current: BTreeSet<_> = members.iter().map(name).collect();
        let initial: BTreeSet<_> = initial.iter().map(|(name, _)| name.clone()).collect();
        if current == initial || members.is_empty() {
            return None;
        }
        Some(match members {
            [_] => format!(
                "{}; start the others with empty directories and --initial-cluster-state existing (keep their old \
                 directories, which may hold the only copy of some writes)",
                self.name
            ),
            _ => Vec::from_iter(current).join(", "),
        })
    }
}

/// Parses the value of a flag with peer URLs, separated by commas.
fn addresses(flag: &str, text: &str, encryption: &Encryption) -> Result<Vec<PeerAddress>, String> {
    let parse = |url: &str| {
        PeerAddress::parse(url.trim(), encryption)
            .map_err(|why| format!("--{flag} {:?}: {why}", without_password(url)))
    };
    text.split(',').map(parse).collect()
}

/// Parses `--initial-cluster` to names and addresses.
fn initial_members(serve: &Serve, encryption: &Encryption) -> Result<Vec<(String, PeerAddress)>, String> {
    let members = serve.initial_cluster.as_deref().unwrap_or_default().split(',').map(str::trim);
    let mut initial = Vec::new();
    for member in members.filter(|member| !member.is_empty()) {
        let Some((name, url)) = member.split_once('=') else {
            let member = without_password(member);
            return Err(format!("--initial-cluster {member:?}: should be NAME=URL, separated by commas"));
        };
        if url.matches("://").count() > 1 {
            let member = without_password(member);
            return Err(format!("--initial-cluster {member:?}: members should be separated by commas"));
        }
        let address = PeerAddress::parse(url, encryption);
        let address =
            address.map_err(|why| format!("--initial-cluster {:?}: {why}", without_password(member)))?;
        if let Some((other, _)) = initial.iter().find(|(_, known)| *known == address) {
            return Err(format!("--initial-cluster has the same address for {other} and {name}: {address}"));
        }
        initial.push((name.to_owned(), address));
    }
    Ok(initial)
}

/// Fails if `--initial-cluster` does not list this member. A member that joins an existing cluster need not
/// be listed.
fn check_names(serve: &Serve, initial: &[(String, PeerAddress)]) -> Result<(), String> {
    let is_existing = serve.initial_cluster_state == ClusterState::Existing;
    if !initial.is_empty() && !is_existing && !initial.iter().any(|(name, _)| *name == serve.name) {
        let name = &serve.name;
        return Err(format!("--initial-cluster lacks this member, {name}; add it, or set another --name"));
    }
    Ok(())
}

/// Returns the addresses that other members use to reach this member, from `--initial-advertise-peer-urls` or
/// `--initial-cluster`.
fn own_addresses(
    serve: &Serve,
    initial: &[(String, PeerAddress)],
    encryption: &Encryption,
) -> Result<Vec<PeerAddress>, String> {
    let listed = initial.iter().filter(|(name, _)| *name == serve.name).map(|(_, address)| address.clone());
    let mut listed: Vec<_> = listed.collect();
    let Some(text) = serve.initial_advertise_peer_urls.as_deref() else { return Ok(listed) };
    let mut given = addresses("initial-advertise-peer-urls", text, encryption)?;
    listed.sort_unstable();
    given.sort_unstable();
    // The two flags must agree only in a new cluster. A member that replaces a lost member may reuse the old
    // --initial-cluster, which still contains the lost member's address.
    let is_new = serve.initial_cluster_state == ClusterState::New || listed.len() == initial.len();
    if is_new && !listed.is_empty() && listed != given {
        let listed = listed.iter().map(|address| encryption.url(address)).collect::<Vec<_>>().join(",");
        return Err(format!(
            "this member has the URL {listed} in --initial-cluster, but {text} in --initial-advertise-peer-urls"
        ));
    }
    Ok(given)
}

fn listen(serve: &Serve, encryption: &Encryption) -> Result<Vec<PeerAddress>, String> {
    addresses(
        "listen-peer-urls",
        serve.listen_peer_urls.as_deref().unwrap_or(DEFAULT_PEER_ADDRESS),
        encryption,
    )
}

/// Rejects flags that have no effect without a cluster.
fn reject_cluster_flags(serve: &Serve) -> Result<(), String> {
    let given = [
        ("peer-secret-file", serve.peer_secret_file.is_some()),
        ("previous-peer-secret-file", serve.previous_peer_secret_file.is_some()),
        ("peer-cert-file", non_empty(&serve.peer_tls.peer_cert_file).is_some()),
        ("peer-auto-tls", serve.peer_tls.peer_auto_tls),
        ("allow-insecure-peers", serve.allow_insecure_peers),
        ("voters", serve.voters.is_some()),
        ("forget-after", serve.forget_after.is_some()),
        ("leave-on-stop", serve.leave_on_stop),
    ];
    match given.into_iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => Err(format!(
            "--{flag} needs other members: set --listen-peer-urls or --initial-cluster, or remove it"
        )),
        None => Ok(()),
    }
}

/// Returns the heartbeat interval and the minimum election timeout. If only one of their flags is set, the
/// other default is adjusted so that the timeout spans at least five heartbeats.
fn timeouts(serve: &Serve) -> Result<(Duration, Duration), String> {
    let default_heartbeat = HEARTBEAT.default_time().as_millis() as u64;
    let default_election = ELECTION_TIMEOUT.default_time().as_millis() as u64;
    let (heartbeat, election) = match (serve.heartbeat_interval, serve.election_timeout) {
        (None, None) => (default_heartbeat, default_election),
        (Some(heartbeat), None) => (heartbeat, default_election.max(heartbeat.saturating_mul(5))),
        (None, Some(election)) => (default_heartbeat.min(election / 5), election),
        (Some(heartbeat), Some(election)) => (heartbeat, election),
    };
    if heartbeat < 10 {
        return Err(format!("--heartbeat-interval {heartbeat}: should be at least 10 ms"));
    }
    if election < heartbeat.saturating_mul(5) {
        return Err(format!(
            "--election-timeout {election} should be at least five times --heartbeat-interval {heartbeat}"
        ));
    }
    if !(100..=50_000).contains(&election) {
        return Err(format!("--election-timeout {election}: should be from 100 to 50000 ms"));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

/// Reads a secret from the file at `path`, and strips trailing line breaks. Other line breaks are kept,
/// because the secret may consist of random bytes. `flag` is used in error messages.
fn read_secret(flag: &str, path: &Path) -> Result<Vec<u8>, String> {
    let mut secret = std::fs::read(path).map_err(|error| {
        // If the argument does not look like a path, the user may have passed the secret itself, so do not
        // print it.
        let shown = path.to_string_lossy();
        let shown =
            if shown.contains(['/', '.']) { &*shown } else { "needs the name of a file, not the secret" };
        format!("--{flag} {shown}: {error}")
    })?;
    while secret.last().is_some_and(|byte| matches!(byte, b'\n' | b'\r')) {
        secret.pop();
    }
    Ok(secret)
}

/// Chooses the peer addresses that this member advertises if `--initial-advertise-peer-urls` is not set.
///
/// Normally these are `listed`, its entries in `--initial-cluster`. They may differ from `listen`, the
/// addresses that it listens on, for example behind a forwarded port. But if the member replaces a lost
/// member on another machine, the entries still point to the lost machine, and the member must advertise
/// `listen`. `may_join` tells whether the flags allow it to join an existing cluster.
fn choose_advertised<'a>(
    listed: &'a [PeerAddress],
    listen: &'a [PeerAddress],
    data_dir: &Path,
    may_join: bool,
) -> &'a [PeerAddress] {
    if listed.is_empty() || listed.iter().any(|address| listen.contains(address)) {
        return listed;
    }

    // A wildcard address or port 0 cannot be advertised, because it does not tell peers where to connect.
    let sockets = resolve(listen);
    let is_specific = sockets.iter().all(|socket| !socket.ip().is_unspecified() && socket.port() != 0);
    if !is_specific && !may_join {
        return listed;
    }

    let targets = resolve(listed);
    // Other machines cannot reach a loopback address, so advertise one only if the listed addresses are
    // loopback, too. Otherwise the listed address may be a tunnel that leads here.
    let is_loopback = |sockets: &[SocketAddr]| sockets.iter().all(|socket| socket.ip().is_loopback());
    let may_advertise =
        is_specific && (!is_loopback(&sockets) || !targets.is_empty() && is_loopback(&targets));
    if targets.iter().any(|target| sockets.contains(target)) || !may_advertise && has_files(data_dir) {
        return listed;
    }

    let is_elsewhere = match published(data_dir) {
        // The member has run before, so keep the choice that it made at its first start.
        Some(published) => published.iter().eq(listen.iter().map(PeerAddress::as_str)),
        None => may_join && are_all_unreachable(&targets, &sockets),
    };
    if !is_elsewhere {
        return listed;
    }

    let join =
        |addresses: &[PeerAddress]| addresses.iter().map(PeerAddress::as_str).collect::<Vec<_>>().join(",");
    let old = join(listed);
    let new = join(listen);
    if !may_advertise {
        log(&format!(
            "warning: this member advertises {old}, its address in --initial-cluster, but cannot connect to itself \
             there; if it has another address, set --initial-advertise-peer-urls"
        ));
        return listed;
    }
    log(&format!(
        "note: this member advertises {new}, where it listens, and not {old}, its address in --initial-cluster"
    ));
    listen
}

fn resolve(addresses: &[PeerAddress]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(|address| address.as_str().to_socket_addrs().ok()).flatten().collect()
}

/// Returns this member's peer addresses from the membership stored in `data_dir`. Returns `None` unless it
/// has run in a cluster with other members before.
fn published(data_dir: &Path) -> Option<Vec<String>> {
    if !has_files(data_dir) {
        return None;
    }
    // Preparing a recovery only reads the directory.
    let recovery = Store::recover_cluster(data_dir).ok()?;
    Some(recovery.peer_addresses())
}

/// Listens on `sockets` for a moment, and tries to connect to each of `targets`. Returns true if all attempts
/// fail, which shows that no target is forwarded to this process.
fn are_all_unreachable(targets: &[SocketAddr], sockets: &[SocketAddr]) -> bool {
    // Ignore addresses that cannot be bound. The store reports that error when it opens.
    let listeners: Vec<_> = sockets.iter().filter_map(|socket| TcpListener::bind(socket).ok()).collect();
    !listeners.is_empty()
        && targets.iter().all(|target| TcpStream::connect_timeout(target, CONNECT_TIMEOUT).is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_have_a_host_and_a_port_with_any_scheme() {
        let parse = |text| PeerAddress::parse(text, &Encryption::Off).map(|address| address.to_string());
        for text in ["http://h:1", "tcp://h:1", "h:1", "http://h:1/"] {
            assert_eq!(parse(text).unwrap(), "h:1");
        }
        assert_eq!(parse("[::1]:1").unwrap(), "[::1]:1");
        for text in ["https://h:1", "h", "http://h", ":1", "http://h:1/x", "ftp://h:1"] {
            assert!(parse(text).is_err(), "{text}");
        }
        let over_tls =
            |text| PeerAddress::parse(text, &Encryption::Automatic).map(|address| address.to_string());
        assert_eq!((over_tls("https://h:1"), over_tls("h:1")), (parse("h:1"), parse("h:1")));
        assert!(over_tls("http://h:1").unwrap_err().contains("--peer-auto-tls"));
    }
}
