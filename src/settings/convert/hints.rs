//! [`Hints`] finds out by trial and error how to interpret a value when serde does not say which type it
//! expects.
//!
//! For types with `flatten`, `tag` or `untagged`, serde buffers the fields before it knows their types. We
//! cannot guess a type from the text, because a string field may well contain `42`. Instead, we deserialize
//! several times, and call each attempt a *pass*.
//!
//! The first pass offers every value as a borrowed string. If the target type refuses one, serde's error
//! contains the refused slice, whose memory address identifies the value. The next pass offers that value as
//! a number, duration or list.
//!
//! ```text
//!   pass 1    rate: "42" ─► the type needs a number ─► refused: address of "42"
//!   pass 2    rate:  42                                code: "42" is still text
//! ```
//! Two other things can be ambiguous: a directory may be a list, a map or an enum, and an environment
//! variable may match several spellings of a field name. For these, a pass offers a placeholder, a [`Probe`],
//! and learns from how the target type refuses it.
//!
//! Each pass adds one choice, which addresses the first refusal. If a pass fails and suggests no new choice,
//! the search backtracks and revises the latest choice. Each value therefore gets the first interpretation
//! that fits, regardless of what its siblings contain.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};

use foldhash::HashMap;

use super::probe::Probe;
use super::read_error::{ErrorClue, ReadError};
use super::refusal::{Needed, Refusal};
use super::scalar;
use super::source::{Layers, is_variable_for};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// The search gives up after this many consecutive deserialization attempts fail without making progress.
///
/// When backtracking helps, it does so within the latest few choices. Trying longer would only delay the
/// error for a value that is really invalid.
const DEAD_ENDS_MAX: usize = 200;

/// How to present an ambiguous value, directory or name to the type that is being deserialized.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Present a value as a string, and a directory as a map.
    Plain,
    /// Present a value as what its text looks like, such as a number or duration, and a directory as a list.
    Typed,
    /// The bool that a spelling such as `yes` or `0` stands for.
    Bool(bool),
    /// Present a directory as an enum. If the environment, the store and the file name different variants,
    /// the source with the highest priority wins.
    Variant,
    /// Present the name of an environment variable in this spelling, which the target type uses for its field
    /// or variant.
    Named(Cow<'static, str>),
}

/// The state that is shared by repeated attempts to deserialize one directory: how ambiguous values are
/// interpreted, and which keys the target type has used.
pub(crate) struct Hints<'de> {
    /// The trees being read: the store merged with the file, the environment overrides, and the environment
    /// defaults.
    roots: [Option<&'de Node>; 3],
    /// Maps the memory address of each node's value and name back to the node. It is built lazily, when the
    /// target type first refuses something.
    nodes: OnceCell<HashMap<usize, &'de Node>>,
    /// The interpretations chosen so far, indexed by the memory address of the value or name.
    choices: RefCell<HashMap<usize, Choice>>,
    /// The placeholders handed out in the current attempt, indexed by probe number. Each entry holds the
    /// memory address of the value or name that was replaced, and the choice to make if the target type
    /// refuses the placeholder. For a directory that choice is `None`, because it depends on what the type
    /// expected.
    probes: RefCell<Vec<(usize, Option<Choice>)>>,
    /// The keys that the target type has ignored in the current deserialization attempt.
    pub(crate) unknown: RefCell<Vec<Key>>,
    /// The keys that the current deserialization attempt has read as a single value that is not a secret.
    pub(crate) plain: RefCell<Vec<Key>>,
    /// The keys at which a secret was read. The flag is true if the secret's exact node is not known, because
    /// it was somewhere inside content that serde had buffered, or embedded in a string.
    pub(crate) secrets: RefCell<HashMap<Key, bool>>,
}

/// One decision of the backtracking search: how to interpret the values or names at the given memory
/// addresses.
struct ChoicePoint {
    addresses: Vec<usize>,
    /// Choices that were not tried yet.
    untried: std::vec::IntoIter<Choice>,
}

impl ChoicePoint {
    fn new(addresses: Vec<usize>, choices: Vec<Choice>) -> Self {
        Self { addresses, untried: choices.into_iter() }
    }
}

/// The state of the backtracking search for an interpretation of one value that its target type accepts.
#[derive(Default)]
struct ChoiceSearch {
    /// The decisions that are currently in effect, oldest first.
    steps: Vec<ChoicePoint>,
    /// The failed attempt that got furthest: the number of decisions it had made, and its error. This error
    /// is reported if the whole search fails.
    furthest: Option<(usize, ReadError)>,
    /// The number of attempts that have failed since `furthest` was last updated.
    dead_ends: usize,
}

impl<'de> Hints<'de> {
    pub(crate) fn new(layers: Layers<'de>) -> Self {
        Self {
            roots: [Some(layers.content), layers.variables, layers.defaults],
            nodes: OnceCell::new(),
            choices: RefCell::default(),
            probes: RefCell::default(),
            unknown: RefCell::default(),
            plain: RefCell::default(),
            secrets: RefCell::default(),
        }
    }

    /// Returns the interpretation chosen for `text`, if any. The lookup is by memory address, so `text` must
    /// be borrowed from a node's value or name.
    pub(crate) fn choice(&self, text: &str) -> Option<Choice> {
        let choices = self.choices.borrow();
        if choices.is_empty() { None } else { choices.get(&address(text)).cloned() }
    }

    /// Returns a placeholder to offer for the node whose value or name is `text`. If the target type refuses
    /// the placeholder, the next attempt interprets `text` as `choice`. Returns `None` if all placeholders
    /// are used up.
    pub(crate) fn probe(&self, text: &str, choice: Option<Choice>) -> Option<Probe> {
        let mut probes = self.probes.borrow_mut();
        let probe = Probe::new(probes.len())?;
        probes.push((address(text), choice));
        Some(probe)
    }

    /// Calls `pass`, which is one deserialization attempt, with different interpretations until it succeeds
    /// or none are left. Each element of a map or list runs its own search, so that a retry does not have to
    /// deserialize all settings again.
    ///
    /// `is_part` is true for such an element. serde may only be buffering it, so if the first attempt
    /// succeeds without refusals, its placeholders are left for the search of the enclosing value to resolve.
    pub(crate) fn search<V>(
        &self,
        is_part: bool,
        mut pass: impl FnMut() -> Result<V, ReadError>,
    ) -> Result<V, ReadError> {
        // The existing entries of these lists belong to other values, and must survive our retries.
        let probes = self.probes.borrow().len();
        let unknown = self.unknown.borrow().len();
        let plain = self.plain.borrow().len();

        let mut search = ChoiceSearch::default();
        loop {
            let (result, refusals) = Refusal::during(&mut pass);
            if is_part && result.is_ok() && refusals.is_empty() && search.steps.is_empty() {
                return result;
            }

            let step = self.next_step(&refusals, probes, result.as_ref().err());
            self.probes.borrow_mut().truncate(probes);
            match (step, result) {
                (Some(step), _) => search.steps.push(step),
                (None, Ok(value)) => return Ok(value),
                (None, Err(error)) => self.note_dead_end(&mut search, error),
            }

            // Discard what this attempt has recorded, and pick the interpretation for the next one.
            self.unknown.borrow_mut().truncate(unknown);
            self.plain.borrow_mut().truncate(plain);
            self.choose(&mut search)?;
        }
    }

    fn note_dead_end(&self, search: &mut ChoiceSearch, error: ReadError) {
        search.dead_ends += 1;
        if search.furthest.as_ref().is_none_or(|(steps, _)| search.steps.len() > *steps) {
            search.furthest = Some((search.steps.len(), self.locate(error, &search.steps)));
            search.dead_ends = 0;
        }
    }

    /// Applies the next untried choice of the latest decision, first undoing any decisions that have run out
    /// of choices. If no decision is left, fails with the error of the attempt that got furthest.
    fn choose(&self, search: &mut ChoiceSearch) -> Result<(), ReadError> {
        let mut choices = self.choices.borrow_mut();
        while let Some(step) = search.steps.last_mut() {
            if let Some(choice) = step.untried.next()
                && search.dead_ends < DEAD_ENDS_MAX
            {
                choices.extend(step.addresses.iter().map(|address| (*address, choice.clone())));
                return Ok(());
            }
            for address in &step.addresses {
                choices.remove(address);
            }
            search.steps.pop();
        }
        Err(search.furthest.take().expect("a new step has a choice, so a pass has failed").1)
    }

    /// Returns the next decision to make after a deserialization attempt, or `None` if there is nothing new
    /// to try.
    ///
    /// The decision addresses the first of the `refusals` for which another interpretation exists. Failing
    /// that, it resolves the attempt's placeholders, whose numbers start at `first_probe`. `error` is set if
    /// the attempt failed.
    fn next_step(
        &self,
        refusals: &[Refusal],
        first_probe: usize,
        error: Option<&ReadError>,
    ) -> Option<ChoicePoint> {
        let probes = self.probes.borrow();
        let step = refusals.iter().find_map(|refusal| {
            let (address, choices) = match *refusal {
                Refusal::Text(address, needed) => (address, self.choices_for_text(address, needed, error)?),
                Refusal::Name(address, known) => (address, self.choices_for_name(address, known)?),
                Refusal::Probe(number, _) if number < first_probe => return None,
                Refusal::Probe(number, _) => match probes.get(number)? {
                    (address, Some(choice)) => (*address, vec![choice.clone()]),
                    (address, None) => {
                        (*address, choices_for_directory(self.node(*address)?, number, refusals))
                    }
                },
            };
            Some(ChoicePoint::new(vec![address], choices))
        });
        if step.is_some() {
            return step;
        }

        // No placeholder was refused, so the target type ignores those nodes or accepts anything there. The
        // next attempt must still replace the placeholders with the real content.
        let mut addresses: Vec<_> = probes[first_probe..].iter().map(|(address, _)| *address).collect();
        addresses.dedup();
        if addresses.is_empty() {
            return None;
        }
        Some(ChoicePoint::new(addresses, vec![Choice::Plain, Choice::Typed]))
    }

    /// Returns the interpretations to try for the refused string at memory address `at`, or `None` if none
    /// can help.
    fn choices_for_text(&self, at: usize, needed: Needed, error: Option<&ReadError>) -> Option<Vec<Choice>> {
        let node = self.undecided_node(at)?;
        let text = if at == address(content(node)) { content(node) } else { node.name() };

        // If the refusal has ended the pass, the type accepts nothing but a bool here. An untagged enum, in
        // contrast, drops the error and tries its next variant, which must still get `1` or `no` as it is.
        let clue = error.and_then(|error| error.clue.as_ref());
        let has_ended_pass = matches!(clue, Some(ErrorClue::Address(refused)) if *refused == at);
        if needed == Needed::Bool
            && has_ended_pass
            && let Some(truth) = scalar::parse_bool(text)
        {
            return Some(vec![Choice::Bool(truth), Choice::Plain]);
        }

        if scalar::may_fit(text, needed) { Some(vec![Choice::Typed, Choice::Plain]) } else { None }
    }

    /// Returns the spellings to try for the refused name at memory address `at`. Returns `None` unless the
    /// name comes from an environment variable and matches one of the `known` fields or variants.
    fn choices_for_name(&self, at: usize, known: &[&'static str]) -> Option<Vec<Choice>> {
        let node = self.undecided_node(at).filter(|node| at == address(node.name()))?;
        let mut variables = self.roots[1..].iter().flatten().flat_map(|root| root.descendants());
        if !variables.any(|variable| variable.is_same(node)) {
            return None;
        }
        let name = known.iter().find(|name| is_variable_for(node.name(), name))?;
        Some(vec![Choice::Named(Cow::Borrowed(name)), Choice::Plain])
    }

    /// Returns the node whose value or name is at this memory address, unless an interpretation was already
    /// chosen for that address.
    fn undecided_node(&self, address: usize) -> Option<&'de Node> {
        if self.choices.borrow().contains_key(&address) { None } else { self.node(address) }
    }

    /// Returns the node whose value or name is at this memory address. Returns `None` for other strings, such
    /// as the items parsed from a JSON list.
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

    /// Adds the key of the offending value to `error`. serde does not know the key of a value that it has
    /// buffered, so the node is found by the string's memory address, or by the number that it was parsed as.
    fn locate(&self, error: ReadError, steps: &[ChoicePoint]) -> ReadError {
        let node = match &error.clue {
            Some(ErrorClue::Address(address)) => self.node(*address),
            Some(ErrorClue::Number(number)) => {
                let addresses = steps.iter().rev().flat_map(|step| &step.addresses);
                let mut nodes = addresses.filter_map(|address| self.node(*address));
                nodes.find(|node| node.text().is_some_and(|text| text.trim() == number))
            }
            Some(ErrorClue::Field(_)) | None => None,
        };
        match node {
            Some(node) => ReadError { key: Some(node.key().clone()), clue: None, ..error },
            None => error,
        }
    }
}

/// Returns the interpretations to try for `directory`, best first, based on what the target type expected
/// when it refused the directory's placeholder, probe `number`.
///
/// An untagged enum refuses the placeholder once per variant. The first variant that could read the directory
/// determines the order.
fn choices_for_directory(directory: &Node, number: usize, refusals: &[Refusal]) -> Vec<Choice> {
    let is_empty = directory.children().next().is_none();
    let choices = refusals.iter().find_map(|refusal| match *refusal {
        Refusal::Probe(refused, needed) if refused == number => match needed {
            Needed::List => Some(vec![Choice::Typed, Choice::Plain]),
            // The children look like list items (`0`, `1`, ...), which cannot be the fields of a struct.
            Needed::Struct if !is_empty => None,
            Needed::Map | Needed::Struct => Some(vec![Choice::Plain, Choice::Typed]),
            Needed::Variant => Some(vec![Choice::Variant, Choice::Plain, Choice::Typed]),
            Needed::Unit | Needed::Bool | Needed::SmallFloat | Needed::Other => None,
        },
        _ => None,
    });
    choices.unwrap_or_else(|| vec![Choice::Plain, Choice::Typed])
}

/// Returns the memory address of `text`, which identifies the node that the string was borrowed from.
pub(crate) fn address(text: &str) -> usize {
    text.as_ptr().addr()
}

/// Returns the text of a file, as a slice whose memory address identifies `node`.
///
/// Empty values, directories and values that are not UTF-8 offer no text with a unique address. For them,
/// this returns an empty slice of the node's key.
pub(crate) fn content(node: &Node) -> &str {
    node.text().filter(|text| !text.is_empty()).unwrap_or(&node.key()[..0])
}
