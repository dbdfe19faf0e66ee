//! `serve`: serves a data directory over etcd's APIs, until a signal stops it.

mod config;
pub(super) mod config_file;
mod descriptors;
pub(super) mod etcd_flags;
mod force_new_cluster;
mod listen;
mod own_address;
mod peers;
mod problem_log;
pub(super) mod proxy;
mod ready;
mod service_manager;
mod store_limits;
mod v3;
mod wait_log;

use std::io::{self, Write as _};
use std::path::Path;
use std::pin::pin;
use std::process;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use signal_hook::consts::SIGXFSZ;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::base::model::ids::MemberId;
use crate::base::problem::ProblemKind;
use crate::cli::args::Serve;
use crate::cli::failure::{Failure, explain};
use crate::cli::output::count;
use crate::cli::signals;
use crate::cli::transfer::reject_etcd_directory;
use crate::consensus::net::{NetError, Refusal, RejectedConnections, Rejection};
use crate::consensus::wal::WalError;
use crate::engine::{OTHER_CLUSTER_PREFIX, has_refusal};
use crate::error::Error;
use crate::http::{Limits, Server, Startup};
use crate::lineage::{StopKind, StopReason};
use crate::store::{Cluster, Status, Store};
use config::ServeConfig;
use descriptors::Descriptors;
use listen::{Listener, Url};
use service_manager::MoreTime;
use wait_log::WaitLog;

/// Runs the server until SIGTERM or SIGINT. Returns after the requests in progress. `notes` are logged first.
pub(super) fn run(serve: &Serve, notes: &[String]) -> Result<(), Failure> {
    signals::handle(|signal| {
        log(&format!("{}: stopped before clients were served", signal.name()));
        service_manager::stopping();
        // The next start completes the recovery of the log.
        process::exit(0);
    })?;
    ignore_file_size_signal()?;
    let more_time = MoreTime::request();
    let mut descriptors = Descriptors::raise();
    for note in notes {
        log(&format!("note: {note}"));
    }
    let config = ServeConfig::from_flags(serve).map_err(Failure::plain)?;
    for warning in &config.warnings {
        log(&format!("warning: {warning}"));
    }
    let listeners = listen::bind(&config.listen).map_err(Failure::plain)?;
    let for_metrics =
        listen::bind_flag("listen-metrics-urls", &config.listen_metrics).map_err(Failure::plain)?;
    let client_urls = config.advertised(&listeners);
    let urls = |listeners: &[Listener]| listeners.iter().flat_map(|listener| listener.urls.clone()).collect();
    let (urls, metrics_urls): (Vec<_>, Vec<_>) = (urls(&listeners), urls(&for_metrics));
    // Read the certificates before the data directory is created, so that an invalid file leaves nothing
    // behind.
    let with_certificates = |listeners: Vec<Listener>| {
        let listeners = listeners.into_iter().map(|listener| listener.into_http(config.tls.as_ref()));
        listeners.collect::<io::Result<Vec<_>>>().map_err(|error| cannot_serve(&error))
    };
    let (listeners, for_metrics) = (with_certificates(listeners)?, with_certificates(for_metrics)?);
    let tls = listeners.iter().chain(&for_metrics).filter_map(|listener| listener.protocol.tls().cloned());
    let tls: Vec<_> = tls.collect();
    let mut limits = descriptors.bound(Limits::default(), 1);
    limits.body_bytes = serve.limits.body_bytes(limits.body_bytes);
    limits.buffer_bytes = usize::try_from(serve.limits.buffer_bytes).unwrap_or(usize::MAX);
    let startup = Startup::begin(listeners, for_metrics, config.hosts.clone(), limits.clone());
    let startup = startup.map_err(|error| cannot_serve(&error))?;
    for url in metrics_urls {
        log(&format!("member {} serves /health and /metrics on {url}", config.name));
    }
    let wait_log = Arc::new(WaitLog::new(startup.not_ready_reason()));
    let store = open(serve, &config, &client_urls, Arc::clone(&wait_log))?;
    let Status { index, files, warnings, .. } = store.status();
    for warning in warnings {
        log(&format!("warning: {warning}"));
    }
    let keys = count(files, "key", "keys");
    log(&format!("{} is open: {keys}, index {}", config.data_dir.display(), index.get()));
    if let Some(cluster) = store.cluster() {
        let (id, member, address) = (cluster.id(), cluster.member_id(), cluster.address());
        log(&format!(
            "member {} has id {member} in cluster {id}, and serves members on {address}",
            config.name
        ));
        let differing =
            config.peers.membership.as_ref().and_then(|flags| flags.differing(member, &cluster.members()));
        if let Some(current) = differing {
            log(&format!(
                "note: --initial-cluster is ignored after the first start; the members are {current}"
            ));
        }
    }

    let server = Server::new(store.clone()).name(config.name.clone()).cors(config.cors.clone()).log(log);
    let server = server.hosts(config.hosts.clone()).name_settings(store_limits::with_flags).ui(serve.ui);
    startup.opened(server.limits(limits).client_urls(client_urls).peer_urls(config.peers.urls.clone()));
    // The server's own threads handle connections. This thread waits for the end.
    let runtime = runtime(Builder::new_current_thread())?;
    let signal = runtime.block_on(async { until_signal() })?;
    {
        let mut end = pin!(async {
            tokio::select! {
                () = signal => {}
                never = problem_log::report(&store, &tls, descriptors) => match never {},
                reason = until_exit_reason(store.cluster(), serve.voters.is_some()) => {
                    service_manager::stopping();
                    startup.not_ready_reason().set(Some(store_limits::with_flags(&reason.to_string())));
                    log("this member no longer takes part: stopping after the requests in progress");
                }
            }
        });
        let mut enabling = pin!(v3::enable(&store, serve));
        let ready = async {
            ready::until_ready(store.cluster(), &wait_log).await;
            tokio::time::timeout(v3::CLIENTS_WAIT_MAX, &mut enabling).await.is_ok()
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
            drop(more_time);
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
    let (index, exit_reason) = (store.index(), store.cluster().and_then(|cluster| exit_reason(&cluster)));
    let (_, problems) = store.engine().log_status();
    if let Some(cluster) = store.cluster().filter(|_| serve.leave_on_stop && exit_reason.is_none()) {
        match cluster.leave() {
            Ok(()) => log(&format!("member {} has left the cluster", config.name)),
            Err(Error::Denied { reason: crate::consensus::raft::LeaderError::Pointless }) => {
                log(&format!("warning: member {} stays in the cluster: it is the last voter", config.name));
            }
            Err(error) if error.may_have_applied() => log(&format!(
                "warning: member {0} may still be in the cluster: {1}; if `spinney member list` has it, run `spinney member remove {0}`",
                config.name,
                explain(&error)
            )),
            Err(error) => {
                log(&format!("warning: member {} stays in the cluster: {}", config.name, explain(&error)))
            }
        }
    }
    drop(store);
    if let Some(reason) = exit_reason {
        return Err(Failure::plain(store_limits::with_flags(&reason.to_string())));
    }
    if let Some(problem) = problems.iter().find(|problem| problem.kind == ProblemKind::LogFailed) {
        let (index, path, failure) = (index.get(), config.data_dir.display(), &problem.text);
        return Err(Failure::plain(format_args!(
            "stopped at index {index}, but {path} may lack the newest writes: {failure}"
        )));
    }
    log(&format!(
        "stopped at index {}; all acknowledged writes are in {}",
        index.get(),
        config.data_dir.display()
    ));
    Ok(())
}

/// Logs the address of the web page, then the URLs at which `server` serves clients: scripts wait for those lines.
fn log_addresses(server: &str, urls: &[Url], has_ui: bool) {
    if let Some(url) = urls.iter().find(|url| has_ui && matches!(url, Url::Tcp { .. })) {
        log(&format!("the web page is at {url}/ui/"));
    }
    urls.iter().for_each(|url| log(&format!("{server} serves clients on {url}")));
}

/// Makes writes beyond the system's limit for the size of a file (`ulimit -f`) fail like those on a full disk.
/// Without a handler, the signal SIGXFSZ would end the process without a message.
fn ignore_file_size_signal() -> Result<(), Failure> {
    let registered = signal_hook::flag::register(SIGXFSZ, Arc::new(AtomicBool::new(false)));
    registered.map(drop).map_err(|error| Failure::plain(format_args!("cannot handle signals: {error}")))
}

pub(super) fn cannot_serve(error: &io::Error) -> Failure {
    Failure::plain(format_args!("cannot serve: {error}"))
}

/// Builds a tokio runtime.
pub(super) fn runtime(mut kind: Builder) -> Result<Runtime, Failure> {
    let runtime = kind.enable_all().thread_name("spinney-http").build();
    runtime.map_err(|error| Failure::plain(format_args!("cannot start: {error}")))
}

/// Returns a future that completes at the next SIGTERM or SIGINT. Until then, it notifies the service
/// manager's watchdog.
pub(super) fn until_signal() -> Result<impl Future<Output = ()>, Failure> {
    let (sender, mut requested) = oneshot::channel();
    // There is no receiver if the program is already stopping for another reason.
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

/// Interval between checks of the membership and of rejected connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns why the server has to exit. After a failure of its disk it stays, because it can still answer reads.
fn exit_reason(cluster: &Cluster) -> Option<StopReason> {
    cluster.stop_reason().filter(|reason| reason.kind() != StopKind::DiskFailed)
}

/// Completes when this member has to leave its cluster. Until then, it logs rejected connections and changes of the voters.
async fn until_exit_reason(cluster: Option<Cluster>, logs_voters: bool) -> StopReason {
    let Some(cluster) = cluster else { return std::future::pending().await };
    let mut logged = 0;
    let mut voters_log = logs_voters.then(|| VotersLog { id: cluster.member_id(), line: String::new() });
    loop {
        if let Some(voters_log) = &mut voters_log {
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

/// Logs what a cluster with `--voters` changes by itself.
struct VotersLog {
    id: MemberId,
    /// Last line about the voters.
    line: String,
}

impl VotersLog {
    fn update(&mut self, cluster: &Cluster) {
        let id = cluster.member_id();
        if std::mem::replace(&mut self.id, id) != id {
            log(&format!("this member was removed, and has joined anew with id {id}"));
        }
        let members = cluster.members();
        let Some(own) = members.iter().find(|member| member.id == id && cluster.is_caught_up()) else {
            return;
        };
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

/// Logs the first rejected connection or message for a reason.
fn log_rejection(rejected: &RejectedConnections) {
    let first = &rejected.first;
    match rejected.rejection {
        // Two members that connect to each other at the same time keep one of the connections, and a member that
        // stops closes all. /metrics has their number.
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

fn open(
    serve: &Serve,
    config: &ServeConfig,
    client_urls: &[String],
    wait_log: Arc<WaitLog>,
) -> Result<Store, Failure> {
    reject_etcd_directory(&config.data_dir)?;
    if config.force_new_cluster {
        force_new_cluster::run(&config.data_dir, config.peers.membership.as_ref())?;
    }
    let mut builder =
        Store::builder().dir(&config.data_dir).member(&config.name).durability(config.durability);
    builder = serve.limits.apply(builder, config.peers.membership.is_some());
    if let Some(membership) = &config.peers.membership {
        builder = membership.build(builder, &config.data_dir, client_urls).map_err(Failure::plain)?;
    }
    builder = builder.on_wait(move |reason| wait_log.report(Some(reason)));
    let store = builder.start().map_err(|error| Failure::plain(open_error(&config.data_dir, &error)))?;
    if !config.force_new_cluster {
        force_new_cluster::note_flag_removed(&config.data_dir);
    }
    Ok(store)
}

/// Describes an error of the store with the names of the flags, and adds a hint.
fn open_error(path: &Path, error: &Error) -> String {
    if let Error::InvalidSetting { setting, reason } = error {
        let reason = store_limits::with_flags(reason);
        if let Some(stop_reason) = reason.strip_prefix(OTHER_CLUSTER_PREFIX) {
            return stop_reason.to_owned();
        }
        return match *setting {
            // The path may be the default, without a flag.
            "dir" => format!("{} {reason}", path.display()),
            _ => format!("--{} {reason}", store_limits::flag(setting)),
        };
    }
    let hint = match error {
        Error::Net(NetError::Insecure { .. }) => {
            "; for certificates, use --peer-trusted-ca-file; if only members can reach the port, use --allow-insecure-peers"
        }
        Error::NotJoined { why } if !has_refusal(why) => {
            "; check the members in --initial-cluster, and that it has their URLs for peers"
        }
        Error::Forgotten { .. } => ", with --initial-cluster-state existing",
        Error::Log(WalError::InUse { .. }) => "; is a server running on it?",
        Error::Log(error) if error.is_damage() => {
            "; restore a backup with `spinney snapshot restore`, or let a member of a cluster join again, with an empty directory and --initial-cluster-state existing"
        }
        _ => "",
    };
    let reason = store_limits::with_flags(&explain(error));
    match error {
        // These name their action, as in `cannot create DIR: Permission denied`.
        Error::Log(WalError::Io { .. } | WalError::NoSpace { .. })
        | Error::Net(NetError::Io { .. })
        | Error::NoThread { .. } => reason,
        // The same text as when the member stopped.
        Error::Stopped { .. } => reason,
        _ => format!("cannot open {}: {reason}{hint}", path.display()),
    }
}

/// Maximum time for which the server waits until its log can take another line.
const LOG_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 250_000_000 };

/// Writes a line to the log, which is stderr. The line is lost if the log is a pipe that is full, or a terminal
/// that is stopped: the server has to notice signals all the same.
pub(super) fn log(line: &str) {
    let stderr = io::stderr();
    let is_writable =
        || retry_on_intr(|| poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], Some(&LOG_TIMEOUT)));
    if is_writable() != Ok(0) {
        // The server continues if stderr is closed.
        let _ = writeln!(&stderr, "spinney: {line}");
    }
}
