//! Flags of etcd that this server does not implement. They are still recognized, so that an operator who
//! reuses an etcd configuration learns why each one is ignored or rejected.

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::cli::args::switch;
use crate::cli::failure::Failure;

/// What the server does when it is given an unsupported flag of etcd. Each variant contains the explanation
/// for the user.
enum EtcdFlag {
    /// The server starts, and logs a note.
    Ignored(&'static str),
    /// The server does not start.
    Refused(&'static str),
    /// The server does not start unless the flag's value equals the first field, which is etcd's default. The
    /// second field is the explanation.
    RefusedUnless(&'static str, &'static str),
}

use EtcdFlag::{Ignored, Refused, RefusedUnless};

const SNAPSHOTS: &str = "a snapshot is taken when the log reaches --log-bytes, and old files are reused";
const MEMBER_NAMES: &str =
    "every certificate that --peer-trusted-ca-file verifies is accepted, whatever its name";
const V3: &str = "the v3 API has fixed limits here, and trims its history by itself";
const LOGGING: &str = "the log is always text on stderr";
const DISCOVERY: &str = "there is no discovery service; name the members with --initial-cluster";
const PROXY: &str = "use `spinney proxy` with --endpoints";
const CHECKS: &str = "checksums of stored data and of messages are always verified";
const OLD: &str = "etcd has ignored it since version 2";
const OLD_CA_FLAG: &str = "use --trusted-ca-file and --client-cert-auth";

/// Name of a flag, whether it takes a value, and its treatment.
type Flag = (&'static str, bool, EtcdFlag);

/// The flags of etcd 3.4 that this server does not implement.
const FLAGS: &[Flag] = &[
    ("enable-v2", false, Ignored("the v2 API is always served")),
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
    ("quota-backend-bytes", true, Ignored(V3)),
    ("auto-compaction-mode", true, Ignored(V3)),
    ("auto-compaction-retention", true, Ignored(V3)),
    ("max-txn-ops", true, Ignored(V3)),
    ("auth-token", true, Ignored(V3)),
    ("auth-token-ttl", true, Ignored(V3)),
    ("backend-batch-interval", true, Ignored(V3)),
    ("backend-batch-limit", true, Ignored(V3)),
    ("max-concurrent-streams", true, Ignored(V3)),
    ("experimental-backend-bbolt-freelist-type", true, Ignored(V3)),
    ("experimental-compaction-batch-limit", true, Ignored(V3)),
    ("experimental-enable-lease-checkpoint", false, Ignored(V3)),
    ("experimental-watch-progress-notify-interval", true, Ignored(V3)),
    ("experimental-enable-v2v3", true, Refused("the v2 and v3 APIs always have the same keys")),
    ("experimental-initial-corrupt-check", false, Ignored(CHECKS)),
    ("experimental-corrupt-check-time", true, Ignored(CHECKS)),
    ("experimental-warning-apply-duration", true, Ignored(LOGGING)),
    ("bcrypt-cost", true, Ignored("passwords are hashed with argon2")),
    ("grpc-keepalive-min-time", true, Ignored(V3)),
    ("grpc-keepalive-interval", true, Ignored(V3)),
    ("grpc-keepalive-timeout", true, Ignored(V3)),
    ("logger", true, Ignored(LOGGING)),
    ("log-level", true, Ignored(LOGGING)),
    ("log-output", true, Ignored(LOGGING)),
    ("log-outputs", true, Ignored(LOGGING)),
    ("log-package-levels", true, Ignored(LOGGING)),
    ("debug", false, Ignored(LOGGING)),
    ("metrics", true, Ignored("/metrics is served with the API")),
    ("enable-pprof", false, Refused("the server has no profiler")),
    ("max-request-bytes", true, Ignored("use --value-bytes to limit values")),
    ("wal-dir", true, Refused("the log is part of the data directory; use --data-dir")),
    ("auto-tls", false, Refused("certificates are not generated; use --cert-file and --key-file")),
    ("client-crl-file", true, Refused("certificate revocation lists are not supported")),
    (
        "client-cert-allowed-hostname",
        true,
        Refused(
            "every client certificate that --trusted-ca-file verifies is accepted, whatever its host name",
        ),
    ),
    ("ca-file", true, Refused(OLD_CA_FLAG)),
    ("cipher-suites", true, Refused("the cipher suites are always the defaults of rustls")),
    ("discovery", true, Refused(DISCOVERY)),
    ("discovery-srv", true, Refused(DISCOVERY)),
    ("discovery-srv-name", true, Refused(DISCOVERY)),
    ("discovery-fallback", true, RefusedUnless("proxy", DISCOVERY)),
    ("discovery-proxy", true, Refused(DISCOVERY)),
    ("proxy", true, RefusedUnless("off", PROXY)),
    ("proxy-failure-wait", true, Ignored(PROXY)),
    ("proxy-refresh-interval", true, Ignored(PROXY)),
    ("proxy-dial-timeout", true, Ignored(PROXY)),
    ("proxy-write-timeout", true, Ignored(PROXY)),
    ("proxy-read-timeout", true, Ignored(PROXY)),
    ("gateway", true, Refused("the server has no gateway; use `spinney proxy`")),
];

/// Flags of etcd 2.3 that no longer exist in 3.4. Unlike the newer flags, they are not read from environment
/// variables. Such a variable only causes a note in the log, as it did in earlier versions of this program.
const OLD_FLAGS: &[Flag] = &[
    ("addr", true, Refused("use --advertise-client-urls")),
    ("bind-addr", true, Refused("use --listen-client-urls")),
    ("peer-addr", true, Refused("use --initial-advertise-peer-urls")),
    ("peer-bind-addr", true, Refused("use --listen-peer-urls")),
    ("peers", true, Refused("use --initial-cluster")),
    ("peers-file", true, Refused("use --initial-cluster")),
    ("experimental-v3demo", false, Ignored(V3)),
    ("experimental-gRPC-addr", true, Ignored(V3)),
    ("experimental-auto-compaction-retention", true, Ignored(V3)),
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
        serve.args(FLAGS.iter().map(with_variable)).args(OLD_FLAGS.iter().map(argument))
    })
}

/// Looks for unsupported flags of etcd on the command line. Returns a note to log for each flag that is
/// ignored, or fails if one prevents the start.
pub(crate) fn review(serve: &ArgMatches) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    for (name, has_value, treatment) in FLAGS.iter().chain(OLD_FLAGS) {
        let value = if *has_value {
            serve.get_one::<String>(name).map(String::as_str)
        } else {
            serve.get_flag(name).then_some("true")
        };
        // As in etcd, a flag with an empty value counts as not set.
        let Some(value) = value.filter(|value| !value.is_empty()) else { continue };
        match treatment {
            Ignored(why) => notes.push(format!("--{name} is ignored: {why}")),
            RefusedUnless(default, _) if value == *default => {}
            Refused(why) | RefusedUnless(_, why) => {
                return Err(Failure::plain(format_args!("--{name} is not supported: {why}")));
            }
        }
    }
    Ok(notes)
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
    let is_old = |flag: &&str| OLD_FLAGS.iter().any(|(name, ..)| name == flag);
    let flags = serve.get_arguments().filter_map(Arg::get_long).filter(|flag| !is_old(flag));
    let known: Vec<_> = flags.map(variable).collect();

    let mut unknown = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let is_for_serve = name.starts_with(PREFIX) && !name.starts_with(WATCH_PREFIX);
        if is_for_serve && !value.is_empty() && !known.contains(&name) {
            unknown.push(format!("{name} is ignored: there is no such flag"));
        }
    }
    unknown.sort();
    unknown
}
