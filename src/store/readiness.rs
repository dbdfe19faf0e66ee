//! Tells whether a store should get requests. [`Store::ready`] and the server's `/readyz` share these checks.

use std::time::Duration;

use super::{Store, Waiter};
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::error::Error;

pub(crate) const LEFT_BEHIND: &str = "this member has fallen behind because its disk is full, slow or broken, \
    or because a CPU limit starves it, so clients must use another member";

/// A store is not ready if the leader takes longer than this to confirm a read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time that is added to [`READ_TIMEOUT`] for the fsyncs of a member with a slow disk.
const SYNC_WAIT_MAX: Duration = Duration::from_secs(3);

impl Store {
    /// Checks whether this service replica should get requests, for a readiness probe. It should if its log works, and a
    /// leader confirms within 1 s (up to 4 s on a slow disk) that its content is current.
    ///
    /// These are the checks of the server's `/readyz`, except that a standby is ready, because it serves like any other
    /// member. Do not test [`Status::problems`](crate::Status::problems) instead: if one member dies, all others report that.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// assert!(store.ready().wait().is_ok()); // In async code: `.await`.
    /// store.close();
    /// assert!(store.ready().wait().is_err());
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::NotReady`] with the reason, or [`Error::Closed`] once the store has begun to shut down.
    #[doc(alias = "is_ready", alias = "readyz", alias = "health", alias = "readiness")]
    pub fn ready(&self) -> Waiter<()> {
        let store = self.clone();
        // Reading the problems can block until an fsync completes.
        Waiter::on_thread("spinney-call", move || {
            store.engine().check_process()?;
            if store.engine().is_closing() {
                return Err(Error::Closed);
            }
            let why = store.log_failure().or_else(|| store.why_no_timely_read());
            why.map_or(Ok(()), |why| Err(Error::NotReady { why }))
        })
    }

    /// Returns why the data on disk can no longer be trusted, if writing the log has failed.
    pub(crate) fn log_failure(&self) -> Option<String> {
        let failure = self.engine().problems().into_iter().find(|problem| problem.kind.is_log_failure())?;
        Some(failure.text)
    }

    fn why_no_timely_read(&self) -> Option<String> {
        match self.start_probe_read() {
            ProbeRead::Decided(why) => why,
            ProbeRead::Started { read, limit } => {
                read.wait_timeout(limit).ok().flatten().unwrap_or_else(|| Some(self.why_read_is_late(limit)))
            }
        }
    }

    /// Starts the linearizable read of a probe.
    pub(crate) fn start_probe_read(&self) -> ProbeRead {
        if self.is_left_behind() {
            return ProbeRead::Decided(Some(LEFT_BEHIND.to_owned()));
        }
        // A store without a cluster has no leader to contact.
        let Some(read) = self.engine().start_linearizable_read::<()>() else {
            return ProbeRead::Decided(None);
        };
        let read =
            Waiter::new(async move { Ok(read.await.err().map(|error| error.root_cause().to_string())) });

        // The read waits until this member has stored the committed entries, which can take two fsyncs.
        let limit = READ_TIMEOUT + (2 * self.engine().sync_time()).min(SYNC_WAIT_MAX);
        ProbeRead::Started { read, limit }
    }

    /// Explains why the read of a probe has taken longer than `limit`. This can block while the log is fsynced.
    pub(crate) fn why_read_is_late(&self, limit: Duration) -> String {
        blame_delay(&self.engine().problems(), limit)
    }

    /// Whether this member's disk keeps it from following a healthy cluster, so that its clients should fail over.
    pub(crate) fn is_left_behind(&self) -> bool {
        #[cfg(feature = "cluster")]
        if let Some(engine) = self.engine().cluster() {
            return engine.status().is_left_behind();
        }
        false
    }
}

/// The linearizable read of a probe. Its result is the reason why it has failed, or `None` after a success.
pub(crate) enum ProbeRead {
    Decided(Option<String>),
    /// The caller waits for at most `limit`.
    Started {
        read: Waiter<Option<String>>,
        limit: Duration,
    },
}

/// A read waits for the leader, and then for this member's disk.
fn blame_delay(problems: &[HealthProblem], limit: Duration) -> String {
    let find = |kind| problems.iter().find(|problem| problem.kind == kind);
    let own_delay =
        [ProblemKind::Stalled, ProblemKind::StalledSync, ProblemKind::SlowDisk].into_iter().find_map(find);
    let seconds = limit.as_secs();
    match own_delay {
        Some(problem) if find(ProblemKind::NoLeader).is_none() => {
            format!("a read has not finished within {seconds} s, and {}", problem.text)
        }
        _ => format!("no leader has answered within {seconds} s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_read_is_blamed_on_a_slow_disk_if_there_is_a_leader() {
        let problems = [
            HealthProblem::new(ProblemKind::PeerLags, "member n2 lags behind"),
            HealthProblem::new(ProblemKind::SlowDisk, "the disk is slow"),
            HealthProblem::new(ProblemKind::NoLeader, "no leader is known"),
        ];
        let why = |count| blame_delay(&problems[..count], READ_TIMEOUT);
        assert_eq!(why(1), "no leader has answered within 1 s");
        assert_eq!(why(2), "a read has not finished within 1 s, and the disk is slow");
        assert_eq!(why(3), why(1));
    }
}
