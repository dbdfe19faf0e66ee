//! Arguments of `serve`. Flags and environment variables use the same names as in etcd.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, ValueEnum};

use super::values;
use crate::base::options::{OPTIONS, OptionValue, StoreOption, ValueForm};

/// How durably a write must be stored before the server acknowledges it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Durability {
    /// On disk: survives a power loss
    Disk,
    /// In the page cache: survives a process crash, but not a machine crash
    Process,
}

/// Value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClusterState {
    New,
    Existing,
    Auto,
}

/// Value of `--enable-v3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnableV3 {
    Always,
    Never,
    /// Enable the v3 API only if the store is new. This applies when the flag is not given.
    IfNew,
}

fn enable_v3(text: &str) -> Result<EnableV3, values::ValueError> {
    if text == "auto" {
        return Ok(EnableV3::IfNew);
    }
    let is_on = values::switch(text)?;
    Ok(if is_on { EnableV3::Always } else { EnableV3::Never })
}

/// TLS options for clients at https:// URLs.
#[derive(Args, Debug)]
#[command(next_help_heading = "Clients")]
pub(crate) struct ServerTls {
    /// Certificate of the server for https:// URLs, in PEM
    #[arg(long, env = "ETCD_CERT_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) cert_file: Option<PathBuf>,
    /// Private key for --cert-file, in PEM
    #[arg(long, env = "ETCD_KEY_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) key_file: Option<PathBuf>,
    /// Require client certificates signed by a CA in --trusted-ca-file. A certificate's common name is used
    /// as the user name
    #[arg(long, env = "ETCD_CLIENT_CERT_AUTH", value_parser = values::switch)]
    pub(crate) client_cert_auth: bool,
    /// CAs that sign client certificates, in PEM. If set, clients need a certificate even without
    /// --client-cert-auth
    #[arg(long, env = "ETCD_TRUSTED_CA_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) trusted_ca_file: Option<PathBuf>,
}

/// TLS options for other members at https:// URLs.
#[derive(Args, Debug)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct MemberTls {
    /// Certificate that this member presents to other members at https:// URLs, in PEM
    #[arg(long, env = "ETCD_PEER_CERT_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) peer_cert_file: Option<PathBuf>,
    /// Private key for --peer-cert-file, in PEM
    #[arg(long, env = "ETCD_PEER_KEY_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) peer_key_file: Option<PathBuf>,
    /// Require connecting members to present a certificate signed by a CA in --peer-trusted-ca-file
    #[arg(long, env = "ETCD_PEER_CLIENT_CERT_AUTH", value_parser = values::switch)]
    pub(crate) peer_client_cert_auth: bool,
    /// CAs that sign the certificates of members, in PEM; implies --peer-client-cert-auth
    #[arg(long, env = "ETCD_PEER_TRUSTED_CA_FILE", value_name = "FILE", value_parser = values::path())]
    pub(crate) peer_trusted_ca_file: Option<PathBuf>,
    /// Encrypt connections between members without certificates. This does not authenticate them: use
    /// --peer-secret-file for that
    #[arg(long, env = "ETCD_PEER_AUTO_TLS", value_parser = values::switch)]
    pub(crate) peer_auto_tls: bool,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Each flag has an environment variable, such as ETCD_DATA_DIR for --data-dir.\nOther flags of etcd are \
        ignored with a note, or rejected with the reason.\nSIGTERM and SIGINT stop the server after the requests in \
        progress.\n\nExamples:\n  spinney serve\n  spinney serve --data-dir ./data \
        --listen-client-urls http://10.0.0.1:2379\n  spinney serve --listen-client-urls https://0.0.0.0:2379 \\\n      \
        --advertise-client-urls https://db.example.com:2379 \\\n      --cert-file server.pem --key-file server.key\n  \
        spinney serve --name n1 --peer-secret-file secret \\\n      --listen-client-urls http://10.0.0.1:2379 \\\n      \
        --listen-peer-urls http://10.0.0.1:2380 \\\n      \
        --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380"
)]
pub(crate) struct Serve {
    /// Name of the member, unique in its cluster
    #[arg(long, env = "ETCD_NAME", default_value = "default", help_heading = "Member")]
    pub(crate) name: String,
    /// Data directory; created if missing [default: NAME.spinney]
    #[arg(
        long,
        env = "ETCD_DATA_DIR",
        value_name = "DIR",
        value_parser = values::path(),
        help_heading = "Member"
    )]
    pub(crate) data_dir: Option<PathBuf>,
    /// Read all options from this file in etcd's YAML format; other flags and variables are ignored
    #[arg(
        long,
        env = "ETCD_CONFIG_FILE",
        value_name = "FILE",
        value_parser = values::path(),
        help_heading = "Member"
    )]
    pub(crate) config_file: Option<PathBuf>,
    /// Where a write must be stored before it is acknowledged: on disk, or in the page cache (process)
    #[arg(long, env = "ETCD_DURABILITY", value_enum, default_value_t = Durability::Disk, help_heading = "Member")]
    pub(crate) durability: Durability,

    /// URLs to listen on for clients, separated by commas: http:// or https://, host and port; or unix:PATH
    #[arg(
        long,
        env = "ETCD_LISTEN_CLIENT_URLS",
        value_name = "URLS",
        default_value = "http://localhost:2379",
        help_heading = "Clients"
    )]
    pub(crate) listen_client_urls: String,
    /// URLs that clients should use [default: --listen-client-urls]
    #[arg(long, env = "ETCD_ADVERTISE_CLIENT_URLS", value_name = "URLS", help_heading = "Clients")]
    pub(crate) advertise_client_urls: Option<String>,
    /// More URLs to listen on, separated by commas, that serve only /health, /livez, /readyz and /metrics
    #[arg(long, env = "ETCD_LISTEN_METRICS_URLS", value_name = "URLS", help_heading = "Clients")]
    pub(crate) listen_metrics_urls: Option<String>,
    /// Origins whose web pages may use the API, separated by commas, or * for all [default: only the server's own]
    #[arg(long, env = "ETCD_CORS", value_name = "ORIGINS", help_heading = "Clients")]
    pub(crate) cors: Option<String>,
    /// Host names and addresses by which clients without TLS may reach the server, separated by commas, or *
    /// for all [default: IP addresses, advertised names, and private names such as db or db.internal]
    #[arg(long, env = "ETCD_HOST_WHITELIST", value_name = "HOSTS", help_heading = "Clients")]
    pub(crate) host_whitelist: Option<String>,
    /// Serve the web page at /ui/. It is on by default: --ui=false turns it off
    #[arg(long, env = "ETCD_UI", value_parser = values::switch, default_value = "true", help_heading = "Clients")]
    pub(crate) ui: bool,
    /// Serve etcd's v3 API. This cannot be undone. It is on for a new store or cluster unless
    /// --enable-v3=false is set
    #[arg(
        long,
        env = "ETCD_ENABLE_V3",
        action = ArgAction::SetTrue,
        value_parser = enable_v3,
        default_value = "auto",
        help_heading = "Clients"
    )]
    pub(crate) enable_v3: EnableV3,
    #[command(flatten)]
    pub(crate) tls: ServerTls,

    /// URLs to listen on for other members, separated by commas. A server without other members becomes a
    /// cluster of one that others can join [default: http://localhost:2380 if --initial-cluster names other
    /// members]
    #[arg(long, env = "ETCD_LISTEN_PEER_URLS", value_name = "URLS", help_heading = "Cluster")]
    pub(crate) listen_peer_urls: Option<String>,
    /// URLs that other members use to reach this member
    /// [default: as in --initial-cluster, or --listen-peer-urls]
    #[arg(long, env = "ETCD_INITIAL_ADVERTISE_PEER_URLS", value_name = "URLS", help_heading = "Cluster")]
    pub(crate) initial_advertise_peer_urls: Option<String>,
    /// Initial members of a new cluster, or members of the cluster to join: NAME=URL, separated by commas
    #[arg(long, env = "ETCD_INITIAL_CLUSTER", value_name = "MEMBERS", help_heading = "Cluster")]
    pub(crate) initial_cluster: Option<String>,
    /// What a member with an empty directory does. auto joins if any listed member already belongs to a
    /// cluster, and forms one if all are new. new forms one as soon as a majority is new. existing only joins
    #[arg(
        long,
        env = "ETCD_INITIAL_CLUSTER_STATE",
        value_enum,
        value_name = "STATE",
        default_value = "auto",
        help_heading = "Cluster"
    )]
    pub(crate) initial_cluster_state: ClusterState,
    /// Name that tells clusters with the same initial members apart
    #[arg(
        long,
        env = "ETCD_INITIAL_CLUSTER_TOKEN",
        value_name = "WORD",
        default_value = "etcd-cluster",
        help_heading = "Cluster"
    )]
    pub(crate) initial_cluster_token: String,
    /// Turn this member into a new cluster of one after quorum is lost: see `spinney help recover`. Refused
    /// while other members respond. If the flag is left set, later starts ignore it, also after a refusal
    #[arg(long, env = "ETCD_FORCE_NEW_CLUSTER", value_parser = values::switch, help_heading = "Cluster")]
    pub(crate) force_new_cluster: bool,
    /// Number of voting members to maintain; must be odd and the same on all members. The others are
    /// standbys, which take over when a voter stops or fails. This lets members with new names and addresses
    /// replace old ones
    #[arg(long, env = "ETCD_VOTERS", value_name = "N", value_parser = values::number::<usize>, help_heading = "Cluster")]
    pub(crate) voters: Option<usize>,
    /// With --voters, remove a member that has been absent for this long. If it returns, it joins as a new
    /// member [default: 24h]
    #[arg(long, env = "ETCD_FORGET_AFTER", value_name = "DURATION", value_parser = values::duration, help_heading = "Cluster")]
    pub(crate) forget_after: Option<Duration>,
    /// On SIGTERM or SIGINT, remove this member from the cluster, unless it is the last voter. Use this if
    /// the data directory is discarded when the server stops
    #[arg(long, env = "ETCD_LEAVE_ON_STOP", value_parser = values::switch, help_heading = "Cluster")]
    pub(crate) leave_on_stop: bool,
    /// info, or debug to also log elections, snapshots, membership changes, peer connections and slow fsyncs
    #[arg(
        long,
        env = "ETCD_LOG_LEVEL",
        value_name = "LEVEL",
        default_value = "info",
        help_heading = "Cluster"
    )]
    pub(crate) log_level: String,
    /// File with a secret of at least 16 bytes, the same on all members. Members without it are rejected
    #[arg(
        long,
        env = "ETCD_PEER_SECRET_FILE",
        value_name = "FILE",
        value_parser = values::path(),
        help_heading = "Cluster"
    )]
    pub(crate) peer_secret_file: Option<PathBuf>,
    /// File with the old secret that --peer-secret-file replaces. Both are accepted, so that members can be
    /// restarted one at a time
    #[arg(
        long,
        env = "ETCD_PREVIOUS_PEER_SECRET_FILE",
        value_name = "FILE",
        value_parser = values::path(),
        help_heading = "Cluster"
    )]
    pub(crate) previous_peer_secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) peer_tls: MemberTls,
    /// Allow listening for members on a non-loopback address without a secret or certificates. Any host that
    /// reaches the port can then change all data
    #[arg(long, env = "ETCD_ALLOW_INSECURE_PEERS", value_parser = values::switch, help_heading = "Cluster")]
    pub(crate) allow_insecure_peers: bool,
    /// Interval between heartbeats of the leader, in milliseconds [default: 50]
    #[arg(long, env = "ETCD_HEARTBEAT_INTERVAL", value_name = "MS", help_heading = "Cluster")]
    pub(crate) heartbeat_interval: Option<u64>,
    /// Minimum time without a heartbeat before a member starts an election, in milliseconds; the maximum is
    /// twice as long [default: 300]
    #[arg(long, env = "ETCD_ELECTION_TIMEOUT", value_name = "MS", help_heading = "Cluster")]
    pub(crate) election_timeout: Option<u64>,
    #[command(flatten)]
    pub(crate) limits: StoreLimits,
    #[command(flatten)]
    pub(crate) client_flags: ClientFlags,
}

/// The flags that are generated from the table of options, and their values.
#[derive(Debug)]
pub(crate) struct StoreLimits(pub(crate) Vec<(StoreOption, OptionValue)>);

impl Args for StoreLimits {
    fn augment_args(command: Command) -> Command {
        command.args(OPTIONS.iter().filter_map(generated_flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for StoreLimits {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let generated = OPTIONS.iter().filter(|option| option.help.is_some());
        let given = generated.filter_map(|option| Some((*option, matches.get_one(option.name).cloned()?)));
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the generated flag of `option`, or `None` if the option has no flag, or its flag is declared in
/// this file.
fn generated_flag(option: &StoreOption) -> Option<Arg> {
    let (flag, help, form) = (option.flag?, option.help?, option.form);
    let (help, default) = match option.default_in_help {
        Some(description) => (format!("{help} [default: {description}]"), None),
        None => (help.to_owned(), option.default),
    };
    let value_name = match form {
        ValueForm::Size => "SIZE",
        ValueForm::Count | ValueForm::PositiveCount => "N",
        _ => "VALUE",
    };
    let arg = Arg::new(option.name)
        .long(flag)
        .env(format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_")))
        .value_name(value_name)
        .value_parser(move |text: &str| form.parse(text).map_err(|expected| format!("should be {expected}")))
        .default_value(default)
        .help(help)
        .help_heading("Limits, in bytes or as 5M");
    Some(arg)
}

/// Flags of etcd that affect the client API. Their values stay text here, because most invalid values only
/// cause a warning.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Further flags of etcd")]
pub(crate) struct ClientFlags {
    /// Maximum number of operations in a v3 transaction [default: 128]
    #[arg(long, env = "ETCD_MAX_TXN_OPS", value_name = "N")]
    pub(crate) max_txn_ops: Option<String>,
    /// Maximum size of a v3 write. Also raises the default of --transaction-bytes
    #[arg(long, env = "ETCD_MAX_REQUEST_BYTES", value_name = "BYTES")]
    pub(crate) max_request_bytes: Option<String>,
    /// Used as --tree-bytes if that flag is not set
    #[arg(long, env = "ETCD_QUOTA_BACKEND_BYTES", value_name = "BYTES")]
    pub(crate) quota_backend_bytes: Option<String>,
    /// Maximum number of gRPC calls per connection [default and maximum: 4096]
    #[arg(long, env = "ETCD_MAX_CONCURRENT_STREAMS", value_name = "N")]
    pub(crate) max_concurrent_streams: Option<String>,
    /// Interval between progress notifications of a v3 watch [default: 10m]
    #[arg(long, env = "ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", value_name = "DURATION")]
    pub(crate) watch_progress_notify_interval: Option<String>,
    /// The name of --watch-progress-notify-interval before etcd 3.6
    #[arg(long, env = "ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", hide = true)]
    pub(crate) experimental_watch_progress_notify_interval: Option<String>,
    /// simple, or jwt,ttl=DURATION for v3 tokens that expire even while they are used
    #[arg(long, env = "ETCD_AUTH_TOKEN", value_name = "KIND")]
    pub(crate) auth_token: Option<String>,
    /// Time after which an unused v3 token expires [default: 24 hours]
    #[arg(long, env = "ETCD_AUTH_TOKEN_TTL", value_name = "SECONDS")]
    pub(crate) auth_token_ttl: Option<String>,
    /// Oldest version of TLS for clients: TLS1.2 or TLS1.3
    #[arg(long, env = "ETCD_TLS_MIN_VERSION", value_name = "VERSION")]
    pub(crate) tls_min_version: Option<String>,
    /// Newest version of TLS for clients: TLS1.2 or TLS1.3
    #[arg(long, env = "ETCD_TLS_MAX_VERSION", value_name = "VERSION")]
    pub(crate) tls_max_version: Option<String>,
    /// More URLs to listen on, like --listen-client-urls
    #[arg(long, env = "ETCD_LISTEN_CLIENT_HTTP_URLS", value_name = "URLS")]
    pub(crate) listen_client_http_urls: Option<String>,
    /// Serve the v3 API as JSON, too. It is on by default: --enable-grpc-gateway=false turns it off
    #[arg(long, env = "ETCD_ENABLE_GRPC_GATEWAY", value_parser = values::switch, default_value = "true")]
    pub(crate) enable_grpc_gateway: bool,
    /// Serve the v2 API, which most spinney commands need. It is on by default: --enable-v2=false turns it
    /// off
    #[arg(long, env = "ETCD_ENABLE_V2", value_parser = values::switch, default_value = "true")]
    pub(crate) enable_v2: bool,
}
