//! Arguments of `cluster-health`, `member` and `proxy`.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::Names;
use crate::cli::args::serve::ServerTls;
use crate::cli::args::values::{number, size, switch};

#[derive(Args, Debug)]
#[command(
    after_help = "Exit code: 0 if the cluster is healthy, 5 if it is not, and 4 if no server lists its members.\n\n\
        Examples:\n  spinney cluster-health\n  spinney cluster-health --forever"
)]
pub(crate) struct ClusterHealth {
    /// Repeat the check every 10 seconds
    #[arg(long, short)]
    pub(crate) forever: bool,
    #[arg(hide = true)]
    rest: Vec<OsString>,
}

#[derive(Subcommand)]
#[command(disable_help_subcommand = true, after_help = "Examples:\n  spinney member list")]
pub(crate) enum MemberCommand {
    /// List the members
    #[command(after_help = "Examples:\n  spinney member list\n  spinney member list --roles")]
    List {
        /// Show each member's version and whether it votes, and include absent standbys
        #[arg(long)]
        roles: bool,
        #[command(flatten)]
        names: Names,
    },
    /// Add a member
    #[command(
        override_usage = "spinney member add <NAME> <PEER-URL>",
        after_help = "Examples:\n  spinney member add n4 http://10.0.0.4:2380"
    )]
    Add(Names),
    /// Remove a member
    #[command(
        override_usage = "spinney member remove <MEMBER>",
        after_help = "MEMBER is an ID or a name.\n\nExamples:\n  spinney member remove n3\n  spinney member remove 8e9e05c52164694d"
    )]
    Remove(Names),
    /// Change the peer URLs of a member
    #[command(
        override_usage = "spinney member update <ID> <PEER-URLS>",
        after_help = "Examples:\n  spinney member update 8e9e05c52164694d http://10.0.0.5:2380"
    )]
    Update(Names),
    /// Transfer leadership to another member, such as before maintenance of the leader
    #[command(
        alias = "move-leader",
        override_usage = "spinney member transfer [MEMBER]",
        after_help = "MEMBER is an ID or a name. Without it, the leader chooses the member that has the most up-to-date log.\n\n\
            Examples:\n  spinney member transfer\n  spinney member transfer n2"
    )]
    Transfer(Names),
}

#[derive(Args, Debug)]
#[command(
    after_help = "The proxy fetches the member list from --endpoints, and forwards requests to the members in that \
        list.\nMembers at https:// URLs get the certificate in --cert-file. They are used only if --ca-file names CAs \
        to trust, or --endpoints has an https:// URL.\nIf a member fails after it received a write, the proxy responds with status 502 and does not send the write \
        again.\nSIGTERM and SIGINT stop the proxy after the requests in progress.\n\nExamples:\n  spinney proxy --endpoints \
        http://10.0.0.1:2379,http://10.0.0.2:2379\n  spinney proxy --endpoints http://10.0.0.1:2379 --readonly \\\n      \
        --listen-client-urls http://127.0.0.1:8080\n  spinney proxy --endpoints https://db1:2379 --ca-file ca.pem"
)]
pub(crate) struct Proxy {
    /// URLs to listen on for clients, separated by commas: http:// or https://, host and port; or unix:PATH
    #[arg(
        long,
        env = "ETCD_LISTEN_CLIENT_URLS",
        value_name = "URLS",
        default_value = "http://localhost:2379"
    )]
    pub(crate) listen_client_urls: String,
    #[command(flatten)]
    pub(crate) tls: ServerTls,
    /// Host names and IP addresses by which clients without TLS may reach the proxy, separated by commas. Prevents
    /// DNS rebinding [default: IP addresses, the hosts of the client URLs, and private names such as db or db.internal]
    #[arg(long, env = "ETCD_HOST_WHITELIST", value_name = "HOSTS")]
    pub(crate) host_whitelist: Option<String>,
    /// Memory for all large requests, large responses and events of shared watches together. Beyond this
    /// limit, requests wait or get status 503
    #[arg(long, env = "ETCD_BUFFER_BYTES", value_name = "SIZE", value_parser = size, default_value = "256M")]
    pub(crate) buffer_bytes: u64,
    /// Threads that serve clients: one for each core, but at most this many
    #[arg(long, env = "ETCD_WORKERS", value_name = "N", default_value = "8")]
    pub(crate) workers: std::num::NonZero<usize>,
    /// Reject all requests but GET
    #[arg(long)]
    pub(crate) readonly: bool,
    /// Serve the web page at /ui/. It is on by default: --ui=false turns it off
    #[arg(long, env = "ETCD_UI", value_parser = switch, default_value = "true")]
    pub(crate) ui: bool,
    /// How often to refresh the list of members, in milliseconds. With 0, the proxy uses only --endpoints,
    /// which may be other proxies
    #[arg(long, env = "ETCD_PROXY_REFRESH_INTERVAL", value_name = "MS", value_parser = number::<u64>, default_value_t = 30_000)]
    pub(crate) proxy_refresh_interval: u64,
    /// How long to avoid a member after it has failed, in milliseconds
    #[arg(long, env = "ETCD_PROXY_FAILURE_WAIT", value_name = "MS", value_parser = number::<u64>, default_value_t = 5_000)]
    pub(crate) proxy_failure_wait: u64,
    /// Timeout for connecting to a member, in milliseconds, not counting the DNS lookup
    #[arg(long, env = "ETCD_PROXY_DIAL_TIMEOUT", value_name = "MS", value_parser = number::<u64>, default_value_t = 1_000)]
    pub(crate) proxy_dial_timeout: u64,
}
