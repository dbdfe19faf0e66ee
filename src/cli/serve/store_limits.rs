//! Applies the limits in the flags of `serve` to the store. Some have different defaults than in the library.

use super::client_options::ClientOptions;
use super::{cgroup, memory_note};
use crate::base::options::{
    BUFFER_BYTES, HISTORY_BYTES, KEY_BYTES, OptionValue, SEGMENT_BYTES, StoreOption, TRANSACTION_BYTES,
    TREE_BYTES, VALUE_BYTES, WORKERS,
};
use crate::cli::args::StoreLimits;
use crate::http::Limits;
use crate::store::{Builder, Store};

/// Default maximum size of a value on a standalone server. It matches the 10 MiB that etcd accepts in a
/// request.
const VALUE_BYTES_ALONE: u64 = 10 << 20;

/// Default maximum size of a value in a cluster. A value must fit into one log file on every member, and
/// members that embed the library use files of 8 MiB by default.
const VALUE_BYTES_IN_CLUSTER: u64 = 7 << 20;

/// Highest limit that can be configured for a key with its value, or for a transaction. A write must fit into
/// one network frame between members, which is limited to 16 MiB.
const WRITE_BYTES_MAX: u64 = 15 << 20;

/// Space for overhead that a log file (segment) needs in addition to the largest write.
const SEGMENT_OVERHEAD: u64 = 64 << 10;

/// The longest log and three snapshots together take about this many times the size of the tree.
const DISK_BYTES_PER_TREE_BYTE: u64 = 7;

/// Returns a line for the log if the volume of `store` can fill up before the tree reaches its limit.
pub(super) fn small_volume_note(store: &Store) -> Option<String> {
    let (_, volume_bytes) = store.disk_space()?;
    let fitting_bytes = volume_bytes / DISK_BYTES_PER_TREE_BYTE;
    // Some file systems report no size.
    if volume_bytes == 0 || store.tree_bytes_max() as u64 <= fitting_bytes {
        return None;
    }
    Some(format!(
        "note: the volume of the data directory has {} MiB, too little for {TREE_BYTES} of {} MiB; once it is full, \
         deleting keys may not bring writes back; enlarge it, or set {TREE_BYTES} {}M",
        volume_bytes >> 20,
        store.tree_bytes_max() >> 20,
        fitting_bytes >> 20
    ))
}

impl StoreLimits {
    /// Returns the value of the flag of `option`, or `None` if it is not set and has no fixed default.
    fn given(&self, option: StoreOption) -> Option<u64> {
        match self.0.iter().find(|(given, _)| *given == option)? {
            (_, OptionValue::Number(number)) => Some(*number),
            _ => None,
        }
    }

    fn given_or_default(&self, option: StoreOption) -> u64 {
        self.given(option).unwrap_or_else(|| option.default_number())
    }

    /// Fails if the flags allow values or transactions that are too large to send between members.
    pub(super) fn check(&self) -> Result<(), String> {
        let value_bytes = self.given(VALUE_BYTES).unwrap_or_default();
        let flags = [
            (
                format!("{VALUE_BYTES} plus {KEY_BYTES}"),
                value_bytes.saturating_add(self.given_or_default(KEY_BYTES)),
            ),
            (TRANSACTION_BYTES.to_string(), self.given_or_default(TRANSACTION_BYTES)),
        ];
        match flags.into_iter().find(|(_, bytes)| *bytes > WRITE_BYTES_MAX) {
            Some((flags, bytes)) => Err(format!("{flags} is {bytes}, and the maximum is {WRITE_BYTES_MAX}")),
            None => Ok(()),
        }
    }

    /// Returns the maximum size of a value. `is_member` is true if the server runs in a cluster.
    pub(super) fn value_bytes_max(&self, is_member: bool) -> u64 {
        self.given(VALUE_BYTES).unwrap_or(if is_member { VALUE_BYTES_IN_CLUSTER } else { VALUE_BYTES_ALONE })
    }

    fn tree_bytes_max(&self, clients: &ClientOptions) -> u64 {
        self.given(TREE_BYTES).or(clients.quota_bytes).unwrap_or_else(|| TREE_BYTES.default_number())
    }

    /// Returns a line for the log if these limits do not fit into the memory limit of the process.
    pub(super) fn small_memory_note(&self, clients: &ClientOptions) -> Option<String> {
        let history_bytes = self.given_or_default(HISTORY_BYTES);
        memory_note::small_memory_note(cgroup::memory_limit()?, self.tree_bytes_max(clients), history_bytes)
    }

    /// Applies these limits to `builder`. `is_member` is true if the server runs in a cluster.
    pub(super) fn apply(&self, builder: Builder, clients: &ClientOptions, is_member: bool) -> Builder {
        let value_bytes = self.value_bytes_max(is_member);

        // --max-request-bytes allows larger transactions, but none larger than a value. Otherwise they might
        // not fit into the log files of members without this flag.
        let requested = clients.limits.v3_write_bytes.unwrap_or_default() as u64;
        let transaction_bytes = self
            .given(TRANSACTION_BYTES)
            .unwrap_or_else(|| requested.min(value_bytes).max(TRANSACTION_BYTES.default_number()));

        // By default, a log file grows until the largest allowed write fits.
        let write =
            (value_bytes + self.given_or_default(KEY_BYTES)).max(transaction_bytes) + SEGMENT_OVERHEAD;
        let segment_bytes = write.next_multiple_of(1 << 20).max(SEGMENT_BYTES.default_number());

        // The flags come last, so that they override these defaults.
        let defaults = [
            (VALUE_BYTES, value_bytes),
            (TRANSACTION_BYTES, transaction_bytes),
            (SEGMENT_BYTES, segment_bytes),
            (TREE_BYTES, self.tree_bytes_max(clients)),
        ];
        let defaults = defaults.map(|(option, bytes)| (option, OptionValue::Number(bytes)));
        defaults
            .iter()
            .chain(&self.0)
            .fold(builder, |builder, (option, value)| builder.with_option(*option, value))
    }

    /// Applies these limits to the HTTP server. A request body may be three times as large as the largest
    /// write, because percent-encoding can turn each byte into three.
    pub(super) fn apply_to_server(&self, limits: &mut Limits) {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let write = self.value_bytes_max(false).max(self.given_or_default(TRANSACTION_BYTES));
        limits.body_bytes = limits.body_bytes.max(size(write * 3));
        limits.buffer_bytes = size(self.given_or_default(BUFFER_BYTES));
        limits.workers = size(self.given_or_default(WORKERS));
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, FromArgMatches as _};

    use super::*;
    use crate::base::options::OPTIONS;
    use crate::cli::args::{Arguments, ClientFlags};

    fn serve() -> clap::Command {
        Arguments::command().find_subcommand("serve").unwrap().clone().no_binary_name(true)
    }

    fn parse(words: &[&str]) -> Result<StoreLimits, clap::Error> {
        StoreLimits::from_arg_matches(&serve().try_get_matches_from(words)?)
    }

    #[test]
    fn the_flags_in_the_table_exist() {
        let serve = serve();
        for flag in OPTIONS.iter().filter_map(|option| option.flag) {
            assert!(serve.get_arguments().any(|arg| arg.get_long() == Some(flag)), "--{flag}");
        }
    }

    #[test]
    fn each_generated_flag_takes_effect_and_refuses_a_bad_value() {
        let clients = ClientOptions::from_flags(&ClientFlags::default()).unwrap();
        let effect = |limits: StoreLimits| {
            let mut of_server = Limits::default();
            limits.apply_to_server(&mut of_server);
            format!("{:?} {of_server:?}", limits.apply(Builder::default(), &clients, false))
        };
        for option in OPTIONS.iter().filter(|option| option.help.is_some()) {
            let flag = format!("--{}", option.flag.unwrap());
            let (good, bad) = option.form.examples();
            assert_ne!(effect(parse(&[&flag, good]).unwrap()), effect(parse(&[]).unwrap()), "{flag}");
            assert!(parse(&[&flag, bad.unwrap()]).unwrap_err().to_string().contains(&flag), "{flag}");
        }
    }

    #[test]
    fn the_largest_value_fits_into_a_form() {
        let mut limits = Limits::default();
        parse(&[]).unwrap().apply_to_server(&mut limits);
        assert_eq!(limits.body_bytes as u64, 3 * VALUE_BYTES_ALONE);
    }
}
