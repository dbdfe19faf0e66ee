//! Compares the edit log with a list of all states, for random commands and reloads.

use std::collections::BTreeMap;
use std::sync::Arc;

use arbitrary::Unstructured;
use spinney::internals::tree::{Attribution, Command, EditLimits, EditLog, Tree, undo_edits};
use spinney::{Edit, Index, Key, Node, Timestamp};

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
        let is_short_lived = |content: &Content, path| {
            content.get(path).is_none_or(|entry| entry.deadline.is_some() && entry.value.is_some())
        };
        if let [event] = &events[..]
            && [&before, &self.model.content].iter().all(|content| is_short_lived(content, &event.path))
        {
            assert_eq!(own, 0, "{event:?}");
        }
    }

    /// Checks that the limited log has the newest edits, and as many as its limits allow.
    fn compare_logs(&self) {
        let (all, kept) = (edits(&self.complete), edits(&self.limited));
        assert_eq!(kept, all[..kept.len()]);
        assert_eq!(self.limited.oldest(), all.get(kept.len()).map_or(Index::new(0), |edit| edit.index));
        if self.limits.bytes == usize::MAX {
            assert_eq!(kept.len(), all.len().min(self.limits.edits));
        }
    }

    /// Checks the state of `key` at each index that `log` reaches.
    fn compare_states(&self, log: &EditLog, key: &Key, may_lack_directories: bool) {
        for (&index, state) in &self.states {
            let at = Index::new(index);
            let Ok(edits) = log.between(key, at, self.tree.index()) else {
                assert!(at < log.oldest());
                continue;
            };
            let Ok(node) = undo_edits(self.tree.root().clone(), &edits, key, at) else {
                assert!(may_lack_directories);
                continue;
            };
            let found = content(node.as_ref());
            let mut state = state.clone();
            state.retain(|path, _| key.is_root() || **key == **path || path.starts_with(&format!("{key}/")));
            assert_eq!(permanent_files(&found), permanent_files(&state), "{key} at {index}");
            for (path, entry) in &found {
                let is_dir = |content: &Content| content.get(path).is_some_and(|entry| entry.value.is_none());
                assert!(
                    if is_dir(&found) { is_dir(&state) } else { entry.deadline.is_none() },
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
            let all = log.between(&Key::root(), log.oldest(), LAST).unwrap();
            let _ = undo_edits(run.tree.root().clone(), &all, &Key::root(), log.oldest());
        }
    }
}

quick_and_long!(edits_lead_back_to_each_state, 3, 400);
