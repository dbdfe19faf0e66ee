//! [`Ticket`]: the stored state of one task of a queue, and the rules by which it changes.
//!
//! ```text
//!   ID                                                    form 1: a generated id, and nothing else to record
//!   2/ID/GROUP/PUSHED/DUE/ATTEMPTS/LOSSES/TOKEN/STATUS    form 2: STATUS is `waiting`, `claimed/CLAIM` or `failed/REASON`
//!   3/ID/GROUP/PUSHED/DUE/ATTEMPTS/LOSSES/TOKEN/STATUS    form 3: STATUS is `claimed/CLAIM/CONTENDER`
//! ```
//! Times are milliseconds, and a missing group or due time is empty. The id and the group are escaped like the name of a node,
//! so they contain no slash.
//!
//! Version 0.11 knows only form 1. Its workers find no task for a ticket of another form, and skip it. So during an upgrade they run
//! no task that is delayed, grouped, failed or claimed by a newer worker.

use std::fmt::{self, Write};
use std::time::Duration;

use super::Node;
use super::unrecorded::is_task_id;
use crate::base::model::ids::{Index, Timestamp};

/// The pause after the second loss of a claim. It doubles with each further loss.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// A generated id begins with the time of its push, in this many hexadecimal digits.
const TIME_DIGITS: usize = 11;

/// Enough for the stored form of a claimed ticket with a generated id.
const USUAL_BYTES_MAX: usize = 128;

const ATTEMPTS_USED_UP: &str = "the task has used up its attempts";

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket<'a> {
    /// The name of the task's entry.
    pub(crate) id: &'a str,
    pub(crate) group: Option<&'a str>,
    pub(crate) pushed: Timestamp,
    /// When the task becomes ready, or has become ready, if that is not the time of its push.
    pub(crate) due: Option<Timestamp>,
    /// The claims that were not released.
    pub(crate) attempts: u32,
    /// The claims that were dropped or lost.
    pub(crate) losses: u32,
    /// The fencing token of the latest claim. A stored ticket lacks that of the claim which has written it, because the token is
    /// only known afterwards: see [`Ticket::written_at`].
    pub(crate) token: Index,
    pub(crate) status: Status<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status<'a> {
    Waiting,
    /// The task runs as long as the claim's contender exists.
    Claimed {
        id: u128,
        /// The index of an earlier contender that the claim shares. Otherwise the claim has created one, which has its `id`.
        shares: Option<Index>,
    },
    Failed(&'a str),
}

/// Returns the id of a task that is pushed at `now`. The time keeps neighbours in the queue together in the tree.
pub(crate) fn generated_id(now: Timestamp, random: u64) -> String {
    format!("{:0TIME_DIGITS$x}{random:016x}", now.get())
}

impl<'a> Ticket<'a> {
    /// Returns the ticket of a task that has just been pushed.
    pub(crate) fn new(id: &'a str, pushed: Timestamp) -> Self {
        let token = Index::default();
        Self { id, group: None, pushed, due: None, attempts: 0, losses: 0, token, status: Status::Waiting }
    }

    /// Reads any form. Any other text counts as the id of a task, which the queue will find to be missing.
    pub(crate) fn parse(text: &'a str) -> Self {
        Self::parse_fields(text).unwrap_or_else(|| Self::parse_form_1(text))
    }

    /// Like [`Ticket::parse`], but returns `None` for a text that no queue writes.
    pub(crate) fn recognise(text: &'a str) -> Option<Self> {
        Self::parse_fields(text).or_else(|| is_task_id(text).then(|| Self::parse_form_1(text)))
    }

    /// Whether `text` has form 2 or 3.
    pub(crate) fn has_fields(text: &'a str) -> bool {
        Self::parse_fields(text).is_some()
    }

    /// Like `to_string`, which would grow its string several times.
    pub(crate) fn text(&self) -> String {
        let mut text = String::with_capacity(USUAL_BYTES_MAX);
        write!(text, "{self}").expect("a string takes any text");
        text
    }

    /// Reads the stored ticket `file`, with the token of its claim.
    pub(crate) fn of(file: &'a Node) -> Self {
        Self::parse(file.text().unwrap_or_default()).written_at(file.modified())
    }

    fn parse_form_1(id: &'a str) -> Self {
        let pushed = id.get(..TIME_DIGITS).and_then(|time| u64::from_str_radix(time, 16).ok());
        Self::new(id, Timestamp::new(pushed.unwrap_or_default()))
    }

    fn parse_fields(text: &'a str) -> Option<Self> {
        let (form, fields) = text.split_once('/').filter(|(form, _)| matches!(*form, "2" | "3"))?;
        let mut fields = fields.splitn(9, '/');
        let claim_id = |digits| u128::from_str_radix(digits, 16).ok();
        Some(Self {
            id: fields.next()?,
            group: Some(fields.next()?).filter(|group| !group.is_empty()),
            pushed: Timestamp::new(fields.next()?.parse().ok()?),
            due: match fields.next()? {
                "" => None,
                due => Some(Timestamp::new(due.parse().ok()?)),
            },
            attempts: fields.next()?.parse().ok()?,
            losses: fields.next()?.parse().ok()?,
            token: Index::new(fields.next()?.parse().ok()?),
            status: match (form, fields.next()?, fields.next()) {
                ("2", "waiting", None) => Status::Waiting,
                ("2", "claimed", Some(id)) => Status::Claimed { id: claim_id(id)?, shares: None },
                ("2", "failed", Some(reason)) => Status::Failed(reason),
                ("3", "claimed", Some(claim)) => {
                    let (id, contender) = claim.split_once('/')?;
                    Status::Claimed { id: claim_id(id)?, shares: Some(Index::new(contender.parse().ok()?)) }
                }
                _ => return None,
            },
        })
    }

    /// Adds the token of the claim that has written this ticket at the index `modified`.
    ///
    /// The token is the index before the ticket's, which is that of the contender if the claim has created one. After an import
    /// into a younger store that index is too low, and the tokens go on from the last one.
    pub(crate) fn written_at(self, modified: Index) -> Self {
        let Status::Claimed { .. } = self.status else { return self };
        let token = self.token.get().saturating_add(1).max(modified.get().saturating_sub(1));
        Self { token: Index::new(token), ..self }
    }

    /// Adds the `record` of a claim by a worker of 0.11, which left the ticket as it was. Returns `None` if it is no such record.
    pub(crate) fn with_claim_of_0_11(self, record: &str) -> Option<Self> {
        let (attempts, token) = record.strip_prefix("1 ")?.split_once(' ')?;
        let token = Index::new(token.parse().ok()?);
        Some(Self {
            attempts: attempts.parse().ok()?,
            token,
            status: Status::Claimed { id: 0, shares: None },
            ..self
        })
    }

    /// Since when the task is ready, or will be.
    pub(crate) fn ready_at(&self) -> Timestamp {
        self.due.unwrap_or(self.pushed)
    }

    pub(crate) fn is_delayed(&self, now: Timestamp) -> bool {
        self.status == Status::Waiting && self.due.is_some_and(|due| due > now)
    }

    pub(crate) fn is_claimed(&self) -> bool {
        matches!(self.status, Status::Claimed { .. })
    }

    /// Returns the ticket without all that has happened since the push. That includes the due time, which a retry sets, too.
    pub(crate) fn as_pushed(self) -> Self {
        Self { group: self.group, ..Self::new(self.id, self.pushed) }
    }

    /// A copied claim holds nothing. It stays an attempt, but is no loss, so its task is free at once.
    pub(crate) fn copied(self) -> Self {
        if self.is_claimed() { Self { status: Status::Waiting, ..self } } else { self }
    }

    pub(crate) fn claimed(self, id: u128, shares: Option<Index>) -> Self {
        Self { status: Status::Claimed { id, shares }, attempts: self.attempts.saturating_add(1), ..self }
    }

    /// The task returns to its place, as if it had not been claimed.
    pub(crate) fn released(self) -> Self {
        Self { status: Status::Waiting, attempts: self.attempts.saturating_sub(1), ..self }
    }

    /// The claim was dropped or lost. The first loss is probably no fault of the task, so only later ones cause a pause.
    pub(crate) fn lost(self, now: Timestamp) -> Self {
        let pause = |doublings| PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX);
        let due = self.losses.checked_sub(1).map(|doublings| now.after(pause(doublings))).or(self.due);
        Self { status: Status::Waiting, due, losses: self.losses.saturating_add(1), ..self }
    }

    pub(crate) fn delayed_until(self, due: Timestamp) -> Self {
        Self { status: Status::Waiting, due: Some(due), ..self }
    }

    pub(crate) fn failed(self, reason: &'a str) -> Self {
        Self { status: Status::Failed(reason), ..self }
    }

    /// Fails a waiting task that has no attempt left.
    pub(crate) fn limited_to(self, attempts_max: Option<u32>) -> Self {
        let is_used_up = attempts_max.is_some_and(|max| self.attempts >= max);
        if self.status == Status::Waiting && is_used_up { self.failed(ATTEMPTS_USED_UP) } else { self }
    }

    /// An operator lets the task start over.
    pub(crate) fn revived(self, now: Timestamp) -> Self {
        Self { attempts: 0, losses: 0, ..self.delayed_until(now) }
    }
}

/// Writes form 1 if that loses nothing.
impl fmt::Display for Ticket<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, group, pushed, due, attempts, losses, token, status } = *self;
        if status == Status::Waiting && is_task_id(id) && *self == Self::parse_form_1(id) {
            return f.write_str(id);
        }

        let form = if matches!(status, Status::Claimed { shares: Some(_), .. }) { 3 } else { 2 };
        write!(f, "{form}/{id}/{}/{}/", group.unwrap_or_default(), pushed.get())?;
        if let Some(due) = due {
            write!(f, "{}", due.get())?;
        }
        write!(f, "/{attempts}/{losses}/{}/", token.get())?;
        match status {
            Status::Waiting => f.write_str("waiting"),
            Status::Claimed { id, shares: None } => write!(f, "claimed/{id:x}"),
            Status::Claimed { id, shares: Some(contender) } => {
                write!(f, "claimed/{id:x}/{}", contender.get())
            }
            Status::Failed(reason) => write!(f, "failed/{reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::new(1_800_000_000_000);

    #[test]
    fn each_state_has_a_fixed_stored_form() {
        let id = generated_id(NOW, 7);
        let named = Ticket { group: Some("g"), token: Index::new(9), ..Ticket::new("a b", NOW) };
        for (ticket, text) in [
            (Ticket::new(&id, NOW), "1a3185c50000000000000000007"),
            (named, "2/a b/g/1800000000000//0/0/9/waiting"),
            (named.claimed(255, None), "2/a b/g/1800000000000//1/0/9/claimed/ff"),
            (named.claimed(255, Some(Index::new(7))), "3/a b/g/1800000000000//1/0/9/claimed/ff/7"),
            (named.delayed_until(Timestamp::new(5)), "2/a b/g/1800000000000/5/0/0/9/waiting"),
            (named.failed("no /such\nfile"), "2/a b/g/1800000000000//0/0/9/failed/no /such\nfile"),
        ] {
            assert_eq!((ticket.to_string().as_str(), Ticket::parse(text)), (text, ticket));
        }
        assert_eq!(Ticket::parse("2/a/broken").id, "2/a/broken");
    }

    #[test]
    fn the_pause_begins_with_the_second_loss_and_doubles_up_to_a_minute() {
        let tickets = std::iter::successors(Some(Ticket::new("a", NOW)), |ticket| Some(ticket.lost(NOW)));
        let pauses =
            Vec::from_iter(tickets.skip(1).take(50).map(|ticket| ticket.ready_at().get() - NOW.get()));
        assert_eq!(pauses[..4], [0, 100, 200, 400]);
        assert_eq!((pauses[10], pauses[11], pauses[49]), (51_200, 60_000, 60_000));
    }
}
