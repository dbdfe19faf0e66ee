//! [`World`]: the simulated store and replicas, and the steps by which a replica's report reaches the store.

use std::collections::BTreeSet;
use std::time::Duration;

use super::applications::{Active, Applications, Version};
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::base::model::settings_fallback::SettingsProgress;
use crate::base::node::Node;
use crate::settings::Problem;
use crate::settings::reports::fleet::{Fleet, Liveness, ReplicaGroup, copies, high_water_mark};
use crate::settings::reports::mirror_reporter::{self, MirrorWrites};
use crate::settings::reports::record::{self, StoredRecord};
use crate::settings::reports::tally::{MirrorReport, Tally};
use crate::store::Store;
use crate::typed::directory;

pub(super) const REPLICAS: usize = 5;

/// Number of the members that serve mirrors.
pub(super) const SERVERS: usize = 2;

/// The number of edits that the store's edit log retains.
const EDITS: usize = 8;

/// The length of the watch history in runs that have an edit log and a key with a TTL. One step of the model
/// makes fewer than half as many changes.
pub(super) const WATCHED_CHANGES: usize = 80;

pub(super) fn dir() -> Key {
    Key::from_canonical("/app")
}

/// Everything in one run of the simulation: the real store, the simulated replicas, and the oracle's states
/// to check them against.
pub(super) struct World<'a> {
    random: Random,
    pub(super) applications: &'a Applications,
    /// The versions of the application that replicas can be started with in this run of the simulation.
    pub(super) versions: Vec<Version>,
    pub(super) store: Store,
    pub(super) has_edit_log: bool,
    pub(super) uses_ttl_key: bool,
    /// Each state that the directory has had, with the index at which it began. The model refers to them by
    /// position.
    pub(super) states: Vec<(Index, Node)>,
    /// The newest settings that any replica has published as applied, as a position in `states`.
    pub(super) floor: Option<usize>,
    /// Whether the store must know that mirrors have used the directory, even after all have stopped.
    pub(super) remembers_mirrors: bool,
    pub(super) replicas: Vec<Replica>,
    servers: Vec<Server>,
    last_mark: Option<Index>,
    /// The events so far, which are printed if the run fails.
    pub(super) trace: Vec<String>,
    /// The coverage points that this run has reached.
    pub(super) reached: BTreeSet<&'static str>,
}

#[derive(Default)]
pub(super) struct Replica {
    /// For a mirror, the number of the server that it is connected to. `None` if the replica is a member.
    pub(super) server: Option<usize>,
    pub(super) process: Option<Process>,
    /// A mirror's process as it was when it last wrote its cache.
    pub(super) cache: Option<Process>,
    /// The last report that the replica has sent. A mirror's server may so far hold it only in memory.
    delivered: Option<ReplicaGroup>,
    /// The replica's report as the store currently has it.
    pub(super) committed: Option<ReplicaGroup>,
    /// The earlier settings that this mirror kept running with while it refused an edit, as a position in
    /// `World::states`. It is set only if the mirror's server was able to save a copy of them.
    pub(super) copied: Option<usize>,
}

#[derive(Clone)]
pub(super) struct Process {
    pub(super) version: Version,
    pub(super) has_guard: bool,
    pub(super) active: Active,
    pub(super) problem: Option<Problem>,
}

impl Process {
    pub(super) fn progress(&self) -> SettingsProgress {
        SettingsProgress { active: self.active.index, problem: self.problem.clone() }
    }
}

/// A simulated member that collects the reports of mirrors.
#[derive(Default)]
struct Server {
    tally: Tally,
    /// The newest settings that a mirror has told this server it applied, as a position in `World::states`.
    /// It is kept until the next write, even if that mirror disconnects.
    newest_applied: Option<usize>,
    now: Duration,
}

impl<'a> World<'a> {
    pub(super) fn new(seed: u64, uses_ttl_key: bool, applications: &'a Applications) -> Self {
        let mut random = Random::new(seed);
        let has_edit_log = random.between(0, 9) > 0;
        let edits = if has_edit_log { EDITS } else { 0 };
        let history = match (has_edit_log, uses_ttl_key) {
            (true, false) => 1,
            (true, true) => WATCHED_CHANGES,
            (false, _) => 10_000,
        };

        let mut versions = vec![Version::Old, Version::Old];
        for version in
            [Version::New, Version::Strict, Version::Demanding, Version::Lax, Version::WithVariable]
        {
            if random.between(0, 1) == 0 {
                versions.push(version);
            }
        }

        // Choose how many of the simulated replicas are members: none, two or all. The rest are mirrors.
        let members = [0, 2, REPLICAS][random.between(0, 2) as usize];
        let replica = |n| Replica { server: (n >= members).then_some(n % SERVERS), ..Replica::default() };
        Self {
            random,
            applications,
            versions,
            store: Store::builder().edits(edits).history(history).open().unwrap(),
            has_edit_log,
            uses_ttl_key,
            states: vec![(Index::default(), directory::empty(&dir()))],
            floor: None,
            remembers_mirrors: false,
            replicas: (0..REPLICAS).map(replica).collect(),
            servers: (0..SERVERS).map(|_| Server::default()).collect(),
            last_mark: None,
            trace: vec![format!(
                "{members} members, edit log: {has_edit_log}, key with a TTL: {uses_ttl_key}"
            )],
            reached: BTreeSet::new(),
        }
    }

    pub(super) fn random_below(&mut self, bound: usize) -> usize {
        self.random.between(0, bound as u32 - 1) as usize
    }

    pub(super) fn note(&mut self, text: String) {
        self.trace.push(format!("index {}: {text}", self.store.index()));
    }

    pub(super) fn current_state(&self) -> usize {
        self.states.len() - 1
    }

    pub(super) fn content(&self) -> Node {
        directory::find(self.store.view().root(), &dir())
    }

    pub(super) fn state_at(&self, index: Index) -> usize {
        self.states.partition_point(|(began, _)| *began <= index) - 1
    }

    /// Returns the state with which the directory was last created, or 0 if it never was.
    pub(super) fn last_creation(&self) -> usize {
        let is_missing = |state: usize| directory::is_missing(&self.states[state].1);
        (1..self.states.len()).rfind(|state| is_missing(state - 1) && !is_missing(*state)).unwrap_or(0)
    }

    /// Whether the store's history can still rebuild `state` with all its keys. Once the directory has had a
    /// key with a TTL, the watch history must reach back to a change before the edit that replaced the state.
    pub(super) fn can_rebuild(&self, state: usize) -> bool {
        if !self.has_edit_log || self.last_state_with_ttl_key().is_none() {
            return self.is_in_history(state);
        }
        let (_, history) = self.store.view_with_history(Index::default());
        let edit = history.changes.iter().find(|effect| effect.change.index() == self.states[state + 1].0);
        history.first.get() <= 1 || edit.is_some_and(|edit| edit.change.time > history.changes[0].change.time)
    }

    /// Returns true if the store's history can still restore the permanent keys at position `state` in
    /// `states`, which requires the edit which replaced them.
    pub(super) fn is_in_history(&self, state: usize) -> bool {
        !self.has_edit_log || self.store.engine().state().edits().oldest() < self.states[state + 1].0
    }

    pub(super) fn record_key(replica: usize) -> String {
        format!("{}/{}", record::directory_of(&dir()), MemberId::new(replica as u64))
    }

    /// Reads from the store which settings each replica has applied or refused. The status of the `starting`
    /// replica, if any, is treated as left over from before its restart.
    pub(super) fn fleet(&self, starting: Option<usize>) -> Fleet {
        let of_record = |stored: &StoredRecord| match stored.member.get() as usize {
            replica if starting == Some(replica) => Liveness::PreviousRun,
            replica if self.replicas[replica].process.is_some() => Liveness::Running,
            _ => Liveness::Unknown,
        };
        Fleet::from_view(&self.store.view(), &dir(), of_record, |_| Liveness::Running)
    }

    /// Makes `replica` read the current settings, and apply or refuse them. It may have skipped any number of
    /// edits since its last read.
    pub(super) fn follow(&mut self, replica: usize) {
        let (began, content) = &self.states[self.current_state()];
        let Some(process) = &mut self.replicas[replica].process else { return };
        if process.progress().has_read(*began) {
            return;
        }
        match self.applications.of(process.version).load(content, self.store.index()) {
            Ok(active) => {
                process.active = active;
                process.problem = None;
            }
            Err(problem) => process.problem = Some(problem),
        }
        let text = format!("replica {replica} follows: {:?}", process.progress());
        self.note(text);
    }

    /// Publishes the report of `replica`. A member writes its settings record. A mirror saves the report in
    /// its cache and sends it to its server.
    pub(super) fn deliver_report(&mut self, replica: usize) {
        let Some(process) = self.replicas[replica].process.clone() else { return };
        let report =
            Some(ReplicaGroup { count: 1, progress: process.progress(), has_guard: process.has_guard });
        if self.replicas[replica].delivered == report {
            return;
        }
        self.note(format!("replica {replica} reports"));
        self.replicas[replica].delivered.clone_from(&report);
        let applied = Some(self.state_at(process.active.index));

        let Process { has_guard, active, problem, .. } = process.clone();
        if let Some(server) = self.replicas[replica].server {
            self.replicas[replica].cache = Some(process);
            let server = &mut self.servers[server];
            let state =
                MirrorReport { name: "web".into(), index: active.index, problem, has_guard, keys: [].into() };
            server.tally.report(server.now, replica as u64, Some(state));
            server.newest_applied = server.newest_applied.max(applied);
        } else {
            let mut record = active.record;
            record.problem = problem;
            record.has_guard = has_guard;
            let stored = record.submit(&self.store, &dir(), &Self::record_key(replica), &[]).wait().unwrap();
            assert!(
                !String::from_utf8_lossy(stored.node.value()).contains("for-db"),
                "a record has a secret"
            );
            self.replicas[replica].committed = report;
            self.floor = self.floor.max(applied);
            self.clean_up_copies();
        }
    }

    /// Makes the server with this `number` write the summary of its mirrors.
    pub(super) fn write_summary(&mut self, number: usize) {
        // Occasionally advance the clock past the 30 seconds after which a server stops waiting for mirrors
        // that have not responded to an edit.
        let seconds = if self.random_below(5) == 0 { 40 } else { 0 };
        let server = &mut self.servers[number];
        server.now += Duration::from_secs(seconds);
        let writes = MirrorWrites::prepare(&self.store, &dir(), &mut server.tally, server.now);
        writes
            .submit(&self.store, &dir(), MemberId::new(number as u64))
            .wait()
            .record_in(&mut server.tally, server.now);
        let applied = server.newest_applied.take();
        self.floor = self.floor.max(applied);
        if applied > Some(0) {
            // Once the edit log has dropped its deletion, a directory looks as if it had never existed.
            self.remembers_mirrors |=
                !directory::is_missing(&self.content()) || self.is_in_history(self.current_state() - 1);
        }
        self.note(format!("server {number} has written"));

        let records = record::read_all(&self.store, &dir());
        let mut for_mirrors = copies::list(&self.store.view(), &dir());
        for_mirrors.retain(|copy| records.iter().all(|stored| stored.record.index != copy.until));
        let has_space = for_mirrors.len() < 3;
        for replica in self.mirrors_of(number) {
            let report = self.replicas[replica].delivered.clone();
            if let Some(ReplicaGroup { progress: SettingsProgress { active, problem: Some(_) }, .. }) =
                &report
                && has_space
                && self.can_rebuild(self.state_at(*active))
            {
                self.replicas[replica].copied = Some(self.state_at(*active));
            }
            self.replicas[replica].committed = report;
        }
        self.clean_up_copies();
    }

    fn mirrors_of(&self, server: usize) -> Vec<usize> {
        (0..REPLICAS).filter(|replica| self.replicas[*replica].server == Some(server)).collect()
    }

    fn clean_up_copies(&self) {
        self.fleet(None).delete_unused_copies(&self.store, &dir());
        // Wait for the deletions by submitting a dummy write, which fails. Writes complete in the order in
        // which they were submitted.
        self.store.remove("/none").submit().wait().unwrap_err();
    }

    /// Makes all replicas read the current settings, and writes to the store whether each has applied or
    /// refused them.
    pub(super) fn settle(&mut self) {
        for replica in 0..REPLICAS {
            self.follow(replica);
            self.deliver_report(replica);
        }
        for server in 0..SERVERS {
            self.write_summary(server);
        }
    }

    /// Kills a replica. What it has not reported is lost, and a mirror may lose its cache, too.
    pub(super) fn stop(&mut self, number: usize) {
        let loses_cache = self.random_below(2) == 0;
        let replica = &mut self.replicas[number];
        if replica.process.take().is_none() {
            return;
        }
        replica.delivered = None;
        replica.copied = None;
        if loses_cache {
            replica.cache = None;
        }
        if let Some(server) = replica.server {
            let server = &mut self.servers[server];
            server.tally.report(server.now, number as u64, None);
        }
        self.note(format!("replica {number} stops, loses its cache: {loses_cache}"));
    }

    /// Simulates the crash of a server: it forgets its mirrors' reports, and its summary expires. The mirrors
    /// report again later.
    pub(super) fn crash_server(&mut self, server: usize) {
        self.note(format!("server {server} crashes"));
        self.servers[server] = Server::default();
        let _ = mirror_reporter::delete_summary(&self.store, &dir(), MemberId::new(server as u64)).wait();
        for replica in self.mirrors_of(server) {
            let replica = &mut self.replicas[replica];
            replica.delivered = None;
            replica.committed = None;
            replica.copied = None;
        }
    }

    /// Edits other keys, so that the edit log drops some or all edits of the settings.
    pub(super) fn shorten_history(&mut self) {
        for _ in 0..self.random_below(2 * EDITS) {
            self.store.set("/other", 1).unwrap();
        }
        if self.uses_ttl_key {
            // These writes shorten only the watch history.
            let writes = self.random_below(2 * WATCHED_CHANGES);
            self.keep_trace_of_ttl_key(writes);
            for _ in 0..writes {
                self.store.put("/lock").ttl(Duration::from_secs(86_400)).send().unwrap();
            }
        }
        let oldest = self.store.engine().state().edits().oldest();
        self.note(format!("the edits reach back to {oldest}"));
    }

    pub(super) fn check_mark(&mut self) {
        let high_water_mark = high_water_mark::read(&self.store.view(), &dir());
        assert!(high_water_mark >= self.last_mark, "the mark has decreased");
        self.last_mark = high_water_mark;
    }

    /// Asserts that every fallback copy of earlier settings is deleted or set to expire, and that idle
    /// replicas write nothing but TTL renewals. Call this once all replicas have applied the current settings
    /// and reported.
    pub(super) fn check_idle_fleet(&mut self) {
        let copies = self.store.list("/_spinney/copies/%2Fapp").unwrap_or_default();
        assert!(copies.iter().all(|copy| copy.deadline().is_some()), "a copy has outlasted the repair");

        // A watch receives every change except TTL renewals, so this watch must stay empty.
        let writes = self.store.watch("/_spinney").recursive().start().unwrap();
        for _ in 0..3 {
            self.shorten_history();
            for server in &mut self.servers {
                server.now += Duration::from_secs(6);
            }
            self.settle();
        }
        assert_eq!(writes.try_iter().count(), 0, "an idle fleet writes");
    }
}
