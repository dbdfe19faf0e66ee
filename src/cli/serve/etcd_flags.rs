//! Flags of etcd that this server does not implement. They are still recognized, so that an operator who
//! reuses an etcd configuration learns why each one is ignored or rejected.
//!
//! An option that restricts access or finds the other members is never ignored, whether it is a flag, a
//! variable or a key of the config file. Otherwise the server would be open to more clients, or form a
//! cluster of its own.

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::cli::args::switch;
use crate::cli::args::values::unquoted;
use crate::cli::failure::CommandFailure;

/// What the server does when it is given an unsupported flag of etcd. Each variant contains the explanation
/// for the user.
enum FlagPolicy {
    /// The server starts, and logs a note.
    Ignored(&'static str),
    /// The server does not start.
    Refused(&'static str),
    /// The server does not start unless the flag's value equals the first field, which is etcd's default. The
    /// second field is the explanation.
    RefusedUnless(&'static str, &'static str),
}

use FlagPolicy::{Ignored, Refused, RefusedUnless};

const SNAPSHOTS: &str = "a snapshot is taken when the log reaches --log-bytes, and old files are reused";
const MEMBER_NAMES: &str = "every certificate that --peer-trusted-ca-file verifies is accepted, whatever its name; \
    use a CA that signs only for members, or --peer-secret-file";
const CLIENT_NAMES: &str = "every client certificate that --trusted-ca-file verifies is accepted, whatever its name; \
    use a CA that signs only for the allowed clients";
const ROOT_PASSWORD: &str = "the server would be open to all clients; remove the variable, and run `etcdctl user add root` \
    and `etcdctl auth enable` before clients can reach a new store";
const V3: &str = "the v3 API is served at the client URLs; see --enable-v3";
const HISTORY: &str = "old revisions are dropped when they exceed --history or --history-bytes";
const BACKEND: &str = "it tunes etcd's database file, and the keys are in memory here";
const LEASES: &str = "the deadlines of leases are always replicated";
const PINGS: &str = "the server answers every ping, and sends none";
const TRACING: &str = "the server exports no traces";
const SOCKETS: &str = "the options and timeouts of sockets are fixed";
const ETCD_VERSIONS: &str = "it concerns downgrades between versions of etcd";
const LEARNERS: &str = "learners have no limit of their own";
const OWN_CERTIFICATE: &str = "a member connects to its peers with --peer-cert-file and --peer-key-file";
const LOGGING: &str = "the log is always text on stderr";
const DISCOVERY: &str = "there is no discovery service; name the members with --initial-cluster";
const PROXY: &str = "use `spinney proxy` with --endpoints";
const CHECKS: &str = "checksums of stored data and of messages are always verified";
const OLD: &str = "etcd has ignored it since version 2";
const OLD_CA_FLAG: &str = "use --trusted-ca-file and --client-cert-auth";

/// Name of a flag, whether it takes a value, and its policy.
type Flag = (&'static str, bool, FlagPolicy);

/// The flags of etcd 3.4 that this server does not implement, and later flags that it refuses.
const FLAGS: &[Flag] = &[
    ("snapshot-count", true, Ignored(SNAPSHOTS)),
    ("max-snapshots", true, Ignored(SNAPSHOTS)),
    ("max-wals", true, Ignored(SNAPSHOTS)),
    (
        "initial-election-tick-advance",
        false,
        Ignored("the first election has the same timeout as later ones"),
    ),
    ("pre-vote", false, Ignored("a pre-vote always precedes an election")),
    (
        "strict-reconfig-check",
        false,
        Ignored("a change of members that would lose the majority is always rejected"),
    ),
    ("peer-ca-file", true, Refused("use --peer-trusted-ca-file")),
    ("peer-crl-file", true, Refused("certificate revocation lists are not supported")),
    ("peer-cert-allowed-cn", true, Refused(MEMBER_NAMES)),
    ("peer-cert-allowed-hostname", true, Refused(MEMBER_NAMES)),
    (
        "experimental-peer-skip-client-san-verification",
        false,
        Ignored("a member may connect from any address"),
    ),
    ("auto-compaction-mode", true, Ignored(HISTORY)),
    ("auto-compaction-retention", true, Ignored(HISTORY)),
    ("backend-batch-interval", true, Ignored(BACKEND)),
    ("backend-batch-limit", true, Ignored(BACKEND)),
    ("experimental-backend-bbolt-freelist-type", true, Ignored(BACKEND)),
    ("experimental-compaction-batch-limit", true, Ignored(HISTORY)),
    ("experimental-enable-lease-checkpoint", false, Ignored(LEASES)),
    ("experimental-enable-v2v3", true, Refused("the v2 and v3 APIs always have the same keys")),
    ("experimental-initial-corrupt-check", false, Ignored(CHECKS)),
    ("experimental-corrupt-check-time", true, Ignored(CHECKS)),
    ("experimental-warning-apply-duration", true, Ignored(LOGGING)),
    ("bcrypt-cost", true, Ignored("passwords are hashed with argon2")),
    ("grpc-keepalive-min-time", true, Ignored(PINGS)),
    ("grpc-keepalive-interval", true, Ignored(PINGS)),
    ("grpc-keepalive-timeout", true, Ignored(PINGS)),
    ("logger", true, Ignored(LOGGING)),
    ("log-output", true, Ignored(LOGGING)),
    ("log-outputs", true, Ignored(LOGGING)),
    ("log-package-levels", true, Ignored(LOGGING)),
    ("debug", false, Ignored("use --log-level debug")),
    ("metrics", true, Ignored("/metrics is served with the API")),
    ("enable-pprof", false, Ignored("the server has no profiler")),
    ("wal-dir", true, Refused("the log is part of the data directory; use --data-dir")),
    ("auto-tls", false, Refused("certificates are not generated; use --cert-file and --key-file")),
    ("client-crl-file", true, Refused("certificate revocation lists are not supported")),
    ("client-cert-allowed-hostname", true, Refused(CLIENT_NAMES)),
    ("ca-file", true, Refused(OLD_CA_FLAG)),
    ("cipher-suites", true, Refused("the cipher suites are always the defaults of rustls")),
    ("discovery", true, Refused(DISCOVERY)),
    ("discovery-endpoints", true, Refused(DISCOVERY)),
    ("discovery-token", true, Refused(DISCOVERY)),
    ("discovery-srv", true, Refused(DISCOVERY)),
    ("discovery-srv-name", true, Refused(DISCOVERY)),
    ("discovery-fallback", true, Ignored(DISCOVERY)),
    ("discovery-proxy", true, Refused(DISCOVERY)),
    ("proxy", true, RefusedUnless("off", PROXY)),
    ("proxy-failure-wait", true, Ignored(PROXY)),
    ("proxy-refresh-interval", true, Ignored(PROXY)),
    ("proxy-dial-timeout", true, Ignored(PROXY)),
    ("proxy-write-timeout", true, Ignored(PROXY)),
    ("proxy-read-timeout", true, Ignored(PROXY)),
    ("gateway", true, Refused("the server has no gateway; use `spinney proxy`")),
];

/// The flags that etcd has added after 3.4.23, up to 3.6, and that this server ignores.
///
/// As a variable or in a config file, each only causes a note in the log, so that etcd's configuration works
/// unchanged.
const LATER_FLAGS: &[Flag] = &[
    ("backend-bbolt-freelist-type", true, Ignored(BACKEND)),
    ("memory-mlock", false, Ignored(BACKEND)),
    ("experimental-memory-mlock", false, Ignored(BACKEND)),
    ("bootstrap-defrag-threshold-megabytes", true, Ignored(BACKEND)),
    ("experimental-bootstrap-defrag-threshold-megabytes", true, Ignored(BACKEND)),
    ("experimental-txn-mode-write-with-shared-buffer", false, Ignored(BACKEND)),
    ("experimental-stop-grpc-service-on-defrag", false, Ignored(BACKEND)),
    ("compaction-batch-limit", true, Ignored(HISTORY)),
    ("compaction-sleep-interval", true, Ignored(HISTORY)),
    ("experimental-compaction-sleep-interval", true, Ignored(HISTORY)),
    ("snapshot-catchup-entries", true, Ignored(SNAPSHOTS)),
    ("experimental-snapshot-catchup-entries", true, Ignored(SNAPSHOTS)),
    ("experimental-enable-lease-checkpoint-persist", false, Ignored(LEASES)),
    ("corrupt-check-time", true, Ignored(CHECKS)),
    ("compact-hash-check-time", true, Ignored(CHECKS)),
    ("experimental-compact-hash-check-time", true, Ignored(CHECKS)),
    ("experimental-compact-hash-check-enabled", false, Ignored(CHECKS)),
    ("log-format", true, Ignored(LOGGING)),
    ("enable-log-rotation", false, Ignored(LOGGING)),
    ("log-rotation-config-json", true, Ignored(LOGGING)),
    ("warning-apply-duration", true, Ignored(LOGGING)),
    ("warning-unary-request-duration", true, Ignored(LOGGING)),
    ("experimental-warning-unary-request-duration", true, Ignored(LOGGING)),
    ("enable-distributed-tracing", false, Ignored(TRACING)),
    ("experimental-enable-distributed-tracing", false, Ignored(TRACING)),
    ("distributed-tracing-address", true, Ignored(TRACING)),
    ("experimental-distributed-tracing-address", true, Ignored(TRACING)),
    ("distributed-tracing-service-name", true, Ignored(TRACING)),
    ("experimental-distributed-tracing-service-name", true, Ignored(TRACING)),
    ("distributed-tracing-instance-id", true, Ignored(TRACING)),
    ("experimental-distributed-tracing-instance-id", true, Ignored(TRACING)),
    ("distributed-tracing-sampling-rate", true, Ignored(TRACING)),
    ("experimental-distributed-tracing-sampling-rate", true, Ignored(TRACING)),
    ("socket-reuse-port", false, Ignored(SOCKETS)),
    ("socket-reuse-address", false, Ignored(SOCKETS)),
    ("raft-read-timeout", true, Ignored(SOCKETS)),
    ("raft-write-timeout", true, Ignored(SOCKETS)),
    ("next-cluster-version-compatible", false, Ignored(ETCD_VERSIONS)),
    ("downgrade-check-time", true, Ignored(ETCD_VERSIONS)),
    ("experimental-downgrade-check-time", true, Ignored(ETCD_VERSIONS)),
    ("v2-deprecation", true, Ignored("v2 has no data of its own here; --enable-v2=false turns its API off")),
    ("unsafe-no-fsync", false, Ignored("use --durability process")),
    ("feature-gates", true, Ignored("etcd's feature gates have no counterpart here")),
    ("max-learners", true, Ignored(LEARNERS)),
    ("experimental-max-learners", true, Ignored(LEARNERS)),
    ("client-cert-file", true, Ignored(OWN_CERTIFICATE)),
    ("client-key-file", true, Ignored(OWN_CERTIFICATE)),
    ("peer-client-cert-file", true, Ignored(OWN_CERTIFICATE)),
    ("peer-client-key-file", true, Ignored(OWN_CERTIFICATE)),
    ("self-signed-cert-validity", true, Ignored("--peer-auto-tls stores no certificates")),
    ("peer-skip-client-san-verification", false, Ignored("a member may connect from any address")),
    ("discovery-dial-timeout", true, Ignored(DISCOVERY)),
    ("discovery-request-timeout", true, Ignored(DISCOVERY)),
    ("discovery-keepalive-time", true, Ignored(DISCOVERY)),
    ("discovery-keepalive-timeout", true, Ignored(DISCOVERY)),
    ("discovery-insecure-transport", false, Ignored(DISCOVERY)),
    ("discovery-insecure-skip-tls-verify", false, Ignored(DISCOVERY)),
    ("discovery-cert", true, Ignored(DISCOVERY)),
    ("discovery-key", true, Ignored(DISCOVERY)),
    ("discovery-cacert", true, Ignored(DISCOVERY)),
    ("discovery-user", true, Ignored(DISCOVERY)),
    ("discovery-password", true, Ignored(DISCOVERY)),
];

/// Flags of etcd 2.3 that no longer exist in 3.4. Unlike [`FLAGS`], they are not read from environment
/// variables. Such a variable only causes a note in the log, as in etcd 3.4.
const OLD_FLAGS: &[Flag] = &[
    ("addr", true, Refused("use --advertise-client-urls")),
    ("bind-addr", true, Refused("use --listen-client-urls")),
    ("peer-addr", true, Refused("use --initial-advertise-peer-urls")),
    ("peer-bind-addr", true, Refused("use --listen-peer-urls")),
    ("peers", true, Refused("use --initial-cluster")),
    ("peers-file", true, Refused("use --initial-cluster")),
    ("experimental-v3demo", false, Ignored(V3)),
    ("experimental-gRPC-addr", true, Ignored(V3)),
    ("experimental-auto-compaction-retention", true, Ignored(HISTORY)),
    // Flags that etcd 2.3 ignores.
    ("cluster-active-size", true, Ignored(OLD)),
    ("cluster-remove-delay", true, Ignored(OLD)),
    ("cluster-sync-interval", true, Ignored(OLD)),
    ("config", true, Ignored(OLD)),
    ("force", false, Ignored(OLD)),
    ("max-result-buffer", true, Ignored(OLD)),
    ("max-retry-attempts", true, Ignored(OLD)),
    ("peer-heartbeat-interval", true, Ignored(OLD)),
    ("peer-election-timeout", true, Ignored(OLD)),
    ("retry-interval", true, Ignored(OLD)),
    ("snapshot", false, Ignored(OLD)),
    ("v", false, Ignored(OLD)),
    ("vv", false, Ignored(OLD)),
];

/// Adds etcd's unsupported flags to the subcommand `serve` as hidden arguments, so that the parser accepts
/// them.
pub(crate) fn define(program: Command) -> Command {
    program.mut_subcommand("serve", |serve| {
        let argument = |(name, has_value, _): &Flag| {
            let flag = Arg::new(*name).long(*name).hide(true);
            if *has_value {
                flag.action(ArgAction::Set)
            } else {
                flag.action(ArgAction::SetTrue).value_parser(switch)
            }
        };
        let with_variable = |flag: &Flag| argument(flag).env(variable(flag.0));
        serve.args(FLAGS.iter().map(with_variable)).args(OLD_FLAGS.iter().chain(LATER_FLAGS).map(argument))
    })
}

/// Looks for unsupported flags of etcd on the command line. Returns a note to log for each flag that is
/// ignored, or fails if a flag prevents startup.
pub(crate) fn review(serve: &ArgMatches) -> Result<Vec<String>, CommandFailure> {
    let mut notes = Vec::new();
    for (name, has_value, policy) in FLAGS.iter().chain(OLD_FLAGS).chain(LATER_FLAGS) {
        let value = if *has_value {
            serve.get_one::<String>(name).map(String::as_str)
        } else {
            serve.get_flag(name).then_some("true")
        };
        // As in etcd, a flag with an empty value counts as not set.
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        match policy {
            // etcd's sample configuration lists cipher suites, although it sets up no TLS.
            _ if *name == "cipher-suites" && !has_tls(serve) => {
                notes.push(format!("--{name} is ignored: TLS is off"))
            }
            Ignored(why) => notes.push(format!("--{name} is ignored: {why}")),
            RefusedUnless(default, _) if value == *default => {}
            Refused(why) | RefusedUnless(_, why) => {
                return Err(CommandFailure::plain(format_args!("--{name} is not supported: {why}")));
            }
        }
    }

    // etcd itself does not know these variables, but common container images enable authentication with them.
    for name in ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"] {
        if std::env::var_os(name).is_some_and(|value| !unquoted(&value.to_string_lossy()).is_empty()) {
            return Err(CommandFailure::plain(format_args!("{name} is not supported: {ROOT_PASSWORD}")));
        }
    }
    Ok(notes)
}

fn has_tls(serve: &ArgMatches) -> bool {
    let has_file = |id| serve.get_one::<PathBuf>(id).is_some_and(|path| !path.as_os_str().is_empty());
    has_file("cert_file") || has_file("peer_cert_file") || serve.get_flag("peer_auto_tls")
}

/// Explains why a key of the config file prevents startup, if it has no flag of the same name.
pub(super) fn why_option_is_refused(name: &str) -> Option<&'static str> {
    match name {
        "allowed-cn" | "allowed-hostname" => Some(CLIENT_NAMES),
        "peer-allowed-cn" | "peer-allowed-hostname" => Some(MEMBER_NAMES),
        // This is a key of the section `discovery-config`.
        "token" => Some(DISCOVERY),
        _ => None,
    }
}

/// Explains why a variable or a key of the config file has no effect, if it stands for one of [`LATER_FLAGS`]
/// or has no flag in etcd. `name` is spelled like a flag.
pub(super) fn why_option_is_ignored(name: &str) -> Option<&'static str> {
    match name {
        "experimental-snapshot-catch-up-entries" => Some(SNAPSHOTS),
        _ => {
            let (_, _, policy) = LATER_FLAGS.iter().find(|(flag, ..)| *flag == name)?;
            let (Ignored(why) | Refused(why) | RefusedUnless(_, why)) = policy;
            Some(why)
        }
    }
}

/// Prefix of the environment variables for flags of `serve`.
const PREFIX: &str = "ETCD_";

/// Returns the environment variable that sets a flag, such as `ETCD_DATA_DIR` for `data-dir`.
fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.replace('-', "_").to_uppercase())
}

/// Prefix of the variables that the command `exec-watch` sets for its child process. They also start with
/// `ETCD_`, but must not be reported as unknown flags.
const WATCH_PREFIX: &str = "ETCD_WATCH_";

/// Returns a note to log for each `ETCD_*` environment variable that matches no flag of `serve`.
pub(crate) fn unknown_variables(serve: &Command) -> Vec<String> {
    let lacks_variable = |flag: &&str| OLD_FLAGS.iter().chain(LATER_FLAGS).any(|(name, ..)| name == flag);
    let flags = serve.get_arguments().filter_map(Arg::get_long).filter(|flag| !lacks_variable(flag));
    let known: Vec<_> = flags.map(variable).collect();

    let mut unknown = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let is_for_serve = name.starts_with(PREFIX) && !name.starts_with(WATCH_PREFIX);
        if is_for_serve && !value.is_empty() && !known.contains(&name) {
            let flag = name[PREFIX.len()..].replace('_', "-").to_lowercase();
            let why = why_option_is_ignored(&flag).unwrap_or("there is no such flag");
            unknown.push(format!("{name} is ignored: {why}"));
        }
    }
    unknown.sort();
    unknown
}
