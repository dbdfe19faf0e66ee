//! Hints: a pass of [`read`](super::de::read) finds them, and the next one uses them for types that do not say what they need.

use std::cell::{OnceCell, RefCell};
use std::collections::{HashMap, HashSet};
use std::mem::{self, ManuallyDrop};

use serde::de::Expected;

use super::read_error::Place;
use super::secret;
use crate::key::Key;
use crate::node::Node;

thread_local! {
    /// Values that types have refused in the present pass. serde creates these errors without any context.
    ///
    /// It is empty between passes. Without a destructor, it is still available to those of other thread-local values.
    static REFUSED: RefCell<ManuallyDrop<Refused>> = RefCell::default();
}

/// Content that a type refused, because it needs another type.
#[derive(Default)]
pub(super) struct Refused {
    /// Text by its address, with the type that was needed.
    pub(super) text: Vec<(usize, Needed)>,
    pub(super) has_maps: bool,
    pub(super) has_lists: bool,
}

impl Refused {
    /// Runs `pass`, and returns its result with the content that was refused meanwhile.
    pub(super) fn during<T>(pass: impl FnOnce() -> T) -> (T, Self) {
        let outer = Self::with_current(mem::take);
        let result = pass();
        (result, Self::with_current(|refused| mem::replace(refused, outer)))
    }

    /// Calls `change` with the content that the present pass of this thread has refused.
    pub(super) fn with_current<T>(change: impl FnOnce(&mut Self) -> T) -> T {
        REFUSED.with_borrow_mut(|refused| change(refused))
    }

    /// Adds the content that was refused after this.
    pub(super) fn merge(&mut self, later: Self) {
        self.text.extend(later.text);
        self.has_maps |= later.has_maps;
        self.has_lists |= later.has_lists;
    }
}

/// Type that was needed in place of text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Needed {
    /// Type or variant without content.
    Unit,
    List,
    Map,
    Other,
}

impl Needed {
    /// serde tells the type in its message only.
    pub(super) fn new(expected: &dyn Expected) -> Self {
        let expected = expected.to_string();
        if expected.starts_with("unit") {
            Self::Unit
        } else if ["sequence", "array", "tuple"].iter().any(|list| expected.contains(list)) {
            Self::List
        } else if ["map", "struct"].iter().any(|map| expected.contains(map)) {
            Self::Map
        } else {
            Self::Other
        }
    }
}

/// Types of values that previous passes have found.
pub(super) struct Hints<'de> {
    /// Directories that are read: the settings, and the variables above them.
    roots: [Option<&'de Node>; 2],
    /// Addresses of values and names that are not read as text.
    typed: RefCell<HashSet<usize>>,
    /// Whether a directory with names such as `0` and `1` is a list, if the type does not say what it needs.
    pub(super) has_lists: bool,
    /// Directories that are maps although their names are those of a list, by the address of their content.
    pub(super) maps: HashSet<usize>,
    /// Whether the present pass finds out which directories are lists.
    pub(super) is_probing: bool,
    has_probed: bool,
    /// Nodes by the address of their content and of their name. Not set until a type refuses something.
    nodes: OnceCell<HashMap<usize, &'de Node>>,
    /// Keys that the type has ignored in the present pass.
    pub(super) unknown: RefCell<Vec<Key>>,
    /// Keys that the type has read as a single value in the present pass, without secrets.
    pub(super) plain: RefCell<Vec<Key>>,
}

impl<'de> Hints<'de> {
    pub(super) fn new(node: &'de Node, variables: Option<&'de Node>) -> Self {
        Self {
            roots: [Some(node), variables],
            typed: RefCell::default(),
            has_lists: false,
            maps: HashSet::new(),
            is_probing: false,
            has_probed: false,
            nodes: OnceCell::new(),
            unknown: RefCell::default(),
            plain: RefCell::default(),
        }
    }

    /// Whether the value or name at `address` is not read as text.
    pub(super) fn is_typed(&self, address: usize) -> bool {
        self.typed.borrow().contains(&address)
    }

    fn node(&self, address: usize) -> Option<&'de Node> {
        let nodes = self.nodes.get_or_init(|| {
            let roots = self.roots.into_iter().flatten();
            let nodes = roots.flat_map(|root| std::iter::once(root).chain(root.descendants()));
            nodes
                .flat_map(|node| [(self::address(node.name()), node), (self::address(content(node)), node)])
                .collect()
        });
        nodes.get(&address).copied()
    }

    /// Adds what the type of a single value has refused, after it could not be read. Returns whether another attempt
    /// can give another result. Otherwise, nothing is added: the next pass needs all that the present one refuses.
    pub(super) fn add_text(&self, refused: &Refused) -> bool {
        let is_text = |(address, _): &(usize, Needed)| {
            self.node(*address).is_none_or(|node| !is_empty_content(*address, node))
        };
        if self.is_probing || refused.has_maps || refused.has_lists || !refused.text.iter().all(is_text) {
            return false;
        }
        let in_tree = refused.text.iter().filter(|(address, _)| self.node(*address).is_some());
        let mut typed = self.typed.borrow_mut();
        in_tree.fold(false, |has_new, (address, _)| typed.insert(*address) || has_new)
    }

    /// Adds the result of a pass. Returns whether the next pass can give another result.
    pub(super) fn add(&mut self, refused: Refused) -> bool {
        let count = |hints: &Self| hints.typed.borrow().len() + hints.maps.len();
        let known = count(self);
        for (address, needed) in refused.text {
            // Text from a JSON list has another address in each pass, so it is not in the tree.
            let Some(node) = self.node(address) else { continue };
            let typed = self.typed.get_mut();
            match needed {
                _ if !is_empty_content(address, node) => typed.insert(address),
                // The first variant of an untagged enum decides.
                Needed::List if node.is_dir() && !self.maps.contains(&address) => typed.insert(address),
                Needed::Map if node.is_dir() && !typed.contains(&address) => self.maps.insert(address),
                Needed::Unit if !node.is_dir() => typed.insert(address),
                // Nothing else can be read from an empty value.
                _ => continue,
            };
        }
        let has_new = count(self) > known;
        if self.is_probing {
            self.is_probing = has_new;
            return true;
        }
        let has_first_list = refused.has_maps && !self.has_lists;
        self.has_lists |= has_first_list;
        self.is_probing = refused.has_lists && !self.has_probed;
        self.has_probed |= self.is_probing;
        has_new || has_first_list || self.is_probing
    }

    /// Returns the keys that the present pass has read as a single value. Values in a buffer of serde are not
    /// among them, because the type may ignore them or read them as a secret.
    pub(super) fn plain(&self) -> HashSet<Key> {
        let plain = self.plain.take();
        // Text such as embedded JSON can contain a secret, too.
        if secret::take_unlocated() { HashSet::new() } else { plain.into_iter().collect() }
    }

    /// Returns the key of a refused value.
    pub(super) fn locate(&self, place: &Place) -> Option<Key> {
        let node = match place {
            Place::Address(address) => self.node(*address)?,
            Place::Number(number) => {
                let typed = self.typed.borrow();
                let mut typed = typed.iter().filter_map(|address| self.node(*address));
                typed.find(|node| node.text().is_some_and(|text| text.trim() == number))?
            }
            Place::Field(_) => return None,
        };
        Some(node.key().clone())
    }
}

/// Whether `address` is that of the content of `node`, and not of its name, and the content is empty.
fn is_empty_content(address: usize, node: &Node) -> bool {
    content(node).trim().is_empty() && address == self::address(content(node))
}

/// Address that identifies a value or name.
pub(super) fn address(text: &str) -> usize {
    text.as_ptr().addr()
}

/// Returns the text of a file. For an empty value, a directory, and a value that is not UTF-8, this is an empty part
/// of the key, because an empty value has no address of its own.
pub(super) fn content(node: &Node) -> &str {
    node.text().filter(|text| !text.is_empty()).unwrap_or(&node.key()[..0])
}
