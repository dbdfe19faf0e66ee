//! [`Search`]: finds the values that settings start with, by carrying out a [plan](super::plan).

use std::time::Duration;

use super::on_member;
#[cfg(feature = "connect")]
use super::on_mirror;
use super::plan::Starter;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackQuestion, Standing, StateSource,
};
use crate::base::node::Node;
use crate::engine::{Clock, sleep};
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::live::directory;
use crate::settings::live::handle::FirstValue;
use crate::settings::live::reader::{Reader, Snapshot};
use crate::store::Store;

/// Maximum time that a start waits for running replicas to report on the content that it cannot read.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// First pause between two looks at the reports. It doubles, so that many starting mirrors do not flood their member.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Maximum number of times that a failed search is repeated because the directory was edited meanwhile.
const RETRIES_MAX: usize = 10;

/// The search for the first values of one replica.
pub(in crate::settings) struct Search<'a, T> {
    pub(in crate::settings) store: &'a Store,
    pub(in crate::settings) dir: &'a Key,
    pub(in crate::settings) reader: &'a Reader<T>,
    /// The states in a mirror's cache, each with its content.
    pub(in crate::settings) cached: Vec<(Standing, Node)>,
    /// Whether a leader has confirmed that the store's content is current. Otherwise no report can arrive.
    pub(in crate::settings) has_leader: bool,
}

impl<T> Search<'_, T> {
    /// Returns the current values, or else the newest earlier ones that the replica may start with. `own_record` is the key
    /// of the record that a member is going to write.
    pub(super) async fn run(&self, own_record: &str) -> Result<FirstValue<T>, Error> {
        let deadline = Clock::deadline(REPORT_WAIT_MAX);
        let mut pause = FIRST_PAUSE;
        let mut retries = 0;
        loop {
            let (content, index) = self.current_content();
            let problem = match self.reader.snapshot(content.clone(), index) {
                Ok(snapshot) => return Ok(FirstValue { snapshot, problem: None, content, index }),
                Err(problem) => problem,
            };

            // Right after an edit, the other replicas may be about to report that they have applied it, or that they
            // refuse it, too. The first forbids going back, and the second allows it.
            let plan = self.plan(&self.question(problem.clone()), own_record).await?;
            let time_left = Clock::until(deadline);
            if plan.awaits_reports && self.has_leader && !time_left.is_zero() {
                sleep(pause.min(time_left)).await?;
                pause *= 2;
                continue;
            }

            if let Some(snapshot) = self.first_readable(&plan).await? {
                return Ok(FirstValue { snapshot, problem: Some(problem), content, index });
            }
            // An edit that has arrived meanwhile may be the repair, and may have raised the floor beyond `index`.
            if self.current_content().0 == content || retries == RETRIES_MAX {
                return Err(failure(problem, plan.floor));
            }
            retries += 1;
        }
    }

    fn current_content(&self) -> (Node, Index) {
        let view = self.store.view();
        (directory::find(view.root(), self.dir), view.index())
    }

    fn question(&self, problem: Problem) -> FallbackQuestion {
        let cached = self.cached.iter().map(|(standing, _)| standing.clone()).collect();
        FallbackQuestion { directory: self.dir.clone(), problem, cached }
    }

    async fn plan(&self, question: &FallbackQuestion, own_record: &str) -> Result<FallbackPlan, Error> {
        #[cfg(feature = "connect")]
        if let Some(mirror) = self.store.engine().mirror() {
            if self.has_leader {
                return on_mirror::ask_for_plan(self.store, mirror, question).await;
            }
            // A member without a leader still knows more than the cache.
            if self.store.engine().reaches_edits()
                && let Ok(plan) = on_mirror::ask_for_plan(self.store, mirror, question).await
            {
                return Ok(plan);
            }
            return Ok(on_mirror::plan_without_member(self.store, question));
        }
        Ok(on_member::read_plan(self.store, question, Starter::Member, Some(own_record)))
    }

    /// Tries the candidates of `plan` in their order, and returns the first that the type can read.
    pub(in crate::settings) async fn first_readable(
        &self,
        plan: &FallbackPlan,
    ) -> Result<Option<Snapshot<T>>, Error> {
        for candidate in &plan.candidates {
            let content = match self.load(candidate).await {
                Ok(Some(content)) => content,
                Err(error) if self.has_leader => return Err(error),
                // During an outage, a later candidate may be in the cache.
                Ok(None) | Err(_) => continue,
            };
            if directory::is_missing(&content) && !candidate.may_be_missing {
                continue;
            }
            if let Ok(snapshot) = self.reader.snapshot(content, candidate.index) {
                return Ok(Some(snapshot));
            }
        }
        Ok(None)
    }

    /// Returns the content of a candidate, or `None` if its source no longer has it.
    async fn load(&self, candidate: &Candidate) -> Result<Option<Node>, Error> {
        match &candidate.source {
            StateSource::History => match self.store.node_at(self.dir, candidate.index).await {
                Ok(node) => Ok(Some(node.unwrap_or_else(|| directory::empty(self.dir)))),
                Err(Error::HistoryGone { .. }) => Ok(None),
                Err(error) => Err(error),
            },
            StateSource::Cache(position) => {
                Ok(self.cached.get(*position).map(|(_, content)| content.clone()))
            }
            StateSource::Saved(saved) => {
                #[cfg(feature = "connect")]
                if let Some(mirror) = self.store.engine().mirror() {
                    return on_mirror::load_saved(mirror, self.dir, saved).await;
                }
                Ok(on_member::load_saved(self.store, self.dir, saved))
            }
        }
    }
}

/// Returns the error of a start that has found no values.
fn failure(Problem { key, mut reason, .. }: Problem, floor: Option<Index>) -> Error {
    if let Some(floor) = floor {
        reason += &format!(
            "; a replica has already used the settings of index {floor}, so this one must not start with older values"
        );
    }
    reason += &format!("; correct {key} and start again");
    Error::Unreadable { key, reason }
}
