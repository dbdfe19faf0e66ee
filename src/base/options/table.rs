//! The table of all options. A new row goes into [`OPTIONS`], too.

use super::StoreMode::{Directory, Member, Memory, Mirror};
use super::ValueForm::*;
use super::{StoreMode, StoreOption};

const ALL: &[StoreMode] = &[Memory, Directory, Member, Mirror];
const SERVERS: &[StoreMode] = &[Memory, Directory, Member];
const MEMBER: &[StoreMode] = &[Member];
const MIRROR: &[StoreMode] = &[Mirror];
const MEMBER_OR_MIRROR: &[StoreMode] = &[Member, Mirror];

// All stores.
pub(crate) const NAME: StoreOption = StoreOption::new("name", Name, ALL).method("member").flag("name");
/// In a URL, the data directory is the path.
pub(crate) const DIR: StoreOption = StoreOption::new("dir", Path, &[]).flag("data-dir");
pub(crate) const DURABILITY: StoreOption =
    StoreOption::new("durability", Durability, &[Directory]).flag("durability");

// Limits. `spinney serve --help` lists them in this order.
pub(crate) const VALUE_BYTES: StoreOption = StoreOption::new("value_bytes", Size, ALL)
    .default("1M")
    .flag("value-bytes")
    .help("Maximum size of a value")
    .default_in_help("10M, as in etcd; 7M in a cluster");
pub(crate) const KEY_BYTES: StoreOption =
    StoreOption::new("key_bytes", Size, ALL).default("4K").flag("key-bytes").help("Maximum length of a key");
pub(crate) const TRANSACTION_BYTES: StoreOption = StoreOption::new("transaction_bytes", Size, ALL)
    .default("4M")
    .flag("transaction-bytes")
    .help("Maximum size of a transaction")
    .default_in_help("4M, or more with --max-request-bytes");
pub(crate) const TREE_BYTES: StoreOption = StoreOption::new("tree_bytes", Size, ALL)
    .default("2G")
    .flag("tree-bytes")
    .help("Maximum memory for all keys and values; beyond it, only deletes are accepted")
    .default_in_help("--quota-backend-bytes, or 2G, or what fits the memory limit and the volume");
pub(crate) const LOG_BYTES: StoreOption = StoreOption::new("log_bytes", Size, SERVERS)
    .default("64M")
    .flag("log-bytes")
    .help("Size of the log that triggers a snapshot")
    .default_in_help("64M plus the size of all keys and values, or what fits the volume");
pub(crate) const SEGMENT_BYTES: StoreOption = StoreOption::new("segment_bytes", Size, SERVERS)
    .default("8M")
    .flag("segment-bytes")
    .help("Size of one file of the log")
    .default_in_help("8M, or more if --value-bytes needs it");
pub(crate) const HISTORY: StoreOption = StoreOption::new("history", Count, ALL)
    .default("1000")
    .flag("history")
    .help("Number of changes kept for watches that start in the past")
    .default_in_help("1000, and 100000 revisions for v3");
pub(crate) const HISTORY_BYTES: StoreOption = StoreOption::new("history_bytes", Size, ALL)
    .default("64M")
    .flag("history-bytes")
    .help("Maximum memory for the history of changes")
    .default_in_help("64M, or what fits the memory limit and the volume");
pub(crate) const EDITS: StoreOption = StoreOption::new("edits", Count, SERVERS)
    .default("10000")
    .flag("edits")
    .help("Number of edits kept for `history`, `diff` and `revert`. They use about half of --history-bytes");
pub(crate) const QUEUE_BYTES: StoreOption = StoreOption::new("queue_bytes", Size, ALL).default("64M");

// The HTTP server.
pub(crate) const SERVE: StoreOption =
    StoreOption::new("serve", AddressOrSocket, SERVERS).without_method().flag("listen-client-urls");
pub(crate) const CLIENT_URL: StoreOption =
    StoreOption::new("client_url", ClientUrl, SERVERS).flag("advertise-client-urls");
pub(crate) const HOST_WHITELIST: StoreOption =
    StoreOption::new("host_whitelist", Hosts, SERVERS).flag("host-whitelist");
pub(crate) const CORS: StoreOption = StoreOption::new("cors", Text, SERVERS).flag("cors");
/// `spinney serve` derives this limit from the largest value.
pub(crate) const BODY_BYTES: StoreOption =
    StoreOption::new("body_bytes", Size, SERVERS).default("10M").flag("value-bytes");
pub(crate) const BODY_TIMEOUT: StoreOption =
    StoreOption::new("body_timeout", Timeout, SERVERS).default("30s");
pub(crate) const BUFFER_BYTES: StoreOption = StoreOption::new("buffer_bytes", Size, SERVERS).default("256M").flag("buffer-bytes").help("Maximum memory for all large requests and responses together; beyond it, they wait or get status 503").default_in_help("256M, or what fits the memory limit");
pub(crate) const WORKERS: StoreOption = StoreOption::new("workers", PositiveCount, SERVERS)
    .default("8")
    .flag("workers")
    .help("Threads that serve clients: one for each core, but at most this many");

// TLS between a server and its clients, which include mirrors.
pub(crate) const CERT_FILE: StoreOption =
    StoreOption::new("cert_file", Path, ALL).without_method().flag("cert-file");
pub(crate) const KEY_FILE: StoreOption =
    StoreOption::new("key_file", Path, ALL).without_method().flag("key-file");
pub(crate) const CA_FILE: StoreOption =
    StoreOption::new("ca_file", Path, ALL).without_method().flag("trusted-ca-file");

// Members.
pub(crate) const PEERS: StoreOption = StoreOption::new("peers", Peers, MEMBER).flag("initial-cluster");
pub(crate) const JOIN: StoreOption = StoreOption::new("join", Addresses, MEMBER).flag("initial-cluster");
pub(crate) const FOUNDER: StoreOption = StoreOption::new("founder", Name, MEMBER).without_method();
pub(crate) const LISTEN: StoreOption = StoreOption::new("listen", Address, MEMBER).flag("listen-peer-urls");
pub(crate) const ADVERTISE: StoreOption =
    StoreOption::new("advertise", Address, MEMBER).flag("initial-advertise-peer-urls");
/// The default applies only to a URL. It leaves an operator enough time to start the members by hand.
pub(crate) const WAIT: StoreOption =
    StoreOption::new("wait", Timeout, MEMBER).method("wait_for_peers").default("10m");
pub(crate) const CLUSTER_TOKEN: StoreOption =
    StoreOption::new("cluster_token", Text, MEMBER).default("spinney-cluster").flag("initial-cluster-token");
pub(crate) const VOTERS: StoreOption = StoreOption::new("voters", Count, MEMBER).flag("voters");
pub(crate) const FORGET_AFTER: StoreOption =
    StoreOption::new("forget_after", Timeout, MEMBER).default("24h").flag("forget-after");
pub(crate) const LEAVE_ON_STOP: StoreOption =
    StoreOption::new("leave_on_stop", Switch, MEMBER).without_method().flag("leave-on-stop");
pub(crate) const LEARNER: StoreOption = StoreOption::new("learner", Switch, MEMBER);
pub(crate) const HEARTBEAT: StoreOption =
    StoreOption::new("heartbeat", Timeout, MEMBER).default("50ms").flag("heartbeat-interval");
pub(crate) const ELECTION_TIMEOUT: StoreOption =
    StoreOption::new("election_timeout", Timeout, MEMBER).default("300ms").flag("election-timeout");
pub(crate) const LEADER_LEASES: StoreOption = StoreOption::new("leader_leases", Switch, MEMBER);
pub(crate) const REQUEST_TIMEOUT: StoreOption =
    StoreOption::new("request_timeout", Timeout, MEMBER_OR_MIRROR).default("5s");

// Peer authentication.
pub(crate) const SECRET_FILE: StoreOption =
    StoreOption::new("secret_file", Path, MEMBER).method("secret").flag("peer-secret-file");
pub(crate) const SECRET: StoreOption = StoreOption::new("secret", Secret, MEMBER).without_method();
pub(crate) const PREVIOUS_SECRET_FILE: StoreOption = StoreOption::new("previous_secret_file", Path, MEMBER)
    .method("previous_secret")
    .flag("previous-peer-secret-file");
pub(crate) const PEER_CERT_FILE: StoreOption =
    StoreOption::new("peer_cert_file", Path, MEMBER).method("peer_tls").flag("peer-cert-file");
pub(crate) const PEER_KEY_FILE: StoreOption =
    StoreOption::new("peer_key_file", Path, MEMBER).method("peer_tls").flag("peer-key-file");
pub(crate) const PEER_CA_FILE: StoreOption =
    StoreOption::new("peer_ca_file", Path, MEMBER).method("peer_tls").flag("peer-trusted-ca-file");
pub(crate) const PEER_AUTO_TLS: StoreOption =
    StoreOption::new("peer_auto_tls", Switch, MEMBER).method("peer_tls").flag("peer-auto-tls");
pub(crate) const ALLOW_INSECURE_PEERS: StoreOption =
    StoreOption::new("allow_insecure_peers", Switch, MEMBER).flag("allow-insecure-peers");

// Mirrors.
pub(crate) const PREFIXES: StoreOption = StoreOption::new("prefixes", Keys, MIRROR).method("mirror");
pub(crate) const CACHE: StoreOption = StoreOption::new("cache", Path, MIRROR);
pub(crate) const USER: StoreOption = StoreOption::new("user", User, MIRROR).client_flag("username");
pub(crate) const PASSWORD_FILE: StoreOption = StoreOption::new("password_file", Path, MIRROR).method("user");
pub(crate) const PASSWORD: StoreOption = StoreOption::new("password", Secret, MIRROR).without_method();

/// [`JOIN`] in the advice to join a cluster. `spinney serve` has one flag for the addresses, and one for joining.
pub(crate) const JOINING: StoreOption = JOIN.flag("initial-cluster-state existing");

/// [`PEERS`] in the advice to form a new cluster.
pub(crate) const FORMING: StoreOption = PEERS.flag("initial-cluster-state new");

/// [`WAIT`] in the advice to stop waiting for all initial members.
pub(crate) const WAITING_FOR_ALL: StoreOption = WAIT.flag("initial-cluster-state auto");

/// [`CERT_FILE`] in the advice to give a mirror a certificate.
#[cfg(feature = "connect-tls")]
pub(crate) const CLIENT_CERT: StoreOption =
    CERT_FILE.method("ClientTls::with_client_auth").client_flag("cert-file");

#[rustfmt::skip]
pub(crate) const OPTIONS: &[StoreOption] = &[
    NAME, DIR, DURABILITY,
    VALUE_BYTES, KEY_BYTES, TRANSACTION_BYTES, TREE_BYTES, LOG_BYTES, SEGMENT_BYTES, HISTORY, HISTORY_BYTES,
    EDITS, QUEUE_BYTES,
    SERVE, CLIENT_URL, HOST_WHITELIST, CORS, BODY_BYTES, BODY_TIMEOUT, BUFFER_BYTES, WORKERS,
    CERT_FILE, KEY_FILE, CA_FILE,
    PEERS, JOIN, FOUNDER, LISTEN, ADVERTISE, WAIT, CLUSTER_TOKEN, VOTERS, FORGET_AFTER, LEAVE_ON_STOP,
    LEARNER, HEARTBEAT, ELECTION_TIMEOUT, LEADER_LEASES, REQUEST_TIMEOUT,
    SECRET_FILE, SECRET, PREVIOUS_SECRET_FILE, PEER_CERT_FILE, PEER_KEY_FILE, PEER_CA_FILE, PEER_AUTO_TLS,
    ALLOW_INSECURE_PEERS,
    PREFIXES, CACHE, USER, PASSWORD_FILE, PASSWORD,
];
