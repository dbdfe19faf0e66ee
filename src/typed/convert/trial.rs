//! A [`Trial`] deserializes settings only to learn how their type treats them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::content::Content;
use super::hints::Choice;
use super::rejection::ExpectedKind;
use super::source::is_variable_for;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Collects what happens while the type reads one version of the layers.
#[derive(Default)]
pub(crate) struct Trial {
    may_have_buffered: Cell<bool>,
    rejections: RefCell<Vec<ExpectedKind>>,
    choices: RefCell<Rc<ChoicesByKey>>,
    /// The key of each tag that serde has read without its buffer, and the id of the variant.
    tags: RefCell<Vec<(Key, u64)>>,
    typed_keys: RefCell<foldhash::HashSet<Key>>,
}

/// How the name and the value of a node were presented to the type, by the number of its tree and its key.
pub(super) type ChoicesByKey = foldhash::HashMap<(usize, Key), [Option<Choice>; 2]>;

impl Trial {
    /// Returns a new trial that starts with this trial's choices. Finding them again would cost one pass over
    /// the type for each buffered number.
    pub(crate) fn with_same_choices(&self) -> Self {
        Self { choices: self.choices.clone(), ..Self::default() }
    }

    /// Like [`Trial::with_same_choices`], but the values at `keys` start afresh.
    pub(crate) fn without_choices_for(&self, keys: &[Key]) -> Self {
        let keys = foldhash::HashSet::from_iter(keys);
        let mut choices = ChoicesByKey::clone(&self.choices());
        choices.retain(|(_, key), _| !keys.contains(key));
        Self { choices: RefCell::new(Rc::new(choices)), ..Self::default() }
    }

    /// Lists the values with a known type for which serde has not said which type it expects.
    pub(crate) fn typed_keys(&self) -> Vec<Key> {
        self.typed_keys.borrow().iter().cloned().collect()
    }

    pub(super) fn note_typed_key(&self, key: &Key) {
        self.typed_keys.borrow_mut().insert(key.clone());
    }

    /// Whether serde may have buffered a value, as it does for `flatten`, `tag` and `untagged`.
    pub(crate) fn may_have_buffered(&self) -> bool {
        self.may_have_buffered.get()
    }

    /// Returns what the type has expected instead of [`Marker::Invalid`], once for each time that it has read
    /// the marker.
    pub(crate) fn rejections(self) -> Vec<ExpectedKind> {
        self.rejections.into_inner()
    }

    /// Whether the type has read a [`Marker::Invalid`], which ends the trial.
    pub(crate) fn has_read_marker(&self) -> bool {
        !self.rejections.borrow().is_empty()
    }

    /// Identifies the variant that the tag at `key` has chosen, whichever alias was used.
    pub(crate) fn variant_id(&self, key: &Key) -> Option<u64> {
        self.tags.borrow().iter().find(|(tag, _)| is_variable_for(tag, key)).map(|(_, id)| *id)
    }

    pub(super) fn note_tag(&self, key: &Key, variant_id: u64) {
        self.tags.borrow_mut().push((key.clone(), variant_id));
    }

    pub(super) fn note_buffer(&self) {
        self.may_have_buffered.set(true);
    }

    pub(super) fn note_rejection(&self, expected: ExpectedKind) {
        self.rejections.borrow_mut().push(expected);
    }

    pub(super) fn choices(&self) -> Rc<ChoicesByKey> {
        self.choices.borrow().clone()
    }

    pub(super) fn set_choices(&self, choices: ChoicesByKey) {
        self.choices.replace(Rc::new(choices));
    }
}

/// A value with a special meaning in a trial. serde's buffer keeps it until the real type reads it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    /// No type accepts this value. serde sees a newtype struct, which real content never is.
    Invalid,
    /// Like `Invalid`, but the type gets it after all other keys of its directory.
    InvalidAndLast,
    /// Only an `Option` accepts this value.
    Null,
}

impl Marker {
    pub(crate) fn content(self) -> Content {
        Content::untyped(self.bytes())
    }

    pub(super) fn in_node(node: &Node) -> Option<Self> {
        [Self::Invalid, Self::InvalidAndLast, Self::Null]
            .into_iter()
            .find(|marker| node.value() == marker.bytes())
    }

    /// These bytes are not UTF-8, so no text can be mistaken for them.
    fn bytes(self) -> &'static [u8] {
        match self {
            Self::Invalid => b"\xff invalid",
            Self::InvalidAndLast => b"\xff last",
            Self::Null => b"\xff null",
        }
    }
}
