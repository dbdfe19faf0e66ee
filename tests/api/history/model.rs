//! Compares the edit log with a list of all states, for random commands and reloads.

use std::collections::BTreeMap;
use std::sync::Arc;

use arbitrary::Unstructured;
use spinney::internals::is_kept_alive;
use spinney::internals::tree::{Attribution, Command, EditLimits, EditLog, RebuiltNode, Tree};
use spinney::{Change, Edit, Index, Key, Node, Timestamp};

use crate::model::comparison::content_of;
use crate::model::steps::{self, Step};
use crate::model::{Content, Model};
use crate::support::{Random, quick_and_long, seeds};

const LAST: Index = Index::new(u64::MAX);

/// A tree with two edit logs, and the content of the model after each command.
struct Run {
    tree: Tree,
    model: Model,
    complete: EditLog,
    /// This log has the limits, and is reloaded from its bytes.
    limited: EditLog,
    limits: EditLimits,
    states: BTreeMap<u64, Content>,
    /// The indexes of the commands that a table or a queue has sent.
    work: Vec<u64>,
    /// Whether a command has deleted a directory as a lock does.
    has_cleaned_up: bool,
}

impl Run {
    fn apply(&mut self, time: u64, mut command: Command) {
        let note = Some(format!("after {}", self.model.index));
        let attribution =
            command.take_attribution(Arc::new(Attribution { author: None, note: note.clone() }));
        self.has_cleaned_up |= attribution.is_none();
        let mut effects = Vec::new();
        let own =
            self.tree.apply(Timestamp::new(time), command.clone(), &mut effects).unwrap_or(effects.len());
        self.complete.record(&effects, own, attribution.clone());
        self.limited.record(&effects, own, attribution.clone());

        let own_effects = &effects[own..];
        if attribution.as_ref().is_some_and(|source| source.is_work) {
            self.work.extend(own_effects.iter().map(|effect| effect.change.index().get()));
        }

        let _ = self.model.apply(time, Command::Expire);
        let before = self.model.content.clone();
        self.states.insert(self.model.index, before.clone());
        let (events, _) = self.model.apply(time, command);
        self.states.insert(self.model.index, self.model.content.clone());

        let own = edits(&self.complete).into_iter().filter(|edit| !events.is_empty() && edit.note == note);
        let own = own.count();
        assert!(own <= 1, "a command is one edit");
        if permanent_files(&before) != permanent_files(&self.model.content) {
            assert_eq!(own, 1, "{events:?}");
        }
        if let [effect] = own_effects {
            let change = &effect.change;
            let written = (!change.action.is_removal()).then_some(&change.node);
            let has_ttl = |node: &Node| node.deadline().is_some();
            let is_renewal = written.zip(change.prev_node.as_ref()).is_some_and(|(new, old)| {
                has_ttl(new) && has_ttl(old) && (new.is_dir(), new.value()) == (old.is_dir(), old.value())
            });
            let mut nodes = written.into_iter().chain(&change.prev_node);
            let is_edit = attribution.is_some() && !is_renewal && !nodes.all(is_kept_alive);
            assert!(own == usize::from(is_edit) || effect.removed.is_some(), "{change:?}");
        }
    }

    /// Checks that the limited log has the newest edits, and as many as its limits allow.
    fn compare_logs(&self) {
        let (all, kept) = (edits(&self.complete), edits(&self.limited));
        assert!(kept.iter().all(|edit| all.contains(edit)));
        let lost = Vec::from_iter(all.iter().filter(|edit| !kept.contains(edit)));
        assert!(lost.iter().all(|edit| edit.index <= self.limited.complete_after()));
        let writes_permanent_key = |edit: &&Edit| {
            edit.changes.iter().any(|change| !change.action.is_removal() && change.node.deadline().is_none())
        };
        assert!(
            lost.into_iter().filter(writes_permanent_key).all(|edit| edit.index <= self.limited.oldest())
        );
        if self.limits.bytes == usize::MAX {
            assert!(kept.len() <= 2 * self.limits.edits);

            // Nothing but other plain edits pushes out a plain edit.
            let plain =
                all.iter().filter(|edit| edit.note.is_some() && !self.work.contains(&edit.index.get()));
            let may_be_permanent = |change: &Arc<Change>| {
                let written = (!change.action.is_removal()).then_some(&change.node);
                (change.action.is_removal() && change.node.is_dir())
                    || written.into_iter().chain(&change.prev_node).any(|node| node.deadline().is_none())
            };
            let newest =
                plain.filter(|edit| edit.changes.iter().any(may_be_permanent)).take(self.limits.edits);
            assert!(newest.filter(writes_permanent_key).all(|edit| kept.contains(edit)));
        }
    }

    /// Checks the state of `key` at each index that `log` reaches.
    fn compare_states(&self, log: &EditLog, key: &Key, may_lack_directories: bool) {
        for (&index, state) in &self.states {
            let at = Index::new(index);
            let Ok(later) = log.between(key, at, self.tree.root(), self.tree.index()) else {
                assert!(at < log.oldest());
                continue;
            };
            if later.queues_complete_after.is_some() {
                assert!(at < log.oldest());
                continue;
            }
            let Ok(RebuiltNode { node, .. }) = later.undo(self.tree.root(), key) else {
                assert!(may_lack_directories);
                continue;
            };
            let found = content(node.as_ref());
            let mut state = state.clone();
            state.retain(|path, _| key.is_root() || **key == **path || path.starts_with(&format!("{key}/")));
            assert_eq!(permanent_files(&found), permanent_files(&state), "{key} at {index}");
            for (path, entry) in &found {
                assert_eq!(
                    Some(&entry.value),
                    state.get(path).map(|entry| &entry.value),
                    "{path} at {index}"
                );
            }
            for (path, entry) in state.iter().filter(|_| !self.has_cleaned_up) {
                assert!(entry.deadline.is_some() || found.contains_key(path), "{path} is missing at {index}");
            }
        }
    }
}

fn edits(log: &EditLog) -> Vec<Edit> {
    log.edits(LAST, |_| true).collect()
}

fn permanent_files(content: &Content) -> Content {
    let mut files = content.clone();
    files.retain(|_, entry| entry.value.is_some() && entry.deadline.is_none());
    files
}

/// Returns the content at and below `node`, without the root.
fn content(node: Option<&Node>) -> Content {
    let Some(node) = node else { return Content::new() };
    let mut content = content_of(node);
    content.insert(node.key().to_string(), crate::model::comparison::entry(node));
    content.remove("/");
    content
}

fn edits_lead_back_to_each_state(count: u64) {
    for seed in seeds(0..count) {
        let mut random = Random::new(seed);
        let bytes: Vec<u8> = (0..1_500).map(|_| random.next_u64() as u8).collect();
        let limits = EditLimits {
            edits: random.below(30) as usize,
            bytes: if random.one_in(3) { random.below(5_000) as usize } else { usize::MAX },
        };
        let mut run = Run {
            tree: Tree::new(),
            model: Model::default(),
            complete: EditLog::new(EditLimits::UNLIMITED, Index::new(0)),
            limited: EditLog::new(limits, Index::new(0)),
            limits,
            states: BTreeMap::new(),
            work: Vec::new(),
            has_cleaned_up: false,
        };
        println!("seed {seed}");
        let mut bytes = Unstructured::new(&bytes);
        while !bytes.is_empty() {
            match steps::next(&mut bytes, &run.model).unwrap() {
                Step::Apply(time, command) => run.apply(time, command),
                Step::Refine(_) => run.compare_states(&run.complete, &Key::root(), false),
                Step::Reload => {
                    let reloaded = EditLog::decode(&run.limited.encode(), run.tree.index()).unwrap();
                    let reloaded = reloaded.with_limits(limits);
                    assert_eq!(reloaded, run.limited);
                    run.limited = reloaded;
                }
            }
            run.compare_logs();
        }
        for key in ["/", "/a", "/b", "/a/a", "/_h/b"].map(|key| Key::parse(key).unwrap()) {
            run.compare_states(&run.complete, &key, false);
            run.compare_states(&run.limited, &key, limits.bytes < usize::MAX);
        }
        check_corruption(&run, &mut random);
    }
}

/// Checks that corrupt bytes give an error or a log, and that undoing such a log does not panic.
fn check_corruption(run: &Run, random: &mut Random) {
    let bytes = run.complete.encode();
    for _ in 0..20 {
        let mut bytes = bytes.clone();
        let at = random.below(bytes.len() as u64) as usize;
        bytes[at] = random.below(12) as u8;
        if let Ok(log) = EditLog::decode(&bytes, run.tree.index()) {
            edits(&log);
            let all = log.between(&Key::root(), log.oldest(), run.tree.root(), LAST).unwrap();
            let _ = all.undo(run.tree.root(), &Key::root());
        }
    }
}

quick_and_long!(edits_lead_back_to_each_state, 3, 150);
