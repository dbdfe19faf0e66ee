//! Checks that the operations on one key are linearizable. The checker sees only the calls of clients and their
//! results, and knows nothing about logs, terms or members.
//!
//! It uses the search of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993), with Lowe's cache of visited
//! states ("Testing for Linearizability", 2017). It picks an operation that may come next, and checks that the register
//! would return the recorded result. If so, it continues. Otherwise, it backtracks.

use std::collections::BTreeSet;

/// A call on the register, with the result that the client received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// A read that returned this value.
    Read(Option<u64>),
    /// An unconditional write of this value.
    Write(u64),
    /// A compare-and-swap from `old` to `new`. `done` says whether it succeeded, and is `None` if that is unknown.
    Swap { old: u64, new: u64, done: Option<bool> },
    /// A removal. `done` says whether a value existed, and is `None` if that is unknown.
    Remove { done: Option<bool> },
}

/// One call and when it happened.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// Time at which the client made the call.
    pub(crate) called: u64,
    /// Time of the response, or `None` if none arrived. Such a call may have taken effect at any later time, or never.
    pub(crate) returned: Option<u64>,
    /// The call and its result.
    pub(crate) call: Call,
}

/// Maximum number of steps before the search gives up with [`Verdict::Unknown`].
const STEPS_MAX: u64 = 2_000_000;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Some order of the operations explains all results.
    Linearizable,
    /// No order of the operations explains all results.
    Impossible,
    /// The search reached its step limit.
    Unknown,
}

/// Searches for an order of `operations` that explains every result, starting from an empty register. If one operation
/// returned before another was called, it must come first.
#[must_use]
pub(crate) fn check(operations: &[Operation]) -> Verdict {
    let mut operations = operations.to_vec();
    operations.sort_by_key(|operation| operation.called);
    let mut search = Search {
        taken: vec![0; operations.len().div_ceil(64)],
        operations,
        first: 0,
        tried: BTreeSet::new(),
        steps: 0,
    };
    search.run()
}

struct Search {
    /// Sorted by the time of the call.
    operations: Vec<Operation>,
    /// One bit per operation, which is set once the operation is placed in the order.
    taken: Vec<u64>,
    /// Index of the first operation that is not placed yet.
    first: usize,
    /// The states that were visited before: the value of the register, and the operations placed so far.
    tried: BTreeSet<(Option<u64>, usize, Vec<u64>)>,
    steps: u64,
}

/// An operation that was placed in the order, with the data needed to undo that.
struct Step {
    operation: usize,
    before: Option<u64>,
    first: usize,
}

impl Search {
    fn run(&mut self) -> Verdict {
        let mut state = None;
        let mut path: Vec<Step> = Vec::new();
        let mut from = self.first;
        loop {
            if self.is_done() {
                return Verdict::Linearizable;
            }
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Verdict::Unknown;
            }
            if let Some((operation, after)) = self.next_candidate(from, state) {
                path.push(Step { operation, before: state, first: self.first });
                self.take(operation);
                if self.tried.insert(self.memory(after)) {
                    state = after;
                    from = self.first;
                    continue;
                }
            }
            // This is a dead end, so undo the last step.
            let Some(step) = path.pop() else { return Verdict::Impossible };
            self.untake(&step);
            state = step.before;
            from = step.operation + 1;
        }
    }

    /// Whether all completed operations are placed. The others may never have taken effect.
    fn is_done(&self) -> bool {
        (self.first..self.operations.len())
            .all(|at| self.is_taken(at) || self.operations[at].returned.is_none())
    }

    /// Finds the first operation, starting at `from`, that may come next and would return its recorded result. Returns
    /// its index, and the value of the register after it.
    fn next_candidate(&self, from: usize, state: Option<u64>) -> Option<(usize, Option<u64>)> {
        let waiting = || (self.first..self.operations.len()).filter(|at| !self.is_taken(*at));
        // An operation that was called after another returned cannot come before that one.
        let deadline = waiting().filter_map(|at| self.operations[at].returned).min().unwrap_or(u64::MAX);
        waiting()
            .filter(|at| *at >= from)
            .take_while(|at| self.operations[*at].called <= deadline)
            .find_map(|at| apply(&self.operations[at].call, state).map(|after| (at, after)))
    }

    fn is_taken(&self, at: usize) -> bool {
        self.taken[at / 64] & 1 << (at % 64) != 0
    }

    fn take(&mut self, at: usize) {
        self.taken[at / 64] |= 1 << (at % 64);
        while self.first < self.operations.len() && self.is_taken(self.first) {
            self.first += 1;
        }
    }

    fn untake(&mut self, step: &Step) {
        self.taken[step.operation / 64] &= !(1 << (step.operation % 64));
        self.first = step.first;
    }

    /// Returns the key of this state in `tried`. It omits the leading words of `taken`, because all their bits are set.
    fn memory(&self, state: Option<u64>) -> (Option<u64>, usize, Vec<u64>) {
        let mut words = self.taken[(self.first / 64).min(self.taken.len())..].to_vec();
        while words.last() == Some(&0) {
            words.pop();
        }
        (state, self.first, words)
    }
}

/// Returns the value of the register after `call`, or `None` if `state` contradicts the recorded result.
fn apply(call: &Call, state: Option<u64>) -> Option<Option<u64>> {
    match *call {
        Call::Read(seen) => (seen == state).then_some(state),
        Call::Write(value) => Some(Some(value)),
        Call::Swap { old, new, done } => {
            let holds = state == Some(old);
            match done {
                Some(done) if done != holds => None,
                _ => Some(if holds { Some(new) } else { state }),
            }
        }
        Call::Remove { done } => match done {
            Some(done) if done != state.is_some() => None,
            _ => Some(None),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(called: u64, returned: u64, call: Call) -> Operation {
        Operation { called, returned: Some(returned), call }
    }

    fn unknown(called: u64, call: Call) -> Operation {
        Operation { called, returned: None, call }
    }

    #[test]
    fn a_read_sees_one_of_the_writes_it_overlaps() {
        let history = |seen| {
            [
                operation(0, 10, Call::Write(1)),
                operation(5, 15, Call::Write(2)),
                operation(16, 20, Call::Read(Some(seen))),
            ]
        };
        assert_eq!(check(&history(1)), Verdict::Linearizable);
        assert_eq!(check(&history(2)), Verdict::Linearizable);
        assert_eq!(check(&history(3)), Verdict::Impossible);
    }

    #[test]
    fn a_stale_read_is_found() {
        let history = [
            operation(0, 1, Call::Write(1)),
            operation(2, 3, Call::Write(2)),
            operation(4, 5, Call::Read(Some(1))),
        ];
        assert_eq!(check(&history), Verdict::Impossible);
    }

    #[test]
    fn reads_are_monotonic() {
        let history = [
            operation(0, 1, Call::Write(1)),
            operation(2, 20, Call::Write(2)),
            operation(3, 4, Call::Read(Some(2))),
            operation(5, 6, Call::Read(Some(1))),
        ];
        assert_eq!(check(&history), Verdict::Impossible);
    }

    #[test]
    fn what_nobody_knows_may_have_happened_late_or_never() {
        let lost = unknown(0, Call::Write(7));
        for seen in [Some(7), Some(1)] {
            let history =
                [lost.clone(), operation(1, 2, Call::Write(1)), operation(90, 91, Call::Read(seen))];
            assert_eq!(check(&history), Verdict::Linearizable);
        }
        let history = [lost, operation(1, 2, Call::Read(Some(7))), operation(3, 4, Call::Read(None))];
        assert_eq!(check(&history), Verdict::Impossible, "it happens once");
    }

    #[test]
    fn swaps_and_removals_say_what_was_there() {
        let swap = |done| Call::Swap { old: 1, new: 2, done: Some(done) };
        let history = |done| [operation(0, 1, Call::Write(1)), operation(2, 3, swap(done))];
        assert_eq!(check(&history(true)), Verdict::Linearizable);
        assert_eq!(check(&history(false)), Verdict::Impossible);
        let history = [
            operation(0, 1, Call::Write(1)),
            operation(2, 9, Call::Remove { done: Some(true) }),
            operation(2, 9, Call::Remove { done: Some(true) }),
        ];
        assert_eq!(check(&history), Verdict::Impossible, "only one of the two can have removed it");
    }
}
