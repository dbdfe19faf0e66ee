//! [`Lane`]: a bounded list of edits, in which those of quiet directories outlast those of busy ones.
//!
//! A lane has all its *recent* edits, as many as its limits allow. An older edit is *spared*, unless [`Gaps`] cover all its
//! changes. When the spared edits exceed their budget, the lane groups their changes by *scope*, and gives the busiest
//! scopes a gap that ends shortly before their newest edits.
//!
//! Invariant: each edit is recent, or spared, or covered by gaps.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;

use super::EditLimits;
use super::gaps::{Gap, Gaps};
use super::record::{ChangeKind, EditRecord, RecordedChange};
use crate::base::collections::sort;
use crate::base::model::event::PREFETCH_BATCH_SIZE;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};

/// The spared edits may take this fraction of the lane's limits, in addition to them.
const SHARE_DIVISOR: usize = 10;

/// With a smaller budget, a lane cannot tell busy scopes from quiet ones, and spares nothing.
const BUDGET_MIN: usize = 100;

/// A key with fewer edits is no scope of its own, but counts for the directory above it. So thousands of child tables
/// are one scope. A large edit counts as several, but only with its changes in that scope.
const SCOPE_EDITS_MIN: usize = 16;

/// A busy scope keeps its newest edits up to this fraction of the budget, because it may be quiet from now on.
const KEPT_DIVISOR: usize = 32;

/// A scope with this many spared edits, and as many among the newest ones, is still busy. It gets a gap even if the budget
/// does not need that yet, because its edits would soon exceed the budget again.
const STILL_BUSY_EDITS_MIN: usize = 8;

/// A scope that is still busy with plain writes gets a gap for this many further rounds of the recent edits. Grouping the edits
/// in each round would make a `set` measurably slower.
const PLAIN_ROUNDS_AHEAD: u64 = 4;

/// Who makes the edits of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaneKind {
    /// Writes of keys without a TTL that state no other purpose.
    Plain,
    /// The writes of tables and queues, writes of only keys with a TTL, and expiries.
    Work,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lane {
    kind: LaneKind,
    /// Oldest first, like `spared`.
    pub(super) recent: VecDeque<EditRecord>,
    pub(super) spared: VecDeque<EditRecord>,
    pub(super) gaps: Gaps,
    /// The index of the newest edit that has left `recent`. No later edit is missing, whatever the gaps say.
    pub(super) last_dropped: Index,
    recent_bytes: usize,
    spared_bytes: usize,
}

/// The changes of one kind in one part of the tree. A scope sorts after the wider scopes that contain it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Scope<'a> {
    kind: ChangeKind,
    path: &'a str,
    reach: Reach,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Reach {
    /// A directory, and everything below it.
    Subtree,
    /// The files directly in a directory.
    Files,
    File,
}

/// The space for spared edits. It is counted in edits, of which a large one takes several.
#[derive(Clone, Copy)]
struct Budget {
    edits: usize,
    bytes_per_edit: usize,
}

impl Budget {
    fn of(limits: EditLimits) -> Self {
        let edits = limits.edits.min(limits.bytes);
        Self { edits: edits / SHARE_DIVISOR, bytes_per_edit: (limits.bytes / edits.max(1)).max(1) }
    }

    fn cost(self, record: &EditRecord) -> usize {
        1 + record.bytes / self.bytes_per_edit
    }

    /// Returns the cost of some `changes` of `record`. With the whole cost, each key of a large edit would look busy.
    fn cost_of_part(self, record: &EditRecord, changes: usize) -> usize {
        1 + record.bytes / record.change_count() * changes / self.bytes_per_edit
    }
}

impl Lane {
    pub(super) fn new(kind: LaneKind) -> Self {
        Self {
            kind,
            recent: VecDeque::new(),
            spared: VecDeque::new(),
            gaps: Gaps::default(),
            last_dropped: Index::default(),
            recent_bytes: 0,
            spared_bytes: 0,
        }
    }

    pub(super) fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    pub(super) fn bytes(&self) -> usize {
        self.recent_bytes + self.spared_bytes
    }

    /// Adds the newest edit. Call [`Lane::trim`] afterwards.
    pub(super) fn push(&mut self, record: EditRecord) {
        self.recent_bytes += record.bytes;
        self.recent.push_back(record);
    }

    /// Adds an edit that is newer than the spared edits, and older than the recent ones.
    pub(super) fn spare(&mut self, record: EditRecord) {
        self.spared_bytes += record.bytes;
        self.spared.push_back(record);
    }

    /// Adds edits that are older than all others.
    pub(super) fn spare_older(&mut self, mut records: VecDeque<EditRecord>) {
        self.spared_bytes += records.iter().map(|record| record.bytes).sum::<usize>();
        records.append(&mut self.spared);
        self.spared = records;
    }

    /// Iterates over the edits up to and including the index `until`, newest first.
    pub(super) fn newest_first(&self, until: Index) -> impl Iterator<Item = &EditRecord> + Clone {
        let [spared, recent] = [&self.spared, &self.recent]
            .map(|records| records.range(..records.partition_point(|record| record.index <= until)));
        spared.chain(recent).rev()
    }

    /// Returns the edit that contains the change `index`.
    pub(super) fn record_with(&self, index: Index) -> Option<&EditRecord> {
        let records = if index > self.last_dropped { &self.recent } else { &self.spared };
        let record = records.get(records.partition_point(|record| record.index < index))?;
        record.change_at(index).map(|_| record)
    }

    /// Iterates over the gaps that concern `key`. Each ends where changes are really missing.
    pub(super) fn gaps_for<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = (&'a Key, Gap)> {
        self.gaps
            .nested_with(key)
            .map(|(key, gap)| (key, Gap { until: gap.until.min(self.last_dropped), ..*gap }))
    }

    /// Drops the oldest edits until the recent ones fit into `limits.edits` and `bytes_max`.
    #[inline]
    pub(super) fn trim(&mut self, limits: EditLimits, bytes_max: usize) {
        while self.recent.len() > limits.edits || self.recent_bytes > bytes_max {
            self.drop_oldest(limits);
        }
    }

    fn drop_oldest(&mut self, limits: EditLimits) {
        let dropped = self.recent.pop_front().expect("an empty lane fits all limits");
        self.recent_bytes -= dropped.bytes;
        let previous = std::mem::replace(&mut self.last_dropped, dropped.index);

        // Now and then, load the records that will be dropped next into the CPU cache, so that their cache misses overlap.
        let batch = |index: Index| index.get() / PREFETCH_BATCH_SIZE as u64;
        if batch(dropped.index) != batch(previous) {
            let end = dropped.index.get() + PREFETCH_BATCH_SIZE as u64;
            let next = self.recent.iter().take_while(|record| record.index.get() <= end);
            next.for_each(EditRecord::prefetch);
        }
        if dropped.has_change(|change| !self.gaps.covers(change, dropped.index)) {
            self.spare(dropped);
            self.trim_spared(limits);
        }
    }

    /// Drops spared edits if they exceed their share of `limits`.
    pub(super) fn trim_spared(&mut self, limits: EditLimits) {
        let budget = Budget::of(limits);
        if budget.edits < BUDGET_MIN {
            return self.drop_all_spared();
        }
        while self.spared.len() > budget.edits || self.spared_bytes > limits.bytes / SHARE_DIVISOR {
            self.thin_out(budget);
        }
    }

    fn drop_all_spared(&mut self) {
        while let Some(record) = self.spared.pop_front() {
            for mut scope in record.changes().map(Scope::of) {
                while let Some(wider) = scope.wider(self.kind) {
                    scope = wider;
                }
                self.gaps.add(scope.path, scope.gap_until(record.index));
            }
        }
        self.spared_bytes = 0;
        self.gaps.limit();
    }

    /// Gives the busiest scopes gaps, until a quarter of the budget is free, and also all that are still busy. At least one
    /// spared edit is dropped.
    fn thin_out(&mut self, budget: Budget) {
        // The newest edits tell which scopes are busy now. Each stands for many of the recent edits.
        let mut sample_cost = 0;
        let sample = self.recent.iter().rev().take_while(|record| {
            sample_cost += budget.cost(record);
            sample_cost <= budget.edits
        });
        let sample_start = self.recent.len() - sample.count();
        let records = Vec::from_iter(self.spared.iter().chain(self.recent.range(sample_start..)));
        let spared_count = self.spared.len();
        let cost = |position: usize| budget.cost(records[position]);
        let weight =
            |&position: &usize| cost(position) * if position < spared_count { 1 } else { SHARE_DIVISOR };

        let scopes = group_by_scope(&records, self.kind, budget);
        let mut order = Vec::from_iter(scopes.iter().enumerate().map(|(number, (_, members))| {
            (Reverse(members.iter().map(weight).sum::<usize>()), members[0], number)
        }));
        sort::by_key(&mut order, |rank| *rank);

        // An edit stays as long as one of its scopes wants to keep it.
        let mut scopes_left = vec![0_usize; records.len()];
        scopes.iter().flat_map(|(_, members)| members).for_each(|&position| scopes_left[position] += 1);

        let mut spared_cost: usize = (0..spared_count).map(cost).sum();
        for (scope, members) in order.into_iter().map(|(.., number)| &scopes[number]) {
            let (spared, sampled) =
                members.split_at(members.partition_point(|&position| position < spared_count));
            let is_still_busy = spared.len().min(sampled.len()) >= STILL_BUSY_EDITS_MIN;
            if spared_cost <= budget.edits / 4 * 3 && !is_still_busy {
                continue;
            }
            let total: usize = members.iter().map(|&position| cost(position)).sum();
            let mut kept_cost = 0;
            let kept = members.iter().rev().take_while(|&&position| {
                kept_cost += cost(position);
                kept_cost <= (total / 2).min(budget.edits / KEPT_DIVISOR)
            });
            // The gap of a scope that is still busy reaches into the sample, and so covers the recent edits before it.
            let kept_count = if is_still_busy { kept.count().min(sampled.len() / 2) } else { kept.count() };
            let dropped = &members[..members.len() - kept_count];

            let mut until = records[dropped[dropped.len() - 1]].index;
            if self.kind == LaneKind::Plain && (is_still_busy || sampled.len() >= SCOPE_EDITS_MIN) {
                let round = until.get().saturating_sub(self.last_dropped.get());
                until = Index::new(until.get().saturating_add(round.saturating_mul(PLAIN_ROUNDS_AHEAD)));
            }
            self.gaps.add(scope.path, scope.gap_until(until));

            for &position in dropped.iter().filter(|&&position| position < spared_count) {
                scopes_left[position] -= 1;
                if scopes_left[position] == 0 {
                    spared_cost -= cost(position);
                }
            }
        }

        let mut scopes_left = scopes_left.into_iter();
        self.spared.retain(|_| scopes_left.next() != Some(0));
        self.spared_bytes = self.spared.iter().map(|record| record.bytes).sum();
        self.gaps.limit();
    }
}

/// Assigns each change to the narrowest scope that has many edits. Returns the scopes with the ascending positions of
/// their `records`.
fn group_by_scope<'a>(
    records: &[&'a EditRecord],
    lane: LaneKind,
    budget: Budget,
) -> Vec<(Scope<'a>, Vec<usize>)> {
    let changes = || {
        let numbered = records.iter().enumerate();
        numbered
            .flat_map(|(position, record)| record.changes().map(move |change| (position, Scope::of(change))))
    };

    // Most keys have few edits. Moving them up one step at once keeps the ordered map below small.
    let mut costs: HashMap<Scope<'a>, usize> = HashMap::default();
    costs.reserve(records.len());
    for (position, scope) in changes() {
        *costs.entry(scope).or_default() += budget.cost_of_part(records[position], 1);
    }
    let mut unordered: HashMap<Scope<'a>, Vec<usize>> = HashMap::default();
    for (position, scope) in changes() {
        let is_quiet_file = scope.reach == Reach::File && costs[&scope] < SCOPE_EDITS_MIN;
        let scope = scope.wider(lane).filter(|_| is_quiet_file).unwrap_or(scope);
        unordered.entry(scope).or_default().push(position);
    }
    let mut open = BTreeMap::new();
    open.extend(unordered);

    let mut scopes = Vec::new();
    while let Some((scope, mut members)) = open.pop_last() {
        // A position occurs once for each change of its record.
        if !members.is_sorted() {
            sort::by_key(&mut members, |position| *position);
        }
        let parts = members.chunk_by(|one, other| one == other);
        let edits: usize = parts.map(|part| budget.cost_of_part(records[part[0]], part.len())).sum();
        if let Some(wider) = scope.wider(lane).filter(|_| edits < SCOPE_EDITS_MIN) {
            open.entry(wider).or_default().extend(members);
        } else {
            members.dedup();
            scopes.push((scope, members));
        }
    }
    scopes
}

impl<'a> Scope<'a> {
    fn of(RecordedChange { effect, kind }: &'a RecordedChange) -> Self {
        let node = &effect.change.node;
        Self {
            kind: *kind,
            path: node.key(),
            reach: if node.is_dir() { Reach::Subtree } else { Reach::File },
        }
    }

    /// Returns the next wider scope. Work does not reach beyond its top-level directory, however many of them are busy.
    fn wider(self, lane: LaneKind) -> Option<Self> {
        let (path, reach) = match self.reach {
            Reach::File => (key::parent(self.path)?, Reach::Files),
            Reach::Files => (self.path, Reach::Subtree),
            Reach::Subtree => (key::parent(self.path)?, Reach::Subtree),
        };
        let is_whole_tree = path == "/" && reach == Reach::Subtree;
        (lane == LaneKind::Plain || !is_whole_tree).then_some(Self { path, reach, ..self })
    }

    fn gap_until(self, until: Index) -> Gap {
        Gap { kind: self.kind, is_shallow: self.reach == Reach::Files, until }
    }
}
