//! Finds and signals a command's *process tree*: the processes that have to exit together with the command.
//!
//! The tree consists of all descendants of the command, even if they have left its process group, as under
//! `timeout`, or its session, as under `su`. On Linux, this process is a subreaper: it adopts a descendant
//! whose parent exits, so no descendant can get lost. Elsewhere, an orphan is recognized only if an earlier
//! scan has seen it, or if it is still in the command's process group.
//!
//! A *root* is a process in the tree whose parent is outside the tree: the command's main process, or an
//! orphan. Only the process groups of roots receive the stop signal. Programs such as `su`, `timeout` or a
//! nested wrapper pass the signal on to their children, which would otherwise receive it twice. If such a
//! program exits instead, its children become roots. SIGKILL goes to the whole tree at once.
//!
//! A *daemon* is a root in another session, with its descendants. [`ProcessTree::spare_daemons`] excludes
//! daemons.
//!
//! [`ProcessTree`] reaches the operating system only through a [`ProcessTable`], so that tests can simulate
//! it.

mod table;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use signal_hook::consts::{SIGCONT, SIGKILL};

use crate::cli::terminal;
pub(crate) use table::reap;
pub(super) use table::{
    ProcessIdentity, ProcessInfo, ProcessTable, SystemProcesses, adopt_orphans, has_proc,
};

/// A message names at most this many processes, so that it stays readable.
const NAMES_MAX: usize = 3;

/// The processes that have to be stopped together with a command.
pub(super) struct ProcessTree<T = SystemProcesses> {
    table: T,
    /// The wrapper's process group. It is never signalled as a whole, because it can also contain unrelated
    /// processes, such as the script that called the wrapper.
    wrapper_group: i32,
    /// Children of this process that started before `oldest` do not belong to the command.
    oldest: Option<ProcessIdentity>,
    /// The command's own process group. Set to `None` once the system may reuse its ID.
    group: Option<i32>,
    is_main_reaped: bool,
    /// True if the latest scan could not confirm that `group` is still the command's.
    is_group_unconfirmed: bool,
    daemons: SparedDaemons,

    /// The processes that the latest scan has found.
    processes: Vec<ProcessInfo>,
    /// The process groups in which the latest scan has found a process outside the tree.
    foreign_groups: HashSet<i32>,
    /// The process groups that have already received the stop signal.
    signalled_groups: HashSet<i32>,
    /// The processes that have received the stop signal individually, because their group contains unrelated
    /// processes.
    signalled_processes: HashSet<ProcessIdentity>,
}

/// Which daemons are excluded from a process tree.
enum SparedDaemons {
    None,
    /// All daemons are spared. These are the sessions in which the latest scan has found them.
    All(HashSet<i32>),
    /// Only the daemons in these sessions are spared, because they had detached before the first signal.
    /// Stopping a program such as `su` orphans its children, which would otherwise be mistaken for daemons
    /// too.
    Only(HashSet<i32>),
}

impl<T: ProcessTable> ProcessTree<T> {
    /// Creates the process tree of a supervisor, all of whose descendants belong to the command.
    pub(super) fn new(table: T, wrapper_group: i32) -> Self {
        Self {
            table,
            wrapper_group,
            oldest: None,
            group: None,
            is_main_reaped: false,
            is_group_unconfirmed: false,
            daemons: SparedDaemons::None,
            processes: Vec::new(),
            foreign_groups: HashSet::new(),
            signalled_groups: HashSet::new(),
            signalled_processes: HashSet::new(),
        }
    }

    /// Leaves out the children of this process that started before `oldest`. A wrapper needs this, because it
    /// inherits the children of a shell that has started it with `exec`.
    pub(super) fn starting_with(self, oldest: ProcessIdentity) -> Self {
        Self { oldest: Some(oldest), ..self }
    }

    /// Records the ID of the command's main process, which is also the ID of its process group.
    pub(super) fn set_main(&mut self, id: i32) {
        self.group = Some(id);
    }

    /// Records that the main process was reaped. Its ID then stays reserved only while its group exists.
    pub(super) fn mark_main_reaped(&mut self) {
        self.is_main_reaped = true;
    }

    /// Excludes daemons from the following scans.
    pub(super) fn spare_daemons(&mut self) {
        self.daemons = SparedDaemons::All(HashSet::new());
    }

    /// Scans the process table for the tree's processes, and returns true if any is left. The methods that
    /// send signals rely on the result, so call this right before them. Zombies count as part of the tree, so
    /// call [`reap`] first.
    pub(super) fn scan(&mut self) -> bool {
        let adopts_orphans = self.table.adopts_orphans();
        let has_children = self.table.has_children();
        // Listing all processes is slow on a large machine, and most commands leave nothing behind.
        let all = if adopts_orphans && !has_children { Vec::new() } else { self.table.list() };
        self.forget_stale_group();

        let (own_id, _) = self.table.own_id_and_session();
        let known: HashSet<_> = self.processes.iter().map(|process| process.identity).collect();
        self.processes = self.with_descendants(&all, |process| {
            let is_child =
                process.parent == own_id && self.oldest.is_none_or(|oldest| oldest <= process.identity);
            let is_orphan_of_group = !adopts_orphans && Some(process.group) == self.group;
            is_child || is_orphan_of_group || known.contains(&process.identity)
        });
        self.remove_daemons();

        let ids = self.process_ids();
        let unrelated = all.iter().filter(|process| !ids.contains(&process.identity.id));
        self.foreign_groups = unrelated.map(|process| process.group).collect();

        // Between two scans, the command's group may have become empty, and an unrelated process may have
        // received its ID. The ID cannot be reused while the group contains a child of this process. If
        // orphans are adopted, the group is therefore signalled only while it contains such a child.
        self.is_group_unconfirmed = adopts_orphans
            && self.is_main_reaped
            && self.group.is_some_and(|group| !self.has_child_in(group));
        if adopts_orphans && !has_children {
            self.group = None;
        }

        // A daemon can leave a child in the command's group, such as its logger. Do not wait for that child.
        let is_group_abandoned =
            self.is_group_unconfirmed && self.group.is_some_and(|group| self.foreign_groups.contains(&group));

        // `/proc` may hide the processes of other users, so also ask the kernel whether any is left. If
        // daemons are spared, a hidden child counts only if the command's group shows that the child is not a
        // daemon.
        let owns_all_children = self.oldest.is_none() && matches!(self.daemons, SparedDaemons::None);
        !self.processes.is_empty()
            || (self.group.is_some() && !is_group_abandoned)
            || (adopts_orphans && owns_all_children && has_children)
    }

    /// Returns the processes that were running at the latest scan, without zombies.
    pub(super) fn running(&self) -> Vec<&ProcessInfo> {
        self.processes.iter().filter(|process| !process.is_zombie).collect()
    }

    /// Returns true if the latest scan has found processes, but all of them had already exited.
    pub(super) fn has_only_zombies(&self) -> bool {
        !self.processes.is_empty() && self.running().is_empty()
    }

    /// Sends `signal` to the command's own process group, if the group still exists. This needs no scan until
    /// the main process was reaped.
    pub(super) fn signal_main_group(&mut self, signal: i32) {
        self.forget_stale_group();
        if let Some(group) = self.group
            && !self.is_group_unconfirmed
        {
            self.table.signal_group(group, signal);
        }
    }

    /// Sends the stop signal `signal` to the command's own process group, unless the group has already
    /// received it.
    pub(super) fn terminate_main_group(&mut self, signal: i32) {
        if let Some(group) = self.group
            && !self.is_group_unconfirmed
            && self.signalled_groups.insert(group)
        {
            // SIGCONT follows, because a suspended process would not run its signal handler.
            self.signal_main_group(signal);
            self.signal_main_group(SIGCONT);
        }
    }

    /// Sends the stop signal `signal` to the process group of each root. No process receives it twice,
    /// because many servers drop their in-flight requests at a second signal.
    ///
    /// `has_had_sigint` says that the command's own group has already received SIGINT. That group is then
    /// left alone while it contains a process with a handler for SIGINT, which is presumably shutting down.
    /// Afterwards, the group still receives the stop signal, because a shell's background jobs ignore SIGINT.
    pub(super) fn terminate(&mut self, signal: i32, has_had_sigint: bool) {
        self.admit_no_more_daemons();

        let is_draining =
            |process: &&ProcessInfo| Some(process.group) == self.group && process.handles_sigint;
        if !(has_had_sigint && self.running().iter().any(is_draining)) {
            self.terminate_main_group(signal);
        }

        let groups: HashSet<_> = self.roots().map(|root| root.group).collect();
        for group in groups {
            if Some(group) != self.group && !self.signalled_groups.contains(&group) {
                self.terminate_other_group(group, signal);
            }
        }
    }

    /// Sends SIGKILL to the whole tree. Returns the processes that this process is not permitted to signal.
    pub(super) fn kill(&mut self) -> Vec<&ProcessInfo> {
        self.admit_no_more_daemons();
        self.signal_main_group(SIGKILL);

        // A signal to a group also reaches the processes that were forked since the scan.
        let groups: HashSet<_> = self.roots().map(|root| root.group).collect();
        for group in groups {
            if self.owns_group(group) {
                self.table.signal_group(group, SIGKILL);
            }
        }

        let mut refused = Vec::new();
        for process in &self.processes {
            let is_permitted = self.table.signal_process(process.identity, SIGKILL);
            if !is_permitted && !process.is_zombie {
                refused.push(process);
            }
        }
        refused
    }

    /// Sends the stop signal to the tree's processes in `group`: all at once if that is safe, and otherwise
    /// one by one.
    fn terminate_other_group(&mut self, group: i32, signal: i32) {
        let in_group = self.processes.iter().filter(|process| process.group == group);
        let processes: Vec<_> = in_group.map(|process| process.identity).collect();

        if self.owns_group(group)
            && !processes.iter().any(|process| self.signalled_processes.contains(process))
        {
            self.signalled_groups.insert(group);
            self.table.signal_group(group, signal);
            self.table.signal_group(group, SIGCONT);
            return;
        }

        for process in processes {
            if self.signalled_processes.insert(process) {
                self.table.signal_process(process, signal);
                self.table.signal_process(process, SIGCONT);
            }
        }
    }

    /// Returns true if a signal to `group` can reach only the tree's processes. The group must contain a
    /// child of this process, because a child keeps the group's ID from being reused until this process reaps
    /// it.
    fn owns_group(&self, group: i32) -> bool {
        self.has_child_in(group) && group != self.wrapper_group && !self.foreign_groups.contains(&group)
    }

    fn has_child_in(&self, group: i32) -> bool {
        let (own_id, _) = self.table.own_id_and_session();
        self.processes.iter().any(|process| process.group == group && process.parent == own_id)
    }

    /// Forgets the command's own process group if it is empty, or if a new process has received its ID.
    fn forget_stale_group(&mut self) {
        if let Some(group) = self.group
            && self.is_main_reaped
            && (!self.table.has_group(group) || self.table.find(group).is_some())
        {
            self.group = None;
        }
    }

    /// Returns the processes in `all` that `is_root` accepts, and their descendants.
    fn with_descendants(
        &self,
        all: &[ProcessInfo],
        is_root: impl Fn(&ProcessInfo) -> bool,
    ) -> Vec<ProcessInfo> {
        let (mut found, mut others): (Vec<_>, Vec<_>) = all.iter().partition(|process| is_root(process));

        let mut next = 0;
        while let Some(parent) = found.get(next).map(|parent| parent.identity) {
            next += 1;

            // The list is not read atomically, so a parent's ID may stand for an earlier or a later process.
            // The link is certain if the parent is the older of the two, and still exists.
            if self.table.exists(parent) {
                let is_child = |other: &mut &ProcessInfo| {
                    other.parent == parent.id && parent.started <= other.identity.started
                };
                found.extend(others.extract_if(.., is_child));
            }
        }
        found.into_iter().cloned().collect()
    }

    /// Removes the spared daemons from `processes`.
    fn remove_daemons(&mut self) {
        let (_, own_session) = self.table.own_id_and_session();
        let is_spared = |root: &&ProcessInfo| match &self.daemons {
            SparedDaemons::None => false,
            SparedDaemons::All(_) => root.session != own_session,
            SparedDaemons::Only(sessions) => sessions.contains(&root.session),
        };
        let roots: HashSet<_> = self.roots().filter(is_spared).map(|root| root.identity).collect();
        let daemons = self.with_descendants(&self.processes, |process| roots.contains(&process.identity));

        self.processes.retain(|process| daemons.iter().all(|daemon| daemon.identity != process.identity));
        if let SparedDaemons::All(sessions) = &mut self.daemons {
            *sessions = daemons.iter().map(|daemon| daemon.session).collect();
            sessions.remove(&own_session);
        }
    }

    /// Limits the spared daemons to the daemons that are already known. See [`SparedDaemons::Only`].
    fn admit_no_more_daemons(&mut self) {
        if let SparedDaemons::All(sessions) = &mut self.daemons {
            self.daemons = SparedDaemons::Only(std::mem::take(sessions));
        }
    }

    fn roots(&self) -> impl Iterator<Item = &ProcessInfo> {
        let ids = self.process_ids();
        self.processes.iter().filter(move |process| !ids.contains(&process.parent))
    }

    fn process_ids(&self) -> HashSet<i32> {
        self.processes.iter().map(|process| process.identity.id).collect()
    }
}

/// Names processes for a message, as in `gzip (4711), tee (4712)`. Their arguments are left out, because they
/// may contain secrets.
pub(super) fn describe(processes: &[&ProcessInfo]) -> String {
    if processes.is_empty() {
        return "processes that cannot be listed".to_owned();
    }

    let name =
        |process: &&ProcessInfo| format!("{} ({})", terminal::name(&process.name), process.identity.id);
    let names: Vec<_> = processes.iter().take(NAMES_MAX).map(name).collect();
    match processes.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// Returns the message for the processes that [`ProcessTree::kill`] was not permitted to signal.
pub(super) fn describe_refusal(refused: &[&ProcessInfo]) -> String {
    format!(
        "not permitted to stop {}, so still waiting; run spinney as their user or as root",
        describe(refused)
    )
}
