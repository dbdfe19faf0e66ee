//! The command `spinney serve`, which serves a data directory over etcd's APIs until a signal stops it.
//!
//! Start reading at [`run`], which takes these steps:
//!
//! | step | files |
//! | --- | --- |
//! | validate the flags | `config.rs`, `client_options.rs`, `peers.rs`, `store_limits.rs` |
//! | fit the default limits to the machine | `machine.rs`, `cgroup.rs` |
//! | bind the sockets for clients | `listen.rs`, `descriptors.rs` |
//! | open the store | `force_new_cluster.rs`, `peers.rs` |
//! | wait until clients can be served | `ready.rs` |
//! | serve, and report to the log and to systemd | `problem_log.rs`, `service_manager.rs` |
//!
//! A server uses two kinds of addresses: *client URLs* for the HTTP API, and *peer URLs* for the other
//! members of its cluster. `etcd_flags.rs` and `config_file.rs` let the command-line parser accept an
//! existing etcd configuration. `proxy.rs` is the command `spinney proxy`, which shares the listeners and the
//! log.
//!
//! # Adding a flag
//!
//! If the flag sets an option of the store, follow `src/base/options/mod.rs`, which generates it. Otherwise:
//!
//! 1. Add a field to `Serve` in `src/cli/args/serve.rs`, or to one of its groups, such as `StoreLimits`. The
//!    doc comment becomes the help. Give `--some-flag` the variable `ETCD_SOME_FLAG`, even if etcd has no
//!    such flag. Take the parser from `src/cli/args/values.rs`: a boolean needs `values::switch`.
//!    `--config-file` accepts the new flag automatically. `spinney proxy` does not, because it declares its
//!    own flags.
//! 2. If `etcd_flags.rs` lists the flag as unsupported, remove it there. If a released version ignored it, an
//!    invalid value must only cause a warning, so that the server still starts after an upgrade.
//!    `client_options.rs` handles such flags. But a flag that restricts access must be enforced or abort
//!    startup.
//! 3. Validate the value in `ServeConfig::from_flags`, which runs before any file or socket is created.
//! 4. Pass the value on: to the HTTP server in [`run`], to the store in [`open`], or to
//!    the cluster in `peers.rs`. Choose a default that works beside older members, which lack the flag.
//! 5. Add a test to `tests/cli/serving.rs`, and a line to `CHANGELOG.md`. Describe the flag in
//!    `docs/reference/options.md`, or in `docs/reference/etcd-differences.md` if it comes from etcd:
//!    `tests/cli/manual.rs` fails until the manual names it.

mod cgroup;
mod client_options;
mod config;
pub(super) mod config_file;
mod descriptors;
pub(super) mod etcd_flags;
mod force_new_cluster;
mod listen;
mod machine;
mod peers;
mod problem_log;
pub(super) mod proxy;
mod ready;
mod service_manager;
mod store_limits;

use std::fmt;
use std::io::{self, Write as _};
use std::pin::pin;
use std::process;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use signal_hook::consts::SIGXFSZ;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::base::diagnostics;
use crate::base::model::ids::{MemberId, Timestamp};
use crate::base::options::{DIR, Vocabulary};
use crate::base::problem::notices;
use crate::cli::args::Serve;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::output::count;
use crate::cli::signals;
use crate::cli::transfer::reject_etcd_directory;
use crate::consensus::net::{NetError, Refusal, RejectedConnections, Rejection};
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::http::{Server, Startup};
use crate::lineage::{StopKind, StopReason};
use crate::store::{Cluster, Status, Store};
use config::ServeConfig;
use descriptors::DescriptorBudget;
use listen::{Listener, Url};
use machine::Machine;
use ready::WaitLog;
use service_manager::StartTimeoutExtension;
use store_limits::ChosenLimits;

/// Interval between checks of the membership and of rejected connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum time that the server waits for stderr to become writable before it drops a log line.
const LOG_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// Runs the server until SIGTERM or SIGINT, and returns when the requests in progress have finished. `notes`
/// are remarks from parsing the command line, such as ignored flags, and are logged first.
pub(super) fn run(serve: &Serve, notes: &[String]) -> Result<(), CommandFailure> {
    Vocabulary::Serve.use_in_messages();
    signals::handle(|signal| {
        log(&format!("{}: stopped before clients were served", signal.name()));
        service_manager::stopping();
        // Exiting while the store is opening is safe, because the next start completes the recovery of the
        // log.
        process::exit(0);
    })?;
    ignore_file_size_signal()?;
    let timeout_extension = StartTimeoutExtension::request();
    let mut descriptors = DescriptorBudget::raise();

    for note in notes {
        log(&format!("note: {note}"));
    }
    apply_log_level(&serve.log_level);
    let config = ServeConfig::from_flags(serve).map_err(CommandFailure::plain)?;
    for warning in &config.warnings {
        log(&format!("warning: {warning}"));
    }
    // Log the limits before the store opens, because opening may already take too much memory.
    let machine = Machine::measure(&config.data_dir);
    let chosen = serve.limits.choose(&config.clients, config.peers.membership.is_some(), machine);
    for line in chosen.describe() {
        log(&line);
    }
    machine.limit_allocator();

    let bind = |listeners: &mut _, flag, urls| {
        listen::bind(listeners, flag, urls, &serve.tls).map_err(CommandFailure::plain)
    };
    let mut listeners = Vec::new();
    let mut for_metrics = Vec::new();
    bind(&mut listeners, "listen-client-urls", &config.listen)?;
    bind(&mut for_metrics, "listen-metrics-urls", &config.listen_metrics)?;
    let client_urls = config.advertised(&listeners);
    bind(&mut listeners, "listen-client-http-urls", &config.listen_http)?;
    let urls = listen::urls_of(&listeners);
    let metrics_urls = listen::urls_of(&for_metrics);

    // Read the certificates before the data directory is created, so that an invalid file leaves nothing
    // behind.
    let with_certificates = |listeners: Vec<Listener>| {
        let listeners = listeners.into_iter().map(|listener| listener.into_http(config.tls.as_ref()));
        listeners.collect::<io::Result<Vec<_>>>().map_err(|error| cannot_serve(&error))
    };
    let listeners = with_certificates(listeners)?;
    let for_metrics = with_certificates(for_metrics)?;

    // Start the HTTP server before the store opens, so that `/health` can say what the member is waiting for.
    let mut limits = descriptors.limit_connections(config.clients.limits.clone(), 1);
    chosen.apply_to_server(&mut limits);
    let hosts = config.hosts.clone().with_own_urls(&client_urls).with_own_urls(&urls);
    let startup = Startup::begin(listeners, for_metrics, hosts.clone(), limits.clone());
    let startup = startup.map_err(|error| cannot_serve(&error))?;
    for url in metrics_urls {
        log(&format!("member {} serves /health and /metrics on {url}", config.name));
    }

    let wait_log = Arc::new(WaitLog::new(startup.not_ready_reason()));
    let store = open(&config, &chosen, &client_urls, Arc::clone(&wait_log))?;
    log_opened(&store, &config);
    let _descriptor_shortage = store.engine().problem_finder(move || descriptors.problem());

    let server = Server::new(store.clone()).name(config.name.clone()).cors(config.cors.clone()).log(log);
    let server = server.hosts(hosts).ui(serve.ui);
    startup.opened(server.limits(limits).client_urls(client_urls).peer_urls(config.peers.urls.clone()));

    // The HTTP server handles connections on its own threads. This thread only monitors the member, and waits
    // for a reason to shut down.
    let runtime = runtime(Builder::new_current_thread())?;
    let signal = runtime.block_on(async { until_signal() })?;
    {
        let mut end = pin!(async {
            tokio::select! {
                () = signal => {}
                failure = problem_log::until_log_fails(&store) => {
                    service_manager::stopping();
                    startup.not_ready_reason().set(Some(failure));
                    log("the write-ahead log has failed: stopping after the requests in progress");
                }
                reason = until_exit_reason(store.cluster(), serve.voters.is_some()) => {
                    service_manager::stopping();
                    startup.not_ready_reason().set(Some(reason.to_string()));
                    log("this member no longer takes part: stopping after the requests in progress");
                }
            }
        });

        // Wait until the member is ready, and briefly for v3 to be enabled. `has_enabled` tells whether that
        // attempt has finished, and is `None` if the server must shut down first.
        let mut enabling = pin!(ready::enable_v3(&store, serve));
        let ready = async {
            ready::until_ready(store.cluster(), &wait_log).await;
            if let Some(warning) = chosen.make_room_for(&store) {
                log(&warning);
            }
            tokio::time::timeout(ready::V3_WAIT_MAX, &mut enabling).await.is_ok()
        };
        let has_enabled = runtime.block_on(async {
            tokio::select! {
                () = &mut end => None,
                has_enabled = ready => Some(has_enabled),
            }
        });

        if let Some(has_enabled) = has_enabled {
            log_addresses(&format!("member {}", config.name), &urls, serve.ui);
            startup.ready();
            drop(timeout_extension);
            service_manager::ready();
            runtime.block_on(async {
                tokio::select! {
                    () = &mut end => {}
                    () = enabling, if !has_enabled => end.await,
                }
            });
        }
    }

    drop(startup);
    shut_down(store, &config, serve.leave_on_stop)
}

/// Logs the version, the warnings and the size of a store that has just opened, and its identity in the cluster.
fn log_opened(store: &Store, config: &ServeConfig) {
    log(concat!("this is Spinney ", env!("CARGO_PKG_VERSION")));
    let Status { index, files, warnings, .. } = store.status();
    for warning in warnings {
        log(&format!("warning: {warning}"));
    }

    let keys = count(files, "key", "keys");
    log(&format!("{} is open: {keys}, index {}", config.data_dir.display(), index.get()));

    let Some(cluster) = store.cluster() else { return };
    let id = cluster.id();
    let member = cluster.member_id();
    let address = cluster.address();
    log(&format!("member {} has id {member} in cluster {id}, and serves members on {address}", config.name));
    if let Some(flags) = &config.peers.membership
        && let Some(current) = flags.describe_changed_members(member, &cluster.members())
    {
        log(&format!("note: --initial-cluster is ignored after the first start; the members are {current}"));
    }
}

/// Removes this member, called `name`, from its cluster for `--leave-on-stop`. The error is a message for the user.
fn leave_cluster(cluster: &Cluster, name: &str) -> Result<(), String> {
    match cluster.leave() {
        Ok(()) => log(&format!("member {name} has left the cluster")),
        Err(Error::Denied { reason: crate::consensus::raft::LeaderError::Pointless }) => {
            log(&format!("warning: member {name} stays in the cluster: it is the last voter"));
        }
        Err(error) if error.may_have_applied() => {
            return Err(format!(
                "member {name} may still be in the cluster: {}; if `spinney member list` has it, run `spinney member remove {name}`",
                explain(&error)
            ));
        }
        Err(error) => {
            return Err(format!(
                "member {name} stays in the cluster: {}; keep its data directory",
                explain(&error)
            ));
        }
    }
    Ok(())
}

/// Closes the store after the HTTP server has stopped. Returns an error, which the process exits with, if the
/// member had to stop taking part in its cluster, if writing its log has failed, or if it could not leave.
fn shut_down(store: Store, config: &ServeConfig, leave_on_stop: bool) -> Result<(), CommandFailure> {
    let index = store.index();
    let exit_reason = store.cluster().and_then(|cluster| exit_reason(&cluster));
    let log_failure = store.engine().problems().into_iter().find(|problem| problem.kind.is_log_failure());
    let left = match store.cluster() {
        Some(cluster) if leave_on_stop && exit_reason.is_none() && log_failure.is_none() => {
            leave_cluster(&cluster, &config.name)
        }
        _ => Ok(()),
    };
    drop(store);

    if let Some(reason) = exit_reason {
        return Err(CommandFailure::plain(reason));
    }
    if let Some(problem) = log_failure {
        let index = index.get();
        let path = config.data_dir.display();
        let failure = &problem.text;
        return Err(CommandFailure::plain(format_args!(
            "stopped at index {index}, but {path} may lack the newest writes: {failure}"
        )));
    }
    log(&format!(
        "stopped at index {}; all acknowledged writes are in {}",
        index.get(),
        config.data_dir.display()
    ));
    left.map_err(CommandFailure::plain)
}

/// Logs the address of the web page, and then the URLs at which `server` serves clients. The URLs come last,
/// because scripts take those lines as the sign that the server has started.
fn log_addresses(server: &str, urls: &[Url], has_ui: bool) {
    if has_ui && let Some(url) = urls.iter().find(|url| matches!(url, Url::Tcp { .. })) {
        log(&format!("the web page is at {url}/ui/"));
    }
    for url in urls {
        log(&format!("{server} serves clients on {url}"));
    }
}

/// Makes writes beyond the file size limit (`ulimit -f`) fail like writes on a full disk. Without a handler,
/// the signal SIGXFSZ would terminate the process without a message.
fn ignore_file_size_signal() -> Result<(), CommandFailure> {
    let registered = signal_hook::flag::register(SIGXFSZ, Arc::new(AtomicBool::new(false)));
    registered
        .map(drop)
        .map_err(|error| CommandFailure::plain(format_args!("cannot handle signals: {error}")))
}

pub(super) fn cannot_serve(error: &io::Error) -> CommandFailure {
    CommandFailure::plain(format_args!("cannot serve: {error}"))
}

/// Builds a tokio runtime.
pub(super) fn runtime(mut kind: Builder) -> Result<Runtime, CommandFailure> {
    let runtime = kind.enable_all().thread_name("spinney-http").build();
    runtime.map_err(|error| CommandFailure::plain(format_args!("cannot start: {error}")))
}

/// Returns a future that completes at the next SIGTERM or SIGINT. While it waits, it regularly tells
/// systemd's watchdog that the process is alive.
pub(super) fn until_signal() -> Result<impl Future<Output = ()>, CommandFailure> {
    let (sender, mut requested) = oneshot::channel();
    // Ignore a failed send: the receiver is gone if the process is already stopping for another reason.
    signals::handle(|signal| _ = sender.send(signal))?;
    Ok(async move {
        let interval = service_manager::watchdog_interval().unwrap_or(Duration::MAX);
        let signal = loop {
            match tokio::time::timeout(interval, &mut requested).await {
                Ok(Ok(signal)) => break signal,
                // The handler drops the sender only after a signal.
                Ok(Err(_)) => std::future::pending().await,
                Err(_) => service_manager::alive(),
            }
        };
        service_manager::stopping();
        log(&format!("{}: stopping after the requests in progress", signal.name()));
    })
}

/// Returns why the server has to exit, or `None` if it can keep running. A failed disk is left to
/// [`problem_log::until_log_fails`], which also serves a standalone server.
fn exit_reason(cluster: &Cluster) -> Option<StopReason> {
    cluster.stop_reason().filter(|reason| reason.kind() != StopKind::DiskFailed)
}

/// Completes when this member has stopped taking part in its cluster, so that the server must exit. Never
/// completes for a standalone server. While it waits, it logs rejected peer connections, new leaders, and
/// changes of the voters if `logs_voters` is set.
async fn until_exit_reason(cluster: Option<Cluster>, logs_voters: bool) -> StopReason {
    let Some(cluster) = cluster else { return std::future::pending().await };
    let mut logged = 0;
    let mut voters_log = VotersLog { id: cluster.member_id(), line: String::new() };
    let mut leader = None;
    loop {
        log_leader(&cluster, &mut leader);
        if logs_voters {
            voters_log.update(&cluster);
        }
        let rejected = cluster.rejected_connections();
        rejected[logged..].iter().for_each(log_rejection);
        logged = rejected.len();
        if let Some(reason) = exit_reason(&cluster) {
            return reason;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Logs the leader if it differs from `logged`, the leader that was logged last.
fn log_leader(cluster: &Cluster, logged: &mut Option<MemberId>) {
    let Some(leader) = cluster.leader().filter(|leader| Some(*leader) != *logged) else { return };
    // A joining or restored member learns the leader's id before it learns the members' names.
    if let Some(member) =
        cluster.members().into_iter().find(|member| member.id == leader && !member.name.is_empty())
    {
        log(&format!("the leader is {}", member.name));
        *logged = Some(leader);
    }
}

/// Logs the automatic membership changes of a cluster with `--voters`: a new set of voters, or this member
/// rejoining after it was removed.
struct VotersLog {
    /// This member's id at the last check. The id changes when the member rejoins.
    id: MemberId,
    /// The line that was last logged about the voters, kept so that it is not repeated.
    line: String,
}

impl VotersLog {
    fn update(&mut self, cluster: &Cluster) {
        let id = cluster.member_id();
        if self.id != id {
            self.id = id;
            log(&format!("this member was removed, and has joined anew with id {id}"));
        }

        let members = cluster.members();
        let Some(own) = members.iter().find(|member| member.id == id) else { return };
        if !cluster.is_caught_up() {
            return;
        }
        let voters: Vec<_> =
            members.iter().filter(|member| member.is_voter).map(|member| member.name.as_str()).collect();
        let line = format!(
            "the voters are {}; this member {}",
            voters.join(", "),
            if own.is_voter { "votes" } else { "stands by" }
        );
        if line != self.line {
            log(&line);
            self.line = line;
        }
    }
}

/// Logs that a peer's connection or message was rejected. This is called only for the first rejection with
/// each reason.
fn log_rejection(rejected: &RejectedConnections) {
    let first = &rejected.first;
    match rejected.rejection {
        // These rejections are normal, so they are only counted in /metrics: two members that connect to each
        // other at the same time drop one connection, and a member that stops closes all of its connections.
        Rejection::Refused(Refusal::OldSession) | Rejection::Disconnected => {}
        Rejection::Nonsense => {
            log(&format!(
                "a member sent an invalid message ({first}); further ones are only counted, in /metrics"
            ));
        }
        _ => log(&format!(
            "rejected a connection ({first}); further ones for this reason are only counted, in /metrics"
        )),
    }
}

/// Opens the store as the flags describe, without waiting until it has caught up with its cluster.
fn open(
    config: &ServeConfig,
    limits: &ChosenLimits<'_>,
    client_urls: &[String],
    wait_log: Arc<WaitLog>,
) -> Result<Store, CommandFailure> {
    reject_etcd_directory(&config.data_dir)?;
    if config.force_new_cluster {
        force_new_cluster::run(&config.data_dir, config.peers.membership.as_ref())?;
    }

    let mut builder =
        Store::builder().dir(&config.data_dir).member(&config.name).durability(config.durability);
    builder = limits.apply(builder);
    if let Some(membership) = &config.peers.membership {
        builder = membership.build(builder, &config.data_dir, client_urls).map_err(CommandFailure::plain)?;
    }
    builder = builder.on_wait(move |reason| wait_log.report(Some(reason)));

    let store = builder.start().map_err(|error| CommandFailure::plain(open_error(config, &error)))?;
    if !config.force_new_cluster {
        force_new_cluster::remove_marker(&config.data_dir);
    }
    Ok(store)
}

/// Returns the message for a failure to open the store. It adds a hint for common mistakes.
fn open_error(config: &ServeConfig, error: &Error) -> String {
    let path = &config.data_dir;
    let hint = match error {
        Error::Net(NetError::Insecure { .. }) => {
            "; for certificates, use --peer-trusted-ca-file; if only members can reach the port, use --allow-insecure-peers"
        }
        Error::Forgotten { .. } => ", with --initial-cluster-state existing",
        Error::Log(WalError::InUse { .. }) => "; is a server running on it?",
        Error::Log(error) if error.is_damage() && config.peers.membership.is_some() => {
            "; move the directory away (it may hold the only copy of some writes), and start with \
             --initial-cluster-state existing to receive the data from the other members; only if there are none, see \
             `spinney help snapshot`"
        }
        Error::Log(error) if error.is_damage() => {
            "; move the directory away (it may hold the only copy of some writes); if this server has no cluster, \
             restore a backup with `spinney snapshot restore`"
        }
        _ => "",
    };

    let reason = explain(error);
    match error {
        // Show the path instead of `--data-dir`, because the user may not have given that flag.
        Error::InvalidSetting { setting, reason } if *setting == DIR.name => {
            format!("{} {reason}", path.display())
        }
        Error::InvalidSetting { .. } => reason,
        // These errors need no prefix, because they already say what failed, as in
        // `cannot create DIR: Permission denied`.
        Error::Log(WalError::Io { .. } | WalError::NoSpace { .. })
        | Error::Net(NetError::Io { .. })
        | Error::NoThread { .. } => reason,
        // Add no prefix, so that the operator sees the same message as when the member stopped.
        Error::Stopped { .. } => reason,
        _ => format!("cannot open {}: {reason}{hint}", path.display()),
    }
}

/// Writes a log line to stderr. If stderr is blocked, as a full pipe or a paused terminal is, the line is
/// dropped after a short wait. Otherwise the server could hang here, and never react to a signal.
pub(super) fn log(line: &str) {
    let stderr = io::stderr();
    let is_writable =
        || retry_on_intr(|| poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&LOG_TIMEOUT)));
    if is_writable() != Ok(0) {
        // The server continues if stderr is closed.
        let _ = writeln!(&stderr, "spinney: {line}");
    }
}

/// Applies `--log-level`, which can add the [diagnostic log](crate::base::diagnostics) to the server's log.
/// An unknown level is not an error, because etcd configurations name other levels.
fn apply_log_level(level: &str) {
    match level.to_ascii_lowercase().as_str() {
        "" | "info" => {}
        "debug" => diagnostics::set_printer(print_event),
        _ => log("note: --log-level is ignored: the only levels are info and debug"),
    }
}

/// Queues the line as a notice, because a blocked stderr must not stall Raft.
#[allow(clippy::disallowed_methods, reason = "timestamps in the log do not affect the store")]
fn print_event(event: fmt::Arguments<'_>) {
    let now = Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    notices::print(format!("{now} debug: {event}"));
}
