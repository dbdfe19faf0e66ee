//! Simulates the edits that operators make, and checks the resulting verdicts and guard decisions (invariants
//! 7 to 9 in the parent module).

use std::time::Duration;

use super::applications::{HOST_OF_THE_FILE, Version};
use super::world::{Process, REPLICAS, SERVERS, WATCHED_CHANGES, World, dir};
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::settings::reports::fleet::ReplicaGroup;
use crate::settings::reports::verdict::Verdict;
use crate::settings::reports::{judge, record};
use crate::store::Transaction;
use crate::typed::directory;

/// One transaction: paths below the directory, each with its new value or with `None` to delete it.
type Edit = Vec<(&'static str, Option<String>)>;

/// The name of the key that has a TTL.
const TTL_KEY: &str = "surge";

/// So long that the key ends only when the model deletes it.
const TTL: Duration = Duration::from_secs(86_400);

impl World<'_> {
    /// Picks a random edit. It may be valid for all versions of the application, for some, or for none.
    fn any_edit(&mut self) -> Edit {
        let set = |path, value: &str| (path, Some(value.to_owned()));
        let database = set("database", &format!("db-{}", self.states.len()));
        let password = set("password", &format!("for-db-{}", self.states.len()));
        let mut edit = match self.random_below(16) {
            0 | 1 => vec![set("pool", "20")],
            2 => vec![set("pool", "80")],
            3 => vec![set("pool", "2O")],
            4 => vec![set("workers/count", "4")],
            5 => vec![database.clone(), password.clone(), set("workers/count", "many")],
            6 => vec![set("timeout", "30")],
            7 => vec![set("timeout", "30s")],
            8 => vec![("timeout", None)],
            9 => vec![("pool", None)],
            10 | 11 => vec![set("hosts/0", "a"), set("hosts/1", "b")],
            12 | 13 => vec![("hosts/0", None)],
            14 => vec![set("pool", "2O"), set("workers/count", "many")],
            _ => Vec::new(),
        };

        // Deleting a key that does not exist would make the transaction fail.
        edit.retain(|(path, value)| value.is_some() || self.content().descendant(path).is_some());
        if edit.is_empty() { vec![database, password] } else { edit }
    }

    fn transaction(&self, edit: &Edit) -> Transaction<'_> {
        let mut transaction = self.store.txn();
        for (path, value) in edit {
            transaction = match value {
                Some(value) if *path == TTL_KEY => {
                    transaction.put(format!("/app/{path}"), |put| put.value(value).ttl(TTL))
                }
                Some(value) => transaction.set(format!("/app/{path}"), value),
                None => transaction
                    .remove(format!("/app/{path}").trim_end_matches('/'), |remove| remove.recursive()),
            };
        }
        transaction
    }

    /// Waits for the clock to advance in runs that rely on the watch history, which tells edits apart by
    /// their times.
    fn separate_edits(&self) {
        let before = self.store.now();
        while (!self.has_edit_log || self.uses_ttl_key) && self.store.now() == before {
            std::thread::yield_now();
        }
    }

    fn write(&mut self, edit: &Edit) -> Index {
        self.separate_edits();
        self.transaction(edit).commit().unwrap();
        self.add_state(&format!("{edit:?}"));
        self.store.index()
    }

    fn add_state(&mut self, cause: &str) {
        self.states.push((self.store.index(), self.content()));
        self.note(format!("state {}: {cause}", self.current_state()));
    }

    /// Writes a random edit directly, as an operator with curl would: no guard checks it, and nobody waits
    /// for the replicas' verdict.
    pub(super) fn edit_with_curl(&mut self) {
        let edit = self.any_edit();
        self.write(&edit);
    }

    /// Gives the key with a TTL a good or a bad value, or deletes it.
    pub(super) fn edit_ttl_key(&mut self) {
        match self.random_below(4) {
            0 if self.content().child(TTL_KEY).is_some() => _ = self.write(&vec![(TTL_KEY, None)]),
            1 => self.set_ttl_key("1O"),
            _ => self.set_ttl_key(&self.states.len().to_string()),
        }
    }

    fn set_ttl_key(&mut self, value: &str) {
        let mut edit = vec![(TTL_KEY, Some(value.to_owned()))];
        if directory::is_missing(&self.content()) || self.random_below(4) == 0 {
            edit.push(("database", Some(format!("db-{}", self.states.len()))));
        }
        self.write(&edit);
    }

    /// Returns the last state that has the key with a TTL.
    pub(super) fn last_state_with_ttl_key(&self) -> Option<usize> {
        self.states.iter().rposition(|(_, content)| content.child(TTL_KEY).is_some())
    }

    /// Sets the key with a TTL again if it is gone, and the watch history could forget the key within the
    /// `coming` changes. A store cannot take account of a key that has left no trace.
    pub(super) fn keep_trace_of_ttl_key(&mut self, coming: usize) {
        if let Some(state) = self.last_state_with_ttl_key()
            && let Some((deleted, _)) = self.states.get(state + 1)
            && (self.store.index().get() - deleted.get()) as usize + coming >= WATCHED_CHANGES
        {
            self.set_ttl_key("1");
        }
    }

    pub(super) fn delete_directory(&mut self) {
        if !directory::is_missing(&self.content()) {
            self.write(&vec![("", None)]);
        }
    }

    /// Writes content that all versions accept.
    pub(super) fn repair(&mut self) {
        let mut edit = vec![("pool", Some("20".to_owned())), ("workers/count", Some("4".to_owned()))];
        edit.push(("database", Some("repaired".to_owned())));
        if self.content().child("timeout").is_some() {
            edit.push(("timeout", None));
        }
        if self.last_state_with_ttl_key().is_some() {
            edit.push((TTL_KEY, Some("1".to_owned())));
        }
        self.write(&edit);
    }

    /// Passes several random edits to the guard of `replica`, and writes the last edit that is accepted.
    pub(super) fn edit_through_guard(&mut self, replica: usize) {
        let Some(process) = self.replicas[replica].process.clone() else { return };
        let mut edits: Vec<_> = (0..6).map(|_| self.any_edit()).collect();
        edits.retain(|edit| self.check_guard(&process, edit));
        if let Some(edit) = edits.last() {
            self.write(edit);
        }
    }

    /// Returns whether the guard of `process` accepts `edit`, and asserts that this decision is correct.
    fn check_guard(&mut self, process: &Process, edit: &Edit) -> bool {
        let Process { version, ref active, .. } = *process;
        let application = self.applications.of(version);
        let before = self.content();
        let after = directory::find(&self.transaction(edit).preview_operations(&dir()).unwrap().1, &dir());
        let is_accepted = application.guard_accepts(&before, &after, &active.content);
        self.note(format!("the guard of {version:?} accepts {edit:?}: {is_accepted}"));

        assert!(
            application.guard_accepts(&before, &active.content, &active.content),
            "a return to the active state is refused"
        );
        let bad_before = version.bad_keys(&before);
        let bad_after = version.bad_keys(&after);
        if bad_after.iter().any(|key| !bad_before.contains(key)) {
            assert!(!is_accepted, "the guard lets a good key become bad");
            if !bad_before.is_empty() {
                self.reached.insert("a guard refuses a typo while another key is bad");
            }
        } else if bad_after.len() < bad_before.len()
            && !matches!(version, Version::Strict | Version::Demanding)
        {
            assert!(is_accepted, "the guard refuses a repair");
            if !bad_after.is_empty() {
                self.reached.insert("a guard accepts one step of a repair");
            }
        }
        if !is_accepted {
            return false;
        }

        assert!(
            application.accepts(&after) || !application.accepts(&before),
            "the guard lets good content become bad"
        );
        let restores_active = record::entries_of(&after) == record::entries_of(&active.content);
        if before.descendant("hosts/0").is_some()
            && !restores_active
            && let Ok(result) = application.load(&after, Index::default())
        {
            assert!(
                result.hosts.iter().all(|host| host != HOST_OF_THE_FILE),
                "the list has an item of the file"
            );
        }
        true
    }

    /// Makes an edit as `spinney set` does. Some replicas are slow, and another writer may
    /// interfere.
    pub(super) fn edit_with_verdict(&mut self) {
        let before = self.content();
        let edit = self.any_edit();
        let index = self.write(&edit);
        if self.random_below(5) == 0 {
            self.edit_with_curl();
        }

        for replica in 0..REPLICAS {
            if self.random_below(5) > 0 {
                self.follow(replica);
                self.deliver_report(replica);
            }
        }
        for server in 0..SERVERS {
            if self.random_below(5) > 0 {
                self.write_summary(server);
            }
        }

        let verdict = judge::verdicts_with(&self.store, &dir(), None, index, |_| self.fleet(None)).pop();
        self.note(format!("{verdict:?}"));
        let Some(verdict) = verdict else {
            let has_reports = self.replicas.iter().any(|replica| replica.committed.is_some());
            let is_used = self.floor > Some(0) && (has_reports || self.remembers_mirrors);
            assert!(!is_used, "there is no verdict, although replicas have used the directory");
            return;
        };
        self.check_verdict(&verdict, index);
        if verdict.take_back {
            self.revert(&verdict, &before);
        }
    }

    /// Asserts that the `verdict` on the edit at `index` agrees with the reports that the model has
    /// committed.
    fn check_verdict(&self, verdict: &Verdict, index: Index) {
        let mut applied: Vec<&ReplicaGroup> = Vec::new();
        let mut refusing: Vec<&ReplicaGroup> = Vec::new();
        let mut silent = 0;
        for replica in &self.replicas {
            let Some(report) = &replica.committed else { continue };
            if report.progress.active >= index {
                applied.push(report);
            } else if report.progress.problem.as_ref().is_some_and(|problem| problem.index >= index) {
                refusing.push(report);
            } else {
                silent += 1;
            }
        }
        let expected = [applied.len() as u64, refusing.len() as u64, silent];
        assert_eq!(
            [verdict.applied, verdict.refusing, verdict.silent],
            expected,
            "applied, refusing and silent"
        );

        if let Some(last_good) = verdict.last_good {
            assert!(self.store.get_at(dir(), last_good).is_ok(), "the suggested revert would fail");
        }

        // An edit may be undone only if it is still the newest one, and no replica with a guard has applied
        // it.
        let state = self.state_at(index);
        let may_revert = state == self.current_state() && applied.iter().all(|report| !report.has_guard);
        let mut guards = refusing.iter().filter(|report| report.has_guard);
        if verdict.take_back {
            assert!(may_revert && guards.count() > 0, "an edit is reverted that has to stay");
        } else if may_revert && self.has_edit_log {
            let was_up_to_date = guards.any(|report| self.state_at(report.progress.active) == state - 1);
            assert!(!was_up_to_date, "an edit stays that the guards refuse");
        }
    }

    /// Undoes a refused edit as a client would, and asserts that this restores the content `before`.
    fn revert(&mut self, verdict: &Verdict, before: &Node) {
        self.separate_edits();
        if !self.store.revert(&verdict.directory, verdict.previous).wait().unwrap().is_empty() {
            self.add_state("reverted");
        }
        assert!(
            record::entries_of(&self.content()) == record::entries_of(before),
            "another state is restored"
        );
        self.reached.insert("an edit is reverted");
    }
}
