//! Chooses the limits of the store from the flags of `serve`. Limits without a flag are fitted to the machine,
//! and some have different defaults than in the library.

use super::client_options::ClientOptions;
use super::machine::{Budget, MIB, Machine};
use crate::base::options::{
    BUFFER_BYTES, HISTORY_BYTES, KEY_BYTES, LOG_BYTES, OptionValue, SEGMENT_BYTES, StoreOption,
    TRANSACTION_BYTES, TREE_BYTES, VALUE_BYTES, WORKERS,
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

/// The buffers get at least this much by default, so that the largest value can pass.
const BUFFER_BYTES_MIN: u64 = 16 * MIB;

/// By default, the buffers get this fraction of the memory, and the log this fraction of the volume.
const SHARE_DIVISOR: u64 = 16;

/// A store that is too large for its machine may grow by this fraction. It is small, because each start grants it anew.
const HEADROOM_DIVISOR: u64 = 16;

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

    /// Chooses the limits that no flag sets. `is_member` is true if the server runs in a cluster.
    pub(super) fn choose(
        &self,
        clients: &ClientOptions,
        is_member: bool,
        machine: Machine,
    ) -> ChosenLimits<'_> {
        let mut chosen = ChosenLimits { flags: self, machine, values: Vec::new(), lowered: Vec::new() };
        if let Some(bytes) = clients.quota_bytes {
            chosen.values.push((TREE_BYTES, bytes));
        }
        chosen.choose_write_sizes(clients, is_member);
        chosen.choose_capacities();
        chosen
    }
}

/// The limits with which a server runs.
pub(super) struct ChosenLimits<'a> {
    flags: &'a StoreLimits,
    machine: Machine,
    /// The defaults that differ from the library's. Flags override them.
    values: Vec<(StoreOption, u64)>,
    /// The options whose defaults were lowered to fit the machine.
    lowered: Vec<StoreOption>,
}

impl ChosenLimits<'_> {
    fn get(&self, option: StoreOption) -> u64 {
        let chosen = self.values.iter().rfind(|(chosen, _)| *chosen == option).map(|(_, bytes)| *bytes);
        self.flags.given(option).or(chosen).unwrap_or_else(|| option.default_number())
    }

    /// Lowers the default of `option` to `bytes`, unless it is that low already or a flag overrides it.
    fn lower(&mut self, option: StoreOption, bytes: Option<u64>) {
        if let Some(bytes) = bytes
            && bytes < self.get(option)
            && self.flags.given(option).is_none()
        {
            self.values.push((option, bytes));
            self.lowered.push(option);
        }
    }

    /// Chooses the size of the largest write, and the sizes of the log, which depend on it.
    fn choose_write_sizes(&mut self, clients: &ClientOptions, is_member: bool) {
        let value_bytes = self.flags.value_bytes_max(is_member);
        self.values.push((VALUE_BYTES, value_bytes));

        // --max-request-bytes allows larger transactions, but none larger than a value. Otherwise they might
        // not fit into the log files of members without this flag.
        let requested = clients.limits.v3_write_bytes.unwrap_or_default() as u64;
        self.values
            .push((TRANSACTION_BYTES, requested.min(value_bytes).max(TRANSACTION_BYTES.default_number())));

        // On a tiny volume, a log file gets half of the log's share, and writes shrink to fit into it. A member
        // keeps its sizes, because it must be able to store whatever the others accept.
        let log_share = self.machine.file_bytes_max().map(|bytes| bytes / SHARE_DIVISOR / MIB * MIB);
        let mut segment_bytes_min = SEGMENT_BYTES.default_number();
        if let Some(share) = log_share
            && !is_member
            && self.flags.given(SEGMENT_BYTES).is_none()
        {
            let segment_bytes = (share / 2 / MIB * MIB).max(MIB);
            let write_bytes = segment_bytes - SEGMENT_OVERHEAD;
            self.lower(VALUE_BYTES, Some((write_bytes - KEY_BYTES.default_number::<u64>()).max(requested)));
            self.lower(TRANSACTION_BYTES, Some(write_bytes.max(requested)));
            segment_bytes_min = segment_bytes.min(segment_bytes_min);
        }

        // A log file grows until the largest allowed write fits.
        let write_bytes = (self.get(VALUE_BYTES) + self.get(KEY_BYTES)).max(self.get(TRANSACTION_BYTES));
        let segment_bytes = (write_bytes + SEGMENT_OVERHEAD).next_multiple_of(MIB).max(segment_bytes_min);
        self.values.push((SEGMENT_BYTES, segment_bytes));
        self.lower(LOG_BYTES, log_share.map(|share| share.max(self.get(SEGMENT_BYTES))));
    }

    /// Divides the memory and the volume between the buffers, the history and the tree.
    fn choose_capacities(&mut self) {
        let buffer_share = self.machine.memory_bytes.map(|bytes| bytes / SHARE_DIVISOR / MIB * MIB);
        self.lower(BUFFER_BYTES, buffer_share.map(|share| share.max(BUFFER_BYTES_MIN)));

        let budgets: Vec<_> = [self.memory(), self.volume()].into_iter().flatten().collect();
        self.lower(HISTORY_BYTES, budgets.iter().map(|budget| budget.fitting_history_bytes()).min());

        let has_quota = self.values.iter().any(|(option, _)| *option == TREE_BYTES);
        if !has_quota {
            let history_bytes = self.get(HISTORY_BYTES);
            self.lower(
                TREE_BYTES,
                budgets.iter().map(|budget| budget.fitting_tree_bytes(history_bytes)).min(),
            );
        }
    }

    fn memory(&self) -> Option<Budget> {
        self.machine.memory(self.get(BUFFER_BYTES), self.get(LOG_BYTES), self.get(SEGMENT_BYTES))
    }

    fn volume(&self) -> Option<Budget> {
        self.machine.volume(self.get(LOG_BYTES), self.get(SEGMENT_BYTES))
    }

    /// Returns the lines for the log: which defaults were lowered, and whether the limits can outgrow the machine.
    pub(super) fn describe(&self) -> Vec<String> {
        let memory = if self.machine.is_volume_in_memory {
            "the cgroup limits memory, which includes the files of the data directory, to"
        } else {
            "the cgroup limits memory to"
        };
        let budgets = [
            (self.memory(), memory, "the server may be killed"),
            (
                self.volume(),
                "the volume of the data directory has",
                "deleting keys may not bring writes back",
            ),
        ];
        let flag = |option: &StoreOption| format!("{option} {}", size(self.get(*option)));

        let mut lines = Vec::new();
        let mut facts = Vec::new();
        for (budget, subject, danger) in budgets {
            let Some(budget) = budget else { continue };
            let fact = format!("{subject} {} MiB", budget.total_bytes / MIB);
            let (tree_bytes, history_bytes) = (self.get(TREE_BYTES), self.get(HISTORY_BYTES));
            if !budget.holds(tree_bytes, history_bytes) {
                lines.push(format!(
                    "note: {fact}, but with {} and {}, the server can need {} MiB, so {danger}",
                    flag(&TREE_BYTES),
                    flag(&HISTORY_BYTES),
                    budget.needed_bytes(tree_bytes, history_bytes).div_ceil(MIB)
                ));
            }
            facts.push(fact);
        }

        if !self.lowered.is_empty() {
            let flags: Vec<_> = self.lowered.iter().rev().map(flag).collect();
            lines.insert(0, format!("{}, so the defaults are {}", facts.join(", and "), flags.join(" ")));
        }
        lines
    }

    /// Applies these limits to `builder`.
    pub(super) fn apply(&self, builder: Builder) -> Builder {
        // The flags come last, so that they override the defaults.
        let defaults = self.values.iter().map(|&(option, bytes)| (option, OptionValue::Number(bytes)));
        defaults
            .chain(self.flags.0.iter().cloned())
            .fold(builder, |builder, (option, value)| builder.with_option(option, &value))
    }

    /// Raises a lowered default of `--tree-bytes` if `store` has already outgrown it, so that it keeps taking
    /// writes. Returns a line for the log in that case. Call this when the member has caught up.
    pub(super) fn make_room_for(&self, store: &Store) -> Option<String> {
        let used = store.engine().state().tree_bytes() as u64;
        let raised =
            (used + used / HEADROOM_DIVISOR).min(TREE_BYTES.default_number()).next_multiple_of(1 << 10);
        // A store that has only filled this limit gets no more, or else it would grow with each restart.
        if !self.lowered.contains(&TREE_BYTES) || used <= store.engine().tree_bytes_reachable() as u64 {
            return None;
        }

        store.engine().set_tree_bytes_max(usize::try_from(raised).unwrap_or(usize::MAX));
        Some(format!(
            "warning: the keys already take {} KiB, so {TREE_BYTES} is {} instead of {}; delete keys, or give the server \
             more memory or a larger volume",
            used >> 10,
            size(raised),
            size(self.get(TREE_BYTES))
        ))
    }

    /// Applies these limits to the HTTP server. A request body may be three times as large as the largest
    /// write, because percent-encoding can turn each byte into three.
    pub(super) fn apply_to_server(&self, limits: &mut Limits) {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let write = self.flags.value_bytes_max(false).max(self.get(TRANSACTION_BYTES));
        limits.body_bytes = limits.body_bytes.max(size(write * 3));
        limits.buffer_bytes = size(self.get(BUFFER_BYTES));
        limits.workers = size(self.get(WORKERS));
    }
}

/// Formats a size as the value of a flag.
fn size(bytes: u64) -> String {
    match bytes {
        _ if bytes.is_multiple_of(MIB) => format!("{}M", bytes / MIB),
        _ if bytes.is_multiple_of(1 << 10) => format!("{}K", bytes >> 10),
        _ => bytes.to_string(),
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
            let chosen = limits.choose(&clients, false, Machine::default());
            chosen.apply_to_server(&mut of_server);
            format!("{:?} {of_server:?}", chosen.apply(Builder::default()))
        };
        for option in OPTIONS.iter().filter(|option| option.help.is_some()) {
            let flag = format!("--{}", option.flag.unwrap());
            let (good, bad) = option.form.examples();
            assert_ne!(effect(parse(&[&flag, good]).unwrap()), effect(parse(&[]).unwrap()), "{flag}");
            assert!(parse(&[&flag, bad.unwrap()]).unwrap_err().to_string().contains(&flag), "{flag}");
        }
    }

    fn machine(memory_mib: u64, volume_mib: u64) -> Machine {
        Machine {
            memory_bytes: Some(memory_mib * MIB),
            volume_bytes: Some(volume_mib * MIB),
            is_volume_in_memory: false,
        }
    }

    fn logged(words: &[&str], machine: Machine) -> String {
        parse(words).unwrap().choose(&ClientOptions::default(), false, machine).describe().join("\n")
    }

    #[test]
    fn a_small_container_gets_the_defaults_of_the_manual() {
        let manual = include_str!("../../../docs/operations/deployment.md");
        let log = logged(&[], machine(256, 100_000));
        let shown = [TREE_BYTES, HISTORY_BYTES, BUFFER_BYTES]
            .map(|option| (option.to_string(), option.flag.unwrap()));
        let log = shown.iter().fold(log, |log, (name, flag)| log.replace(name, &format!("--{flag}")));
        assert!(log.ends_with("--tree-bytes 48M --history-bytes 12M --buffer-bytes 16M"), "{log}");
        assert!(manual.contains(&log), "{log}");
        assert_eq!(logged(&[], machine(8_000, 100_000)), "");
    }

    #[test]
    fn the_defaults_fit_each_machine_and_make_a_valid_store() {
        let flags = parse(&[]).unwrap();
        for (memory, volume) in [96, 128, 1_000, 6_000]
            .into_iter()
            .flat_map(|memory| [16, 64, 100, 300, 1_000, 10_000].map(|volume| (memory, volume)))
        {
            for is_member in [false, true] {
                let chosen = flags.choose(&ClientOptions::default(), is_member, machine(memory, volume));
                let log = chosen.describe().join("\n");
                assert_eq!(log.contains("note: "), is_member && volume <= 64, "{log}");
                assert!(chosen.get(TREE_BYTES) >= 400 << 10, "{log}");
                assert!(!is_member || chosen.get(VALUE_BYTES) == VALUE_BYTES_IN_CLUSTER, "{log}");
                chosen.apply(Builder::default()).open().unwrap();
            }
        }
    }

    #[test]
    fn the_heap_and_the_files_on_a_tmpfs_share_the_memory() {
        let flags = parse(&[]).unwrap();
        for (memory, is_member) in [(128, false), (256, false), (256, true), (1_000, true), (6_000, false)] {
            let machine = Machine { is_volume_in_memory: true, ..machine(memory, 100_000) };
            let chosen = flags.choose(&ClientOptions::default(), is_member, machine);
            let log = chosen.describe().join("\n");
            assert!(log.contains("includes the files") && !log.contains("note: "), "{log}");

            let [tree, history] = [TREE_BYTES, HISTORY_BYTES].map(|option| chosen.get(option));
            let on_disk =
                ChosenLimits { machine: Machine { is_volume_in_memory: false, ..machine }, ..chosen };
            let needed = [on_disk.memory(), on_disk.volume()]
                .map(|budget| budget.unwrap().needed_bytes(tree, history));
            assert!(needed.iter().sum::<u64>() <= memory * MIB && tree >= 2 * MIB, "{log}");
            on_disk.apply(Builder::default()).open().unwrap();
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_tmpfs_is_recognised_before_the_data_directory_exists() {
        let mounts = std::fs::read_to_string("/proc/mounts").unwrap();
        let is_tmpfs = mounts.lines().any(|line| line.contains(" /dev/shm tmpfs "));
        assert!(!is_tmpfs || Machine::measure("/dev/shm/missing/data".as_ref()).is_volume_in_memory);
        assert!(!Machine::measure("/proc/missing".as_ref()).is_volume_in_memory);
    }

    #[test]
    fn flags_win_and_get_a_note_if_they_do_not_fit() {
        let flags = parse(&["--tree-bytes", "1G", "--buffer-bytes", "256M", "--value-bytes", "9M"]).unwrap();
        let chosen = flags.choose(&ClientOptions::default(), false, machine(256, 64));
        assert_eq!(
            [TREE_BYTES, BUFFER_BYTES, VALUE_BYTES].map(|option| chosen.get(option) / MIB),
            [1024, 256, 9]
        );
        assert_eq!(chosen.describe().iter().filter(|line| line.starts_with("note: ")).count(), 2);
        chosen.apply(Builder::default()).open().unwrap();

        let with_quota = ClientOptions { quota_bytes: Some(500 * MIB), ..ClientOptions::default() };
        assert_eq!(
            parse(&[]).unwrap().choose(&with_quota, false, machine(256, 64)).get(TREE_BYTES),
            500 * MIB
        );
    }

    #[test]
    fn a_store_that_is_already_too_large_keeps_taking_writes() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        (0..8).for_each(|key| drop(store.set(format!("/{key}"), "v".repeat(200_000)).unwrap()));
        drop(store);

        // Each write makes the value larger, because even a full store admits a write that does not.
        for (words, bytes, takes_writes) in
            [(&[][..], 200_100, true), (&["--tree-bytes", "1M"], 200_200, false)]
        {
            let flags = parse(words).unwrap();
            let chosen = flags.choose(&ClientOptions::default(), false, machine(16, 100_000));
            let store = chosen.apply(Store::builder().dir(directory.path())).open().unwrap();
            assert_eq!(chosen.make_room_for(&store).is_some(), takes_writes);
            assert_eq!(store.set("/0", "w".repeat(bytes)).is_ok(), takes_writes);
            assert!((0..3).any(|key| store.set(format!("/more/{key}"), "v".repeat(200_000)).is_err()));
        }
    }

    #[test]
    fn the_largest_value_fits_into_a_form() {
        let mut limits = Limits::default();
        parse(&[])
            .unwrap()
            .choose(&ClientOptions::default(), false, Machine::default())
            .apply_to_server(&mut limits);
        assert_eq!(limits.body_bytes as u64, 3 * VALUE_BYTES_ALONE);
    }
}
