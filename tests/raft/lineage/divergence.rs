//! Summaries of two logs show a divergence exactly if a comparison of the whole logs does.

use spinney::cluster::Term;
use spinney::internals::lineage::{Conflict, DataSummary, EntryMark, TermHistory};

use super::mark;
use crate::support::quick_and_long;

const TERMS: u64 = 3;

#[derive(Debug)]
struct Member {
    /// The time of an entry stands for the leader that has created it.
    log: Vec<EntryMark>,
    applied: usize,
    term: u64,
    is_leader: bool,
}

impl Member {
    fn summary(&self, forgotten_terms: usize) -> DataSummary {
        let mut terms = TermHistory::default();
        for entries in self.log.chunk_by(|one, next| one.id.term == next.id.term).skip(forgotten_terms) {
            terms.push(entries[0]);
        }
        let applied = self.log[..self.applied].last().map(|entry| entry.id).unwrap_or_default();
        DataSummary {
            term: Term::new(self.term),
            is_leader: self.is_leader,
            applied,
            terms,
            ..DataSummary::default()
        }
    }

    /// Whether this member contradicts an entry that `other` has applied.
    fn contradicts(&self, other: &Self) -> bool {
        let committed = &other.log[..other.applied];
        if self.is_leader && self.term >= other.term {
            // The leader may have appended further entries of its own since it was described.
            let log = self.log.iter().chain(std::iter::repeat(self.log.last().unwrap()));
            return log.zip(committed).any(|(own, theirs)| own.time != theirs.time);
        }
        self.log[..self.applied].iter().zip(committed).any(|(own, theirs)| own != theirs)
    }

    fn has_diverged_from(&self, other: &Self) -> bool {
        let has_other_leader = |own: &EntryMark| {
            other.log.iter().any(|theirs| own.id.term == theirs.id.term && own.time != theirs.time)
        };
        self.log.iter().any(has_other_leader) || self.contradicts(other) || other.contradicts(self)
    }
}

/// Returns all logs of up to `length` entries. After each entry, two different leaders can begin each later
/// term.
fn all_logs(length: u64) -> Vec<Vec<EntryMark>> {
    let mut logs: Vec<Vec<EntryMark>> = vec![Vec::new()];
    let mut leaders = 0;
    for index in 1..=length {
        for log in logs.clone().into_iter().filter(|log| log.len() as u64 == index - 1) {
            let mut extend = |entry| logs.push([log.as_slice(), &[entry]].concat());
            let mut last_term = 0;
            if let Some(last) = log.last() {
                last_term = last.id.term.get();
                extend(mark(last_term, index, last.time.get()));
            }
            for term in (last_term + 1..=TERMS).flat_map(|term| [term, term]) {
                leaders += 1;
                extend(mark(term, index, leaders));
            }
        }
    }
    logs
}

fn all_members(length: u64) -> Vec<Member> {
    let mut members = Vec::new();
    for log in all_logs(length) {
        let last_term = log.last().map_or(0, |last| last.id.term.get());
        for applied in 0..=log.len() {
            for (term, is_leader) in
                [(last_term, false), (last_term, !log.is_empty()), (last_term + 1, false)]
            {
                members.push(Member { log: log.clone(), applied, term, is_leader });
            }
        }
    }
    members
}

fn summaries_agree_with_whole_logs(length: u64) {
    let members = all_members(length);
    let summaries: Vec<_> = members.iter().map(|member| [member.summary(0), member.summary(1)]).collect();
    for (one, [own, own_shortened]) in members.iter().zip(&summaries) {
        for (other, [theirs, theirs_shortened]) in members.iter().zip(&summaries) {
            if one.has_diverged_from(other) {
                assert_eq!(own.conflict_with(theirs), Some(Conflict::Diverged), "{one:?} and {other:?}");
                continue;
            }
            // Members that have forgotten terms may miss a divergence, but must not invent one.
            for (own, theirs) in [(own, theirs), (own_shortened, theirs), (own_shortened, theirs_shortened)] {
                assert_eq!(own.conflict_with(theirs), None, "{one:?} and {other:?}");
            }
        }
    }
}
quick_and_long!(summaries_agree_with_whole_logs, 2, 4);
