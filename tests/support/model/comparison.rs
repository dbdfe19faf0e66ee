//! Runs the same steps on the tree and on the model, and compares all observable state after each step.

use arbitrary::Unstructured;
use spinney::internals::tree::{Effect, Loader, NodeImages, Tree, TreeError};
use spinney::{Node, Timestamp};

use super::steps::{self, Step};
use super::{Content, Entry, Event, Model, Refusal};

/// Maximum number of steps, however long the input is.
const STEPS_MAX: usize = 500;

/// First byte of each chunk of an image, which tells it apart from other kinds of chunks.
const KIND: u8 = 7;

/// Maximum number of timer refinements until the first deadline is known to the millisecond.
const REFINEMENTS_MAX: usize = 20;

/// Plays the steps that `bytes` encode.
///
/// # Panics
///
/// If the tree and the model differ.
pub(crate) fn play(bytes: &[u8]) {
    let mut bytes = Unstructured::new(bytes);
    let (mut tree, mut model) = (Tree::new(), Model::default());
    let mut views: Vec<(Node, Content)> = Vec::new();
    for number in 1..=steps::initial_file_count(&mut bytes).unwrap_or(0) {
        take(steps::create_initial_file(number), &mut tree, &mut model);
    }
    let mut played = Played::default();
    while !bytes.is_empty() && played.0.len() < STEPS_MAX {
        let Ok(step) = steps::next(&mut bytes, &model) else { break };
        played.0.push(format!("{step:?}"));
        take(step, &mut tree, &mut model);
        compare(&tree, &model);
        // Keep a view from time to time, to check that later steps do not change it.
        if played.0.len() % 8 == 1 {
            views.push((tree.root().clone(), model.content.clone()));
        }
    }
    for (view, content) in &views {
        assert_eq!(content_of(view), *content, "a view was changed");
    }
    find_first_deadline(&mut tree, &model);
}

/// The steps so far, printed if one of them panics.
#[derive(Default)]
struct Played(Vec<String>);

impl Drop for Played {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the steps were:\n{}", self.0.join("\n"));
        }
    }
}

fn take(step: Step, tree: &mut Tree, model: &mut Model) {
    match step {
        Step::Apply(time, command) => {
            let mut effects = Vec::new();
            let outcome = tree.apply(Timestamp::new(time), command.clone(), &mut effects);
            let (events, expected) = model.apply(time, command);
            assert_eq!(outcome.map_err(|refused| refusal(&refused)), expected);
            assert_eq!(effects.iter().map(event).collect::<Vec<_>>(), events);
        }
        Step::Refine(now) => {
            tree.refine_timers(Timestamp::new(now), usize::MAX);
        }
        Step::Reload => {
            let reloaded = reload(tree);
            assert!(reloaded.root() == tree.root());
            assert_eq!(reloaded.bytes(), tree.bytes());
            *tree = reloaded;
        }
    }
}

/// Writes the image of `tree`, and loads it again, as a restart does.
pub(crate) fn reload(tree: &Tree) -> Tree {
    let mut loader = Loader::new();
    for chunk in NodeImages::new(tree.root(), KIND) {
        assert_eq!(chunk[0], KIND);
        loader.chunk(&chunk[1..]).expect("what was written can be read");
    }
    loader.finish(tree.index(), tree.time())
}

fn compare(tree: &Tree, model: &Model) {
    assert_eq!((tree.index().get(), tree.time().get()), (model.index, model.time));
    assert_eq!(content_of(tree.root()), model.content);
    assert!(tree.root().descendants_with_hidden().is_sorted_by(|a, b| a.key().parts().lt(b.key().parts())));
    let files = model.content.values().filter(|entry| entry.value.is_some()).count();
    let timers = model.content.values().filter(|entry| entry.deadline.is_some()).count();
    assert_eq!((tree.file_count(), tree.timer_count()), (files, timers));
    for (path, entry) in &model.content {
        assert_eq!(tree.get(path).map(self::entry).as_ref(), Ok(entry));
        for path in [format!("{path}/x"), format!("{path}/x/y"), format!("{path}x")] {
            assert_eq!(
                tree.get(&path).map(self::entry).map_err(|refused| refusal(&refused)),
                model.get(&path)
            );
        }
    }
    let (wake, first) = (tree.next_wake().map(Timestamp::get), model.first_deadline());
    assert_eq!(wake.is_some(), first.is_some(), "somebody wakes exactly when something is to expire");
    assert!(wake <= first, "whoever wakes at {wake:?} misses {first:?}");
}

/// Checks that refining the timers at each wake-up reaches the first deadline in few iterations.
fn find_first_deadline(tree: &mut Tree, model: &Model) {
    let Some(first) = model.first_deadline() else { return };
    for _ in 0..REFINEMENTS_MAX {
        let wake = tree.next_wake().expect("something is to expire");
        assert!(wake.get() <= first);
        tree.refine_timers(wake, usize::MAX);
        if tree.next_wake() == Some(wake) {
            assert_eq!(wake.get(), first, "what wakes is due");
            return;
        }
    }
    panic!("woke {REFINEMENTS_MAX} times and is not at {first}");
}

pub(crate) fn content_of(directory: &Node) -> Content {
    directory.descendants_with_hidden().map(|node| (node.key().to_string(), entry(node))).collect()
}

pub(crate) fn entry(node: &Node) -> Entry {
    Entry {
        value: (!node.is_dir()).then(|| node.value().to_vec()),
        created: node.created().get(),
        modified: node.modified().get(),
        deadline: node.deadline().map(Timestamp::get),
    }
}

pub(crate) fn event(effect: &Effect) -> Event {
    let change = &effect.change;
    for shown in [Some(&change.node), change.prev_node.as_ref()].into_iter().flatten() {
        assert_eq!(shown.descendants_with_hidden().count(), 0, "events show no children");
    }
    Event {
        action: change.action.as_str(),
        path: change.key().to_string(),
        entry: entry(&change.node),
        previous: change.prev_node.as_ref().map(entry),
        time: change.time.get(),
        refresh: change.refresh,
        removed: effect.removed.as_ref().map(content_of),
    }
}

pub(crate) fn refusal(refused: &TreeError) -> Refusal {
    let (code, path, index) = match refused {
        TreeError::KeyNotFound { key, index } => (100, key, index),
        TreeError::CompareFailed { key, index, .. } => (101, key, index),
        TreeError::NotAFile { key, index } => (102, key, index),
        TreeError::NotADirectory { key, index } => (104, key, index),
        TreeError::KeyExists { key, index } => (105, key, index),
        TreeError::RootReadOnly { index } => (107, &spinney::Key::root(), index),
        TreeError::DirectoryNotEmpty { key, index } => (108, key, index),
        TreeError::TooDeep { .. } => panic!("no step goes as deep"),
        TreeError::HasValue { .. } => panic!("no step omits its value"),
    };
    let (mismatch, current) = match refused {
        TreeError::CompareFailed { mismatch, current, .. } => (mismatch.cause(), current.as_ref().map(entry)),
        _ => (Vec::new(), None),
    };
    Refusal { code, path: path.to_string(), index: index.get(), mismatch, current }
}
