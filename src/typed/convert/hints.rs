//! [`Hints`] finds out by trial and error how to interpret a value when serde does not say which type it
//! expects.
//!
//! For types with `flatten`, `tag` or `untagged`, serde buffers the fields before it knows their types. We
//! cannot guess a type from the text, because a string field may well contain `42`. Instead, we deserialize
//! several times, and call each attempt a *pass*.
//!
//! The first pass offers every value as a borrowed string. If the target type rejects a string, serde's error
//! contains the rejected slice, whose memory address identifies the value. The next pass offers that value as
//! a number, duration or list.
//!
//! ```text
//!   pass 1    rate: "42" ─► the type needs a number ─► rejected: address of "42"
//!   pass 2    rate:  42                                code: "42" is still text
//! ```
//! Two other things can be ambiguous: a directory may be a list, a map or an enum, and an environment
//! variable may match several spellings of a field name. In both cases, a pass offers a placeholder, a
//! [`Probe`], and learns from how the target type rejects it.
//!
//! Each pass adds one choice, which addresses the first rejection. If a pass fails and suggests no new
//! choice, the search backtracks and revises the latest choice. Each value therefore gets the first
//! interpretation that fits, regardless of what its siblings contain.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};

use foldhash::{HashMap, HashSet};

use super::probe::Probe;
use super::read_error::{ErrorClue, ReadError};
use super::rejection::{ExpectedKind, Rejection};
use super::scalar;
use super::ser::is_free_form;
use super::source::{Layers, Source, is_variable_for};
use super::trial::{ChoicesByKey, Trial};
use super::value_types::{ValueType, ValueTypes};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// The search gives up after this many consecutive passes that get no further.
///
/// When backtracking helps, it does so within the latest few choices. Trying longer would only delay the
/// error for a value that is really invalid.
const DEAD_ENDS_MAX: usize = 200;

/// Maximum number of values that are examined for one struct, because each costs up to two passes over the
/// struct.
const SUSPECTS_MAX: usize = 256;

/// Replaces a poisoned value. Nearly all types reject a buffered `char`.
pub(crate) const POISON: char = char::REPLACEMENT_CHARACTER;

/// How to present an ambiguous value, directory or name to the type that is being deserialized.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Present a value as a string, and a directory as a map.
    Plain,
    /// Present a value as what its text looks like, such as a number or duration, and a directory as a list.
    Typed,
    /// Present a text such as `yes` or `0` as this bool.
    Bool(bool),
    /// Present a directory as an enum. If the environment, the store and the file name different variants,
    /// the source with the highest priority wins.
    Variant,
    /// Present the name of an environment variable in this spelling, which the target type uses for its field
    /// or variant.
    Named(Cow<'static, str>),
}

/// The state that all passes over one directory share: how ambiguous values are interpreted, and which keys
/// the target type has used.
pub(crate) struct Hints<'de> {
    /// The three trees of settings that are being deserialized: the store's values merged with the settings
    /// file, the environment variables that override them, and the variables that supply defaults.
    roots: [Option<&'de Node>; 3],
    /// Maps the address of each node's value and name back to the node. Built on first use.
    nodes: OnceCell<HashMap<usize, &'de Node>>,
    /// The choice for each ambiguous value or name, by the address of its text.
    choices: RefCell<HashMap<usize, Choice>>,
    /// The probes of the current pass, indexed by probe number.
    ///
    /// Each entry holds the address of the real value or name, and the choice for the next pass if the type
    /// rejects the probe. For a directory the choice is `None`, because only the error shows whether the type
    /// wants a list, a map or an enum.
    probes: RefCell<Vec<(usize, Option<Choice>)>>,
    /// The keys that the target type has ignored in the current pass.
    pub(crate) unknown: RefCell<Vec<Key>>,
    /// The keys that the current pass has read as a single value that is not a secret.
    pub(crate) plain: RefCell<Vec<Key>>,
    /// Whether `plain` is filled. Only settings need it, and it would take nearly half the time of reading a number.
    pub(crate) lists_plain: bool,
    /// The keys whose values were deserialized as a `Secret`. The flag is true if we only know that the
    /// secret is somewhere within the key's content, as with a flattened type or a secret parsed out of a
    /// string.
    pub(crate) secrets: RefCell<HashMap<Key, bool>>,
    /// The directory that the current pass has read as a struct with `flatten`, if any.
    pub(crate) flattened: Cell<Option<Source<'de>>>,
    /// Set during the additional passes that look for a swallowed error: see [`find_bad_value`].
    pub(crate) experiment: Cell<Option<Experiment>>,
    pub(crate) trial: Option<&'de Trial>,
    types: Option<&'de ValueTypes>,
    /// The addresses of the strings that keep their type.
    kept_texts: RefCell<HashSet<usize>>,
}

/// One decision in the backtracking search: how the values or names at `addresses` are presented.
struct ChoicePoint {
    addresses: Vec<usize>,
    /// The choices that are left to try if the current choice fails.
    untried: std::vec::IntoIter<Choice>,
}

impl ChoicePoint {
    fn new(addresses: Vec<usize>, choices: Vec<Choice>) -> Self {
        Self { addresses, untried: choices.into_iter() }
    }
}

/// Why a value is deserialized.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PassKind {
    Real,
    /// The input was changed by an [`Experiment`], so the value must not be used.
    Experiment,
}

/// The state of the backtracking search for one value.
#[derive(Default)]
struct ChoiceSearch {
    /// The decisions that are currently in effect, oldest first.
    steps: Vec<ChoicePoint>,
    /// The failed pass with the most decisions in effect: their count, and its error. This error is reported
    /// if no pass succeeds.
    furthest: Option<(usize, ReadError)>,
    /// The number of consecutive passes that failed without getting beyond `furthest`. The search gives up at
    /// [`DEAD_ENDS_MAX`].
    dead_ends: usize,
}

impl<'de> Hints<'de> {
    pub(crate) fn new(layers: Layers<'de>) -> Self {
        let hints = Self {
            roots: [Some(layers.content), layers.variables, layers.default_variables],
            nodes: OnceCell::new(),
            choices: RefCell::default(),
            probes: RefCell::default(),
            unknown: RefCell::default(),
            plain: RefCell::default(),
            lists_plain: false,
            secrets: RefCell::default(),
            flattened: Cell::new(None),
            experiment: Cell::new(None),
            trial: layers.trial,
            types: layers.types,
            kept_texts: RefCell::default(),
        };
        hints.load_choices();
        hints
    }

    /// Like [`Source::children`], but includes the `null`s that the target type gets.
    pub(super) fn children(
        &self,
        source: Source<'de>,
        known: &[&'static str],
    ) -> Vec<(&'de str, Source<'de>)> {
        let mut children = source.children(known);
        let Some(types) = self.types.filter(|_| !source.is_variable) else { return children };
        for null in types.nulls(source.node.key()) {
            let is_replaced = source.has_variables()
                && children
                    .iter()
                    .any(|(name, child)| child.is_variable && is_variable_for(name, null.name()));
            if !is_replaced {
                children.push((null.name(), Source::new(Layers::single(null))));
            }
        }
        children
    }

    /// See [`ValueTypes::has_lost_its_text`].
    pub(super) fn has_lost_its_text(&self, source: Source<'de>) -> bool {
        self.types.is_some_and(|types| types.has_lost_its_text(source))
    }

    /// Whether `node` is one of the `null`s from [`Hints::children`].
    pub(super) fn is_null(&self, node: &Node) -> bool {
        self.types.is_some() && ValueTypes::is_null(node)
    }

    /// Returns the type that `source` keeps for the Rust type with the name `target`. Returns `None` if the
    /// search decides.
    pub(super) fn kept_type(&self, source: Source<'de>, target: &str) -> Option<ValueType> {
        let types = self.types?;
        let node = source.node;
        let is_free_form = is_free_form(target);
        let keeps = types.keeps(node.key(), is_free_form) || types.has_lost_its_text(source);
        let Some(known) = types.known(source) else {
            return (keeps && is_free_form && types.looks_typed(source)).then_some(ValueType::Typed);
        };

        // The search offers text as text first anyway, and still has to convert it if nothing else fits.
        let is_text = known == ValueType::Plain && !node.is_dir();
        if keeps && is_text {
            self.kept_texts.borrow_mut().insert(identity(node));
        }
        if let Some(trial) = self.trial {
            trial.note_typed_key(node.key());
        }
        (keeps && !is_text).then_some(known)
    }

    /// Starts a trial with the choices that it has inherited from an earlier trial.
    fn load_choices(&self) {
        let Some(saved) = self.trial.map(Trial::choices).filter(|saved| !saved.is_empty()) else { return };
        for (tree, node) in self.all_nodes() {
            let Some(choices) = saved.get(&(tree, node.key().clone())) else { continue };
            for (text, choice) in [node.name(), content(node)].into_iter().zip(choices) {
                self.choices.borrow_mut().extend(choice.clone().map(|choice| (address(text), choice)));
            }
        }
    }

    /// Saves the current choices in the trial. Does nothing outside a trial.
    ///
    /// Unless the type `has_read_all` of its input, `Plain` is left out, because a node that was not reached
    /// also gets that choice.
    pub(crate) fn save_choices(&self, has_read_all: bool) {
        let Some(trial) = self.trial else { return };
        let mut saved = ChoicesByKey::default();
        if self.choices.borrow().is_empty() {
            return trial.set_choices(saved);
        }
        for (tree, node) in self.all_nodes() {
            let choices = [node.name(), content(node)]
                .map(|text| self.choice(text).filter(|choice| has_read_all || *choice != Choice::Plain));
            if choices != [None, None] {
                saved.insert((tree, node.key().clone()), choices);
            }
        }
        trial.set_choices(saved);
    }

    /// Iterates over the nodes of all trees, each with the number of its tree.
    fn all_nodes(&self) -> impl Iterator<Item = (usize, &'de Node)> {
        let roots = self.roots.into_iter().enumerate().filter_map(|(tree, root)| Some((tree, root?)));
        roots.flat_map(|(tree, root)| {
            std::iter::once(root).chain(root.descendants()).map(move |node| (tree, node))
        })
    }

    /// Records in the trial which markers the type has rejected. Returns true if the trial is over, and false
    /// outside a trial.
    fn ends_trial(&self, rejections: &[Rejection]) -> bool {
        let Some(trial) = self.trial else { return false };
        for rejection in rejections {
            if let Rejection::Marker(expected) = rejection {
                trial.note_rejection(*expected);
            }
        }
        trial.has_read_marker()
    }

    /// Returns the choice that an earlier pass has made for `text`, if any. The lookup is by address, so
    /// `text` must be borrowed from a node's value or name.
    #[inline]
    pub(crate) fn choice(&self, text: &str) -> Option<Choice> {
        let choices = self.choices.borrow();
        if choices.is_empty() { None } else { choices.get(&address(text)).cloned() }
    }

    /// Returns a probe to offer instead of the node whose value or name is `text`. If the type rejects the
    /// probe, the next pass presents `text` as `choice` says. Returns `None` if the probe numbers are used
    /// up.
    pub(crate) fn probe(&self, text: &str, choice: Option<Choice>) -> Option<Probe> {
        let mut probes = self.probes.borrow_mut();
        let probe = Probe::new(probes.len())?;
        probes.push((address(text), choice));
        Some(probe)
    }

    /// Calls `pass`, which tries to deserialize one value, until it succeeds or no choice is left to try.
    ///
    /// `is_part` is true for an element of a map or list. Elements are retried on their own, which is cheaper
    /// than deserializing all settings again. For flattened and untagged types, however, serde only copies
    /// the element into a buffer, and checks it later. So if an element's first pass rejects nothing, any
    /// retries are left to the call for the enclosing value.
    pub(crate) fn search<V>(
        &self,
        is_part: bool,
        mut pass: impl FnMut() -> Result<V, ReadError>,
    ) -> Result<V, ReadError> {
        // This function is monomorphized for the type of each field, so it delegates to a non-generic
        // function.
        let mut value = None;
        self.repeat_until_accepted(is_part, &mut |kind| {
            if kind == PassKind::Experiment {
                return pass().map(drop);
            }
            // A rejected value may hold a resource that the next value needs.
            value = None;
            value = Some(pass()?);
            Ok(())
        })?;
        Ok(value.expect("the last real pass has succeeded"))
    }

    fn repeat_until_accepted(
        &self,
        is_part: bool,
        pass: &mut dyn FnMut(PassKind) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        // Each pass appends to these lists. Remember their lengths, so that a retry can discard its own
        // entries and keep the entries of other values.
        let probes = self.probes.borrow().len();
        let unknown = self.unknown.borrow().len();
        let plain = self.plain.borrow().len();

        let mut search = ChoiceSearch::default();
        loop {
            let (result, rejections) = Rejection::during(|| pass(PassKind::Real));
            let flattened = self.flattened.take();
            if is_part && result.is_ok() && rejections.is_empty() && search.steps.is_empty() {
                return result;
            }

            let step = self.next_step(&rejections, probes, result.as_ref().err());
            self.probes.borrow_mut().truncate(probes);
            match (step, result) {
                (_, result) if self.trial.is_some_and(Trial::has_read_marker) => return result,
                (None, result) if self.ends_trial(&rejections) => return result,
                (Some(step), _) => search.steps.push(step),
                (None, Ok(())) => {
                    let mut experiment = || pass(PassKind::Experiment).is_ok();
                    let swallowed = flattened
                        .and_then(|source| self.swallowed_error(source, &rejections, &mut experiment));
                    let Some(error) = swallowed else { return Ok(()) };
                    // Do not backtrack, because that would only find another way to make the `Option` `None`.
                    search.steps.push(self.next_step(&rejections, probes, Some(&error)).ok_or(error)?);
                }
                (None, Err(error)) => self.note_dead_end(&mut search, error),
            }

            // Discard the keys that this pass has recorded, and make the choice for the next pass.
            self.unknown.borrow_mut().truncate(unknown);
            self.plain.borrow_mut().truncate(plain);
            self.choose(&mut search)?;
        }
    }

    /// Returns the error of a bad value in `directory`, if `pass` has succeeded only because serde has
    /// swallowed the error.
    fn swallowed_error(
        &self,
        directory: Source<'de>,
        rejections: &[Rejection],
        pass: &mut dyn FnMut() -> bool,
    ) -> Option<ReadError> {
        let errors = errors_among(rejections);
        if errors.is_empty() || self.experiment.get().is_some() {
            return None;
        }

        // Only the real pass may say which keys were read, and how.
        let unknown = self.unknown.take();
        let plain = self.plain.take();
        let secrets = self.secrets.take();
        let probes = self.probes.borrow().len();
        let found = find_bad_value(suspects(self, directory, &errors), &errors, |experiment| {
            self.experiment.set(Some(experiment));
            let (is_ok, rejections) = Rejection::during(&mut *pass);
            self.experiment.set(None);
            self.flattened.set(None);
            is_ok.then(|| errors_among(&rejections))
        });
        self.unknown.replace(unknown);
        self.plain.replace(plain);
        self.secrets.replace(secrets);
        self.probes.borrow_mut().truncate(probes);
        found
    }

    fn note_dead_end(&self, search: &mut ChoiceSearch, error: ReadError) {
        search.dead_ends += 1;
        if search.furthest.as_ref().is_none_or(|(steps, _)| search.steps.len() > *steps) {
            search.furthest = Some((search.steps.len(), self.locate(error, &search.steps)));
            search.dead_ends = 0;
            if !search.steps.is_empty() {
                self.save_choices(false);
            }
        }
    }

    /// Prepares the next pass by advancing the newest choice point, and backtracks if all its choices have
    /// been tried. If no choice point is left, or after [`DEAD_ENDS_MAX`] passes without progress, fails with
    /// the error of the pass that got furthest.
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

    /// Returns a choice point for the first of the last pass's `rejections` that another choice could
    /// resolve. `error` is set if the pass failed.
    ///
    /// If no rejection helps, the choice point covers the nodes that the probes from `first_probe` on stood
    /// for. Returns `None` if there are no such probes either.
    fn next_step(
        &self,
        rejections: &[Rejection],
        first_probe: usize,
        error: Option<&ReadError>,
    ) -> Option<ChoicePoint> {
        let probes = self.probes.borrow();
        let step = rejections.iter().find_map(|rejection| {
            let (address, choices) = match *rejection {
                Rejection::Error(_) | Rejection::Marker(_) => return None,
                Rejection::Text(address, expected) => {
                    (address, self.choices_for_text(address, expected, error)?)
                }
                Rejection::Name(address, known) => (address, self.choices_for_name(address, known)?),
                Rejection::Probe(number, _) if number < first_probe => return None,
                Rejection::Probe(number, _) => match probes.get(number)? {
                    (address, Some(choice)) => (*address, vec![choice.clone()]),
                    (address, None) => {
                        (*address, choices_for_directory(self.node(*address)?, number, rejections))
                    }
                },
            };
            Some(ChoicePoint::new(vec![address], choices))
        });
        if step.is_some() {
            return step;
        }

        // The type has rejected no probe, so it ignores the probed nodes or accepts anything there. One more
        // pass is still needed, to give the type the real content.
        let mut addresses: Vec<_> = probes[first_probe..].iter().map(|(address, _)| *address).collect();
        addresses.dedup();
        if addresses.is_empty() {
            return None;
        }
        Some(ChoicePoint::new(addresses, vec![Choice::Plain, Choice::Typed]))
    }

    /// Returns the choices for the string at the address `at`, which the type has rejected because it
    /// expected `expected`. Returns `None` if no choice can help.
    fn choices_for_text(
        &self,
        at: usize,
        expected: ExpectedKind,
        error: Option<&ReadError>,
    ) -> Option<Vec<Choice>> {
        let node = self.undecided_node(at)?;
        let text = if at == address(content(node)) { content(node) } else { node.name() };

        // Retry text such as `1` or `no` as a bool only if its rejection ended the pass, which shows that the
        // type accepts nothing else here. An untagged enum, in contrast, drops the error and tries its next
        // variant, which must still receive the original text.
        let clue = error.and_then(|error| error.clue.as_ref());
        let has_ended_pass = matches!(clue, Some(ErrorClue::Address(rejected)) if *rejected == at);
        if expected == ExpectedKind::Bool
            && has_ended_pass
            && let Some(boolean) = scalar::parse_bool(text)
        {
            return Some(vec![Choice::Bool(boolean), Choice::Plain]);
        }

        // Text that keeps its type must reach the next variant, too. But a file has no type for durations.
        let is_duration = expected == ExpectedKind::Duration && scalar::float::<f64>(text).is_none();
        if !has_ended_pass && !is_duration && self.kept_texts.borrow().contains(&at) {
            return None;
        }

        if scalar::may_fit(text, expected) { Some(vec![Choice::Typed, Choice::Plain]) } else { None }
    }

    /// The target type did not recognize the field or variant name at memory address `at`. A name from an
    /// environment variable may differ from one of the `known` names only in case and separators. If so,
    /// returns the spellings to retry with. Returns `None` otherwise, or if a spelling was already chosen.
    fn choices_for_name(&self, at: usize, known: &[&'static str]) -> Option<Vec<Choice>> {
        let node = self.undecided_node(at).filter(|node| at == address(node.name()))?;
        let mut variables = self.roots[1..].iter().flatten().flat_map(|root| root.descendants());
        if !variables.any(|variable| variable.is_same(node)) {
            return None;
        }
        let name = known.iter().find(|name| is_variable_for(node.name(), name))?;
        Some(vec![Choice::Named(Cow::Borrowed(name)), Choice::Plain])
    }

    /// Like [`Self::node`], but returns `None` if a choice has already been made for the text at `address`.
    fn undecided_node(&self, address: usize) -> Option<&'de Node> {
        if self.choices.borrow().contains_key(&address) { None } else { self.node(address) }
    }

    /// Returns the node whose value or name is at `address`. Returns `None` for other strings, such as the
    /// items parsed from a JSON list.
    fn node(&self, address: usize) -> Option<&'de Node> {
        let nodes = self.nodes.get_or_init(|| {
            self.all_nodes()
                .flat_map(|(_, node)| {
                    [(self::address(node.name()), node), (self::address(content(node)), node)]
                })
                .collect()
        });
        nodes.get(&address).copied()
    }

    /// Adds the key of the rejected value to the deserialization `error`. In flattened and untagged types,
    /// serde reports only the value, so its node is found by the string's memory address. A rejected number
    /// is searched for in `steps`, which lists the texts that retries have converted from strings to other
    /// types. If no node is found, returns `error` unchanged.
    fn locate(&self, error: ReadError, steps: &[ChoicePoint]) -> ReadError {
        let node = match &error.clue {
            Some(ErrorClue::Address(address)) => self.node(*address),
            Some(ErrorClue::Number(number)) => {
                let addresses = steps.iter().rev().flat_map(|step| &step.addresses);
                let mut nodes = addresses.filter_map(|address| self.node(*address));
                nodes.find(|node| node.text().is_some_and(|text| text.trim() == number))
            }
            _ => None,
        };
        match node {
            Some(node) => ReadError { key: Some(node.key().clone()), clue: None, ..error },
            None => error,
        }
    }
}

fn errors_among(rejections: &[Rejection]) -> Vec<ReadError> {
    let error = |rejection: &Rejection| {
        if let Rejection::Error(error) = rejection { Some(error.clone()) } else { None }
    };
    rejections.iter().filter_map(error).collect()
}

/// Returns the choices for `directory` (list, map or enum), best first. The last pass offered the probe with
/// this `number` instead of the directory, and `rejections` say what the type expected.
///
/// An untagged enum rejects the probe once per variant. The first variant that could read the directory
/// determines the order.
fn choices_for_directory(directory: &Node, number: usize, rejections: &[Rejection]) -> Vec<Choice> {
    let is_empty = directory.children().next().is_none();
    let choices = rejections.iter().find_map(|rejection| match *rejection {
        Rejection::Probe(rejected, expected) if rejected == number => match expected {
            ExpectedKind::List => Some(vec![Choice::Typed, Choice::Plain]),
            // The directory looks like a list or an enum, but the target type asked for a struct. That may be
            // only one variant of an untagged enum, so see what the later variants asked for.
            ExpectedKind::Struct if !is_empty => None,
            ExpectedKind::Map | ExpectedKind::Struct => Some(vec![Choice::Plain, Choice::Typed]),
            ExpectedKind::Variant => Some(vec![Choice::Variant, Choice::Plain, Choice::Typed]),
            _ => None,
        },
        _ => None,
    });
    choices.unwrap_or_else(|| vec![Choice::Plain, Choice::Typed])
}

/// Returns the memory address of `text`, which identifies the node that the string was borrowed from.
pub(crate) fn address(text: &str) -> usize {
    text.as_ptr().addr()
}

/// Returns the value of `node` as borrowed text. If serde rejects the text, its memory address tells us which
/// node it came from.
///
/// Empty values, directories and values that are not UTF-8 offer no text with a unique address. For them,
/// this returns an empty slice of the node's key.
pub(crate) fn content(node: &Node) -> &str {
    node.text().filter(|text| !text.is_empty()).unwrap_or(&node.key()[..0])
}

/// How a pass deviates from the real content. Nodes are given by their [`identity`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Experiment {
    /// A value, and the field of the flattened struct that contains it, are offered twice.
    Duplicate([usize; 2]),
    Poison(usize),
}

pub(crate) fn identity(node: &Node) -> usize {
    address(content(node))
}

/// Finds a bad value whose error serde has swallowed.
///
/// serde reads a flattened `Option` as `None` after any error, so a typo in a port could switch TLS off. We
/// see each error when it is created, but a pass that succeeds can also create harmless errors, as when an
/// untagged enum tries its variants. Two more passes tell whether a value is to blame:
///
/// 1. The value's key is offered twice. A struct that has accepted the value complains about the duplicate.
///    If the errors stay the same, the value was either rejected or never read.
/// 2. The value is *poisoned*: replaced by a value that no type accepts. If the errors change, the value is
///    read. If their number stays the same, everything that reads the value has rejected the real value, too.
///
/// A missing field does not count, because that is how such an `Option` is meant to become `None`.
///
/// Returns the error of a bad value among the `suspects`, which a struct with `flatten` has read despite
/// `errors`. `pass` reads the struct again, and returns the errors that were swallowed, or `None` if it fails.
fn find_bad_value(
    suspects: Vec<(&Node, &Node)>,
    errors: &[ReadError],
    mut pass: impl FnMut(Experiment) -> Option<Vec<ReadError>>,
) -> Option<ReadError> {
    for (field, value) in suspects {
        if pass(Experiment::Duplicate([identity(field), identity(value)])).as_deref() != Some(errors) {
            continue;
        }
        if let Some(poisoned) = pass(Experiment::Poison(identity(value)))
            && poisoned.len() == errors.len()
            && let Some((error, _)) = errors.iter().zip(&poisoned).find(|(real, poisoned)| real != poisoned)
            && may_be_about(error, value)
        {
            // An error without a clue may come from the application's own code, and may quote a secret.
            let reason =
                if error.clue.is_some() { &error.reason } else { "the value does not fit its field" };
            return Some(ReadError {
                reason: reason.to_owned(),
                key: Some(value.key().clone()),
                ..error.clone()
            });
        }
    }
    None
}

/// Lists the values that may have caused one of `errors`, each after the child of `directory` that contains
/// it. They come in reverse order, because the bad item of a list is the last one that is read.
fn suspects<'de>(
    hints: &Hints<'de>,
    directory: Source<'de>,
    errors: &[ReadError],
) -> Vec<(&'de Node, &'de Node)> {
    let mut open: Vec<_> =
        hints.children(directory, &[]).into_iter().map(|(_, child)| (child.node, child)).collect();
    let mut suspects = Vec::new();
    while let Some((field, source)) = open.pop()
        && suspects.len() < SUSPECTS_MAX
    {
        if source.node.is_dir() {
            open.extend(hints.children(source, &[]).into_iter().map(|(_, child)| (field, child)));
        } else if errors.iter().any(|error| may_be_about(error, source.node)) {
            suspects.push((field, source.node));
        }
    }
    suspects
}

fn may_be_about(error: &ReadError, value: &Node) -> bool {
    match error.clue {
        // An item of a list in JSON has an address of its own.
        Some(ErrorClue::Address(at)) => at == identity(value) || content(value).trim_start().starts_with('['),
        _ => true,
    }
}
