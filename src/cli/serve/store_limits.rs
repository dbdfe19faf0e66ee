//! Limits of the store that `serve` opens.

use crate::cli::args::StoreLimits;
use crate::store::Builder;

/// Default maximum size of a value without a cluster. etcd accepts requests of 10 MiB.
const VALUE_BYTES: u64 = 10 << 20;

/// Default maximum size of a value in a cluster. Other members may still run a version with segments of 8
/// MiB.
const VALUE_BYTES_IN_CLUSTER: u64 = 7 << 20;

/// Maximum size of a value with its key, and of a transaction. A frame between members has at most 16 MiB.
const WRITE_BYTES_MAX: u64 = 15 << 20;

/// Minimum default size of a segment.
const SEGMENT_BYTES: u64 = 8 << 20;

/// Space of a segment that is not available to a write.
const SEGMENT_OVERHEAD: u64 = 64 << 10;

impl StoreLimits {
    /// Checks the sizes of values and transactions.
    pub(super) fn check(&self) -> Result<(), String> {
        let value_bytes = self.value_bytes.unwrap_or_default().saturating_add(self.key_bytes);
        let flags = [
            ("--value-bytes plus --key-bytes", value_bytes),
            ("--transaction-bytes", self.transaction_bytes),
        ];
        match flags.into_iter().find(|(_, bytes)| *bytes > WRITE_BYTES_MAX) {
            Some((flags, bytes)) => Err(format!("{flags} is {bytes}, and the maximum is {WRITE_BYTES_MAX}")),
            None => Ok(()),
        }
    }

    /// Adds these limits to `builder`.
    pub(super) fn apply(&self, builder: Builder, is_member: bool) -> Builder {
        let default = if is_member { VALUE_BYTES_IN_CLUSTER } else { VALUE_BYTES };
        let value_bytes = self.value_bytes.unwrap_or(default);
        let write = (value_bytes + self.key_bytes).max(self.transaction_bytes) + SEGMENT_OVERHEAD;
        let segment =
            self.segment_bytes.unwrap_or_else(|| write.next_multiple_of(1 << 20).max(SEGMENT_BYTES));
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let builder = match self.log_bytes {
            Some(bytes) => builder.log_bytes(bytes),
            None => builder,
        };
        let builder = self.history.into_iter().fold(builder, Builder::history);
        builder
            .value_bytes(size(value_bytes))
            .key_bytes(size(self.key_bytes))
            .transaction_bytes(size(self.transaction_bytes))
            .tree_bytes(size(self.tree_bytes))
            .segment_bytes(u32::try_from(segment).unwrap_or(u32::MAX))
            .history_bytes(size(self.history_bytes))
            .edits(self.edits)
    }

    /// Returns the maximum size of a request body, at least `default`. A byte of a value may take three bytes
    /// in a form.
    pub(super) fn body_bytes(&self, default: usize) -> usize {
        let wanted = self.value_bytes.unwrap_or(VALUE_BYTES).max(self.transaction_bytes) * 3;
        default.max(usize::try_from(wanted).unwrap_or(usize::MAX))
    }
}

/// Replaces the names of settings in a message of the store by the names of the flags.
pub(super) fn with_flags(text: &str) -> String {
    // `serve` has no flag for this setting.
    let text = text.replace(" (setting `body_timeout`)", "");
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
