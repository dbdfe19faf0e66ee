//! Applies the size limits in the flags of `serve` to the store, and translates the names of the store's
//! options back to flags for messages.

use super::client_options::ClientOptions;
use crate::cli::args::StoreLimits;
use crate::store::Builder;

/// Default maximum size of a value on a standalone server. It matches the 10 MiB that etcd accepts in a
/// request.
const VALUE_BYTES: u64 = 10 << 20;

/// Default maximum size of a value in a cluster. A value must fit into one log file on every member, and
/// members with an earlier version use files of 8 MiB.
const VALUE_BYTES_IN_CLUSTER: u64 = 7 << 20;

/// Default maximum size of a transaction.
const TRANSACTION_BYTES: u64 = 4 << 20;

/// Default maximum memory for all keys and values. It equals etcd's default quota.
const TREE_BYTES: u64 = 2 << 30;

/// Highest limit that can be configured for a key with its value, or for a transaction. A write must fit into
/// one network frame between members, which is limited to 16 MiB.
const WRITE_BYTES_MAX: u64 = 15 << 20;

/// Default size of a log file (segment). The default grows if the largest allowed write would not fit.
const SEGMENT_BYTES: u64 = 8 << 20;

/// Room for overhead that a log file (segment) needs in addition to the largest write.
const SEGMENT_OVERHEAD: u64 = 64 << 10;

impl StoreLimits {
    /// Fails if the flags allow values or transactions that are too large to send between members.
    pub(super) fn check(&self) -> Result<(), String> {
        let value_bytes = self.value_bytes.unwrap_or_default().saturating_add(self.key_bytes);
        let flags = [
            ("--value-bytes plus --key-bytes", value_bytes),
            ("--transaction-bytes", self.transaction_bytes.unwrap_or_default()),
        ];
        match flags.into_iter().find(|(_, bytes)| *bytes > WRITE_BYTES_MAX) {
            Some((flags, bytes)) => Err(format!("{flags} is {bytes}, and the maximum is {WRITE_BYTES_MAX}")),
            None => Ok(()),
        }
    }

    /// Returns the maximum size of a value. `is_member` is true if the server runs in a cluster.
    pub(super) fn value_bytes_max(&self, is_member: bool) -> u64 {
        self.value_bytes.unwrap_or(if is_member { VALUE_BYTES_IN_CLUSTER } else { VALUE_BYTES })
    }

    /// Applies these limits to `builder`. `is_member` is true if the server runs in a cluster.
    pub(super) fn apply(&self, mut builder: Builder, clients: &ClientOptions, is_member: bool) -> Builder {
        let value_bytes = self.value_bytes_max(is_member);
        let tree_bytes = self.tree_bytes.or(clients.quota_bytes).unwrap_or(TREE_BYTES);

        // --max-request-bytes allows larger transactions, but none larger than a value. Otherwise they might
        // not fit into the log files of members that ignore this flag, as earlier versions do.
        let requested = clients.limits.v3_write_bytes.unwrap_or_default() as u64;
        let transaction_bytes =
            self.transaction_bytes.unwrap_or(requested.min(value_bytes).max(TRANSACTION_BYTES));

        let write = (value_bytes + self.key_bytes).max(transaction_bytes) + SEGMENT_OVERHEAD;
        let segment =
            self.segment_bytes.unwrap_or_else(|| write.next_multiple_of(1 << 20).max(SEGMENT_BYTES));

        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        if let Some(bytes) = self.log_bytes {
            builder = builder.log_bytes(bytes);
        }
        if let Some(changes) = self.history {
            builder = builder.history(changes);
        }
        builder
            .value_bytes(size(value_bytes))
            .key_bytes(size(self.key_bytes))
            .transaction_bytes(size(transaction_bytes))
            .tree_bytes(size(tree_bytes))
            .segment_bytes(u32::try_from(segment).unwrap_or(u32::MAX))
            .history_bytes(size(self.history_bytes))
            .edits(self.edits)
    }

    /// Returns the maximum size of a request body, which is at least `default`. It allows three times the
    /// largest write, because percent-encoding can turn each byte into three.
    pub(super) fn body_bytes(&self, default: usize) -> usize {
        let wanted =
            self.value_bytes.unwrap_or(VALUE_BYTES).max(self.transaction_bytes.unwrap_or(TRANSACTION_BYTES))
                * 3;
        default.max(usize::try_from(wanted).unwrap_or(usize::MAX))
    }
}

/// Rewrites a message of the library for users of `serve`, by replacing each option with its flag. For
/// example, "setting `tree_bytes`" becomes "--tree-bytes".
pub(super) fn with_flags(text: &str) -> String {
    // Drop the hint about `body_timeout`, because no flag of `serve` changes it.
    let text = text.replace(" (setting `body_timeout`)", "");

    // After the split, the parts alternate between plain text and a name that stood in backticks.
    let mut parts = text.split('`');
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    while let Some(name) = parts.next() {
        match replaced.strip_suffix("setting ").map(str::len) {
            Some(start) => {
                replaced.truncate(start);
                replaced.push_str("--");
                replaced.push_str(&flag(name));
            }
            None => replaced.extend(["`", name, "`"]),
        }
        replaced.push_str(parts.next().unwrap_or_default());
    }
    replaced
}

/// Returns the flag of `serve` for a setting of the store or of the HTTP server.
pub(super) fn flag(setting: &str) -> String {
    let flag = match setting {
        "advertise" => "initial-advertise-peer-urls",
        // The maximum size of a body follows from --value-bytes.
        "body_bytes" => "value-bytes",
        "cluster_token" => "initial-cluster-token",
        "dir" => "data-dir",
        "heartbeat" => "heartbeat-interval",
        "join" => "initial-cluster-state existing",
        "listen" => "listen-peer-urls",
        "member" => "name",
        "peers" => "initial-cluster",
        "secret" => "peer-secret-file",
        other => return other.replace('_', "-"),
    };
    flag.to_owned()
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _};

    use super::*;
    use crate::cli::args::Arguments;

    #[test]
    fn settings_in_messages_have_flags() {
        let program = Arguments::command();
        let serve = program.find_subcommand("serve").unwrap();
        for setting in [
            "advertise",
            "body_bytes",
            "buffer_bytes",
            "cluster_token",
            "cors",
            "dir",
            "election_timeout",
            "heartbeat",
            "host_whitelist",
            "key_bytes",
            "listen",
            "member",
            "peers",
            "secret",
            "segment_bytes",
            "tree_bytes",
        ] {
            let flag = flag(setting);
            assert!(serve.get_arguments().any(|arg| arg.get_long() == Some(&flag)), "{setting}: --{flag}");
        }
    }

    #[test]
    fn the_largest_value_fits_into_a_form() {
        let program = Arguments::command();
        let serve = program.find_subcommand("serve").unwrap().clone();
        let flags = serve.no_binary_name(true).get_matches_from([""; 0]);
        let limits = StoreLimits::from_arg_matches(&flags).unwrap();
        assert_eq!(limits.body_bytes(10 << 20) as u64, 3 * VALUE_BYTES);
    }

    #[test]
    fn settings_are_named_as_flags() {
        assert_eq!(with_flags("too slow (setting `body_timeout`)"), "too slow");
        assert_eq!(with_flags("too large (setting `body_bytes`)"), "too large (--value-bytes)");
        let text = "the tree is full (setting `tree_bytes`): run `x` and raise setting `log_bytes`";
        assert_eq!(with_flags(text), "the tree is full (--tree-bytes): run `x` and raise --log-bytes");
    }
}
