//! Simulates replicas that start, and checks which values they start with (invariants 1 to 4 and 6 in the
//! parent module).

use super::applications::{Active, Version};
use super::world::{Process, World, dir};
use crate::base::model::settings_fallback::{FallbackRequest, SettingsProgress};
use crate::base::node::Node;
use crate::settings::Problem;
use crate::settings::live::start::plan::ReplicaKind;
use crate::settings::live::start::{newer_recorded_index, on_member, on_mirror};
use crate::settings::reports::fleet::high_water_mark;
use crate::settings::reports::record;
use crate::typed::directory;

impl World<'_> {
    /// Restarts a replica with a random version of the application, as a deploy or a rollback does.
    pub(super) fn restart(&mut self, replica: usize) {
        self.stop(replica);
        let version = self.any_version();
        self.start(replica, version);
    }

    /// Restarts a replica with a random version after all reports have arrived. The start must succeed if the
    /// same version is running elsewhere.
    pub(super) fn restart_in_settled_fleet(&mut self, replica: usize) {
        self.stop(replica);
        self.settle();
        let version = self.any_version();
        let Some(problem) = self.start(replica, version) else { return };

        // The replica failed to start. If another replica runs the same version of the application, it should
        // have started with that replica's settings. The failure is correct only if those settings can no
        // longer be loaded, or if some replica reports the same error and runs with newer settings.
        let floor = self.states_kept_for(replica, &problem).into_iter().max();
        for other in &self.replicas {
            let Some(twin) = other.process.as_ref().filter(|process| process.version == version) else {
                continue;
            };
            let kept = self.state_at(twin.active.index);
            let is_saved = other.server.is_none() || other.copied == Some(kept) || self.can_rebuild(kept);
            assert!(
                !is_saved || Some(kept) < floor,
                "the start fails, but the same version runs with state {kept}"
            );
        }
    }

    /// Checks that a mirror that was refusing an edit can restart from its cache alone, with the version of
    /// the application that wrote the cache.
    pub(super) fn start_without_member(&mut self, replica: usize) {
        let Some(cache) = &self.replicas[replica].cache else { return };
        let Some(problem) = &cache.problem else { return };
        if self.state_at(cache.active.index) < self.last_creation() {
            return;
        }
        let (request, cached) = self.request(replica, problem);
        let plan = on_mirror::plan_without_member(&self.store, &request);
        let active = self.applications.of(cache.version).fall_back(&self.store, cached, &plan);
        assert!(active.is_some_and(|active| active.index >= cache.active.index), "the cache is of no use");
        self.reached.insert("a mirror falls back without a member");
    }

    fn any_version(&mut self) -> Version {
        let choice = self.random_below(self.versions.len());
        self.versions[choice]
    }

    /// Starts a replica. Returns `None` on success, and otherwise the problem that prevented the start.
    fn start(&mut self, replica: usize, version: Version) -> Option<Problem> {
        let (active, problem) = match self.applications.of(version).load(&self.content(), self.store.index())
        {
            Ok(active) => (active, None),
            Err(problem) => match self.fall_back(replica, version, &problem) {
                Some(active) => (active, Some(problem)),
                None => return Some(problem),
            },
        };
        self.note(format!("replica {replica} starts as {version:?} with index {}", active.index));

        let lost = newer_recorded_index(&self.store, &Self::record_key(replica), active.index);
        if let Some(write) = lost.and_then(|lost| high_water_mark::submit(&self.store, &dir(), lost)) {
            write.wait().unwrap();
        }

        let has_guard = self.random_below(3) > 0;
        self.replicas[replica].process = Some(Process { version, has_guard, active, problem });
        if self.replicas[replica].server.is_none() {
            // A real member finishes starting only once it has written its settings record, so the simulated
            // member writes the record at once.
            self.deliver_report(replica);
        }
        None
    }

    /// Returns the fallback request of `replica`, after the current settings failed with `problem`. Also
    /// returns the states in the replica's cache.
    fn request(&self, replica: usize, problem: &Problem) -> (FallbackRequest, Vec<(SettingsProgress, Node)>) {
        let cache = self.replicas[replica].cache.iter();
        let cached = cache.clone().map(Process::progress).collect();
        let contents = cache.map(|cache| (cache.progress(), cache.active.content.clone())).collect();
        (FallbackRequest { directory: dir(), problem: problem.clone(), cached }, contents)
    }

    /// Runs the production code that falls back to an earlier state, and checks its choice against the
    /// invariants. Returns `None` if it finds no usable state.
    fn fall_back(&mut self, replica: usize, version: Version, problem: &Problem) -> Option<Active> {
        let application = self.applications.of(version);
        let kind =
            if self.replicas[replica].server.is_some() { ReplicaKind::Mirror } else { ReplicaKind::Member };
        let (request, cached) = self.request(replica, problem);
        let plan = on_member::plan_with(&self.store, &request, kind, &self.fleet(Some(replica)));
        self.note(format!("replica {replica} cannot read as {version:?}: {problem}; {plan:?}"));
        let active = application.fall_back(&self.store, cached, &plan);

        let floor = request.cached.iter().map(|cached| self.state_at(cached.active)).max().max(self.floor);
        // Find the newest earlier settings that the application can read and the history still contains. The
        // settings of an earlier directory, and of a deleted directory that nobody has used, are not always
        // allowed.
        let created = self.last_creation();
        let is_readable =
            |state: &usize| self.can_rebuild(*state) && application.accepts(&self.states[*state].1);
        let is_unused = directory::is_missing(&self.content()) && floor < Some(created);
        let newest_readable =
            (created.max(1)..self.current_state()).rfind(is_readable).filter(|_| !is_unused);
        let could_cross = (1..created).any(|state| is_readable(&state) && Some(state) >= floor);

        let Some(active) = active else {
            if newest_readable.is_some() && floor > Some(0) {
                assert!(newest_readable < floor, "the start fails, but may take state {newest_readable:?}");
                self.reached.insert("a start fails although an older state is readable");
            }
            if could_cross {
                self.reached.insert("a start fails rather than take a deleted directory");
            }
            return None;
        };

        let taken = self.state_at(active.index);
        self.reached.insert("a start falls back");
        self.check_content(&active, taken);
        assert!(Some(taken) >= newest_readable, "the start takes state {taken}, and not {newest_readable:?}");
        if Some(taken) < floor {
            let joins_another = self.states_kept_for(replica, problem).iter().any(|kept| *kept <= taken);
            assert!(joins_another, "the start takes state {taken}, behind the floor {floor:?}");
            self.reached.insert("a start joins replicas behind the floor");
        }
        let is_deleted = (taken < created || is_unused) && self.is_creation_known();
        if is_deleted && active.content.descendants().any(|node| !node.is_dir()) {
            assert!(self.is_reported_as_running(taken, replica), "the start takes the deleted state {taken}");
        }
        assert!(taken > 0 || floor.is_some(), "defaults take the place of a bad first edit");
        Some(active)
    }

    /// Whether the store can tell when the directory was last created. It cannot if the directory has been
    /// deleted again, and the history has dropped that deletion. The store is then as after a single
    /// deletion, and nobody owns the name.
    fn is_creation_known(&self) -> bool {
        let is_missing = |state: &usize| directory::is_missing(&self.states[*state].1);
        let deletion = (self.last_creation()..self.states.len()).find(is_missing);
        deletion.is_none_or(|deletion| deletion > 0 && self.is_in_history(deletion - 1))
    }

    /// Whether the store says that a replica other than the `starting` member runs with all values of
    /// `state`. `state` may be a later state than the replica's, because the deletion of a key leaves no
    /// trace once the history has dropped it.
    fn is_reported_as_running(&self, state: usize, starting: usize) -> bool {
        let entries = |state: usize| record::entries_of(&self.states[state].1);
        let has_all =
            |used: usize| used <= state && entries(state).iter().all(|it| entries(used).contains(it));
        self.replicas.iter().enumerate().any(|(number, replica)| {
            let seems_to_run = replica.server.is_some() || replica.process.is_some() && number != starting;
            let reported = replica.committed.as_ref().map(|report| self.state_at(report.progress.active));
            seems_to_run && reported.is_some_and(has_all)
        })
    }

    /// Asserts that the content of `active` equals what the directory really contained in the state numbered
    /// `state`.
    fn check_content(&mut self, active: &Active, state: usize) {
        let expected = record::entries_of(&self.states[state].1);
        let actual = record::entries_of(&active.content);
        if !self.can_rebuild(state) {
            self.reached.insert("a start takes a state that the history has lost");
            let password = |content: &Node| content.child("password").map(|node| node.value().to_vec());
            if password(&active.content).is_some_and(|old| Some(old) != password(&self.content())) {
                self.reached.insert("a start takes a secret that the history has lost");
            }
            if self.is_in_history(state) {
                self.reached.insert("a start takes a state of which the edits lack a key");
            }
        }
        assert!(actual == expected, "the directory never had the content {actual:?}");
    }

    /// Finds the replicas that refuse the current settings with the same `problem` as the `starting` replica.
    /// Returns the earlier settings that they still run with, as positions in `states`. The starting replica
    /// may fall back to these states.
    fn states_kept_for(&self, starting: usize, problem: &Problem) -> Vec<usize> {
        let mut reports = Vec::from_iter(self.replicas[starting].cache.iter().map(Process::progress));
        for (number, replica) in self.replicas.iter().enumerate() {
            // Collect the stored status of the running replicas and of the starting replica. Include stopped
            // mirrors, because they appear to be running until their server next publishes its mirrors'
            // status.
            if replica.process.is_some() || replica.server.is_some() || number == starting {
                reports.extend(replica.committed.iter().map(|report| report.progress.clone()));
            }
        }

        // A replica's error counts only if it is about the directory's last change, so find that change's
        // index. If the history has dropped it, use the keys' highest modification index, as the real code
        // does.
        let content = self.content();
        let last_change = if self.current_state() == 0 || self.can_rebuild(self.current_state() - 1) {
            self.states[self.current_state()].0
        } else {
            content
                .descendants()
                .filter(|node| node.deadline().is_none())
                .map(Node::modified)
                .max()
                .unwrap_or_default()
        };
        let is_same = |other: &Problem| {
            other.key == problem.key && other.reason == problem.reason && other.index >= last_change
        };
        reports.retain(|progress| progress.problem.as_ref().is_some_and(is_same));
        reports.iter().map(|progress| self.state_at(progress.active)).collect()
    }
}
