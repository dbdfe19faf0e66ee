//! [`Hints`]: the search for the reading of values whose type does not say what it needs.
//!
//! serde buffers the fields of types with `flatten`, `tag` or `untagged` before it knows their types. Guessing would
//! break text such as `"42"`. Instead, the first pass hands out borrowed text. If the type refuses it, serde reports
//! the refused slice, and its address identifies the value. The next pass reads this value as a number, duration or
//! list.
//!
//! ```text
//!   pass 1    rate: "42" ─► the type needs a number ─► refused: address of "42"
//!   pass 2    rate:  42                                code: "42" is still text
//! ```
//! A directory that can be read in several ways, and a variable whose field can have several names, are a
//! [`Probe`] until a refusal tells more.
//!
//! Each pass makes one choice, for the first refusal. If a pass fails and leaves nothing to choose, the newest choice
//! is revised. So each value gets the first reading that fits, whatever its siblings contain.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};

use foldhash::HashMap;

use super::probe::Probe;
use super::read_error::{Place, ReadError};
use super::refusal::{Needed, Refusal};
use super::scalar;
use super::source::{Layers, is_variable_for};
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Maximum number of failed passes in a row that get no further than an earlier one. A choice that can be revised
/// with success is among the newest, so more passes would only delay the error for a bad value.
const DEAD_ENDS_MAX: usize = 200;

/// Way to read a value, directory or name.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Choice {
    /// Text, or a map.
    Plain,
    /// Number, duration and so on, or a list.
    Typed,
    /// The bool that a spelling such as `yes` or `0` stands for.
    Bool(bool),
    /// Directory whose variant is that of the highest layer.
    Variant,
    /// Name of a variable, as the type spells it.
    Named(Cow<'static, str>),
}

/// Choices that the passes over one directory have made.
pub(crate) struct Hints<'de> {
    /// Directories that are read: the settings, followed by the two layers of variables.
    roots: [Option<&'de Node>; 3],
    /// Nodes by the address of their content and of their name. Not set until a type refuses something.
    nodes: OnceCell<HashMap<usize, &'de Node>>,
    /// Choices by the address of the content or name.
    choices: RefCell<HashMap<usize, Choice>>,
    /// Probes of the current pass by number: the address that each stands for, and the choice if it is refused.
    /// Directories have none, because it depends on the refusal.
    probes: RefCell<Vec<(usize, Option<Choice>)>>,
    /// Keys that the type has ignored in the current pass.
    pub(crate) unknown: RefCell<Vec<Key>>,
    /// Keys that the type has read as a single value in the current pass, without secrets.
    pub(crate) plain: RefCell<Vec<Key>>,
    /// Keys with a secret, and whether that is in a buffer or a text there, so that its own node is not known.
    pub(crate) secrets: RefCell<HashMap<Key, bool>>,
}

/// Choice for some addresses that can be revised.
struct Step {
    addresses: Vec<usize>,
    /// Choices that were not tried yet.
    untried: std::vec::IntoIter<Choice>,
}

impl Step {
    fn new(addresses: Vec<usize>, choices: Vec<Choice>) -> Self {
        Self { addresses, untried: choices.into_iter() }
    }
}

/// State of the search for one value.
#[derive(Default)]
struct Search {
    steps: Vec<Step>,
    /// Error of the pass that got furthest, with its number of steps.
    furthest: Option<(usize, ReadError)>,
    /// Number of failed passes since that one.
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

    /// Returns the choice for the content or name `text`, if one was made.
    pub(crate) fn choice(&self, text: &str) -> Option<Choice> {
        let choices = self.choices.borrow();
        if choices.is_empty() { None } else { choices.get(&address(text)).cloned() }
    }

    /// Returns a probe for the content or name `text`. If the type refuses it, `choice` is made.
    pub(crate) fn probe(&self, text: &str, choice: Option<Choice>) -> Option<Probe> {
        let mut probes = self.probes.borrow_mut();
        let probe = Probe::new(probes.len())?;
        probes.push((address(text), choice));
        Some(probe)
    }

    /// Repeats `pass` until the type accepts one value, or no reading is left. The values of a map or list have
    /// searches of their own, so that a refusal needs no pass over all settings.
    ///
    /// If the value `is_part` of another one, it may be a buffer. Then the search for that one decides about its probes.
    pub(crate) fn search<V>(
        &self,
        is_part: bool,
        mut pass: impl FnMut() -> Result<V, ReadError>,
    ) -> Result<V, ReadError> {
        let (probes, unknown, plain) =
            (self.probes.borrow().len(), self.unknown.borrow().len(), self.plain.borrow().len());
        let mut search = Search::default();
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
            self.unknown.borrow_mut().truncate(unknown);
            self.plain.borrow_mut().truncate(plain);
            self.choose(&mut search)?;
        }
    }

    fn note_dead_end(&self, search: &mut Search, error: ReadError) {
        search.dead_ends += 1;
        if search.furthest.as_ref().is_none_or(|(steps, _)| search.steps.len() > *steps) {
            search.furthest = Some((search.steps.len(), self.locate(error, &search.steps)));
            search.dead_ends = 0;
        }
    }

    /// Makes the next choice of the newest step that has one, and undoes the steps after it.
    /// If no choice is left, it fails with the error of the pass that got furthest.
    fn choose(&self, search: &mut Search) -> Result<(), ReadError> {
        let mut choices = self.choices.borrow_mut();
        while let Some(step) = search.steps.last_mut() {
            if let Some(choice) = step.untried.next().filter(|_| search.dead_ends < DEAD_ENDS_MAX) {
                choices.extend(step.addresses.iter().map(|address| (*address, choice.clone())));
                return Ok(());
            }
            step.addresses.iter().for_each(|address| drop(choices.remove(address)));
            search.steps.pop();
        }
        Err(search.furthest.take().expect("a new step has a choice, so a pass has failed").1)
    }

    /// Returns the step for the first refusal that allows one, or else for the probes from the number `first` on.
    /// `error` is the error that ended the pass, if it failed.
    fn next_step(&self, refusals: &[Refusal], first: usize, error: Option<&ReadError>) -> Option<Step> {
        let probes = self.probes.borrow();
        let step = refusals.iter().find_map(|refusal| {
            let (address, choices) = match *refusal {
                Refusal::Text(address, needed) => (address, self.choices_for_text(address, needed, error)?),
                Refusal::Name(address, known) => (address, self.choices_for_name(address, known)?),
                Refusal::Probe(number, _) => match probes.get(number).filter(|_| number >= first)? {
                    (address, Some(choice)) => (*address, vec![choice.clone()]),
                    (address, None) => {
                        (*address, choices_for_directory(self.node(*address)?, number, refusals))
                    }
                },
            };
            Some(Step::new(vec![address], choices))
        });
        step.or_else(|| {
            // The type ignores these places, or accepts anything there.
            let mut addresses: Vec<_> = probes[first..].iter().map(|(address, _)| *address).collect();
            addresses.dedup();
            (!addresses.is_empty()).then(|| Step::new(addresses, vec![Choice::Plain, Choice::Typed]))
        })
    }

    fn choices_for_text(&self, at: usize, needed: Needed, error: Option<&ReadError>) -> Option<Vec<Choice>> {
        let node = self.open_node(at)?;
        let text = if at == address(content(node)) { content(node) } else { node.name() };

        // If the refusal has ended the pass, the type accepts nothing but a bool here. An untagged enum, in
        // contrast, drops the error and tries its next variant, which must still get `1` or `no` as it is.
        let place = error.and_then(|error| error.place.as_ref());
        let has_ended_pass = matches!(place, Some(Place::Address(refused)) if *refused == at);
        if needed == Needed::Bool
            && has_ended_pass
            && let Some(truth) = scalar::parse_bool(text)
        {
            return Some(vec![Choice::Bool(truth), Choice::Plain]);
        }

        scalar::may_fit(text, needed).then(|| vec![Choice::Typed, Choice::Plain])
    }

    fn choices_for_name(&self, at: usize, known: &[&'static str]) -> Option<Vec<Choice>> {
        let node = self.open_node(at).filter(|node| at == address(node.name()))?;
        let mut variables = self.roots[1..].iter().flatten().flat_map(|root| root.descendants());
        let is_variable = variables.any(|variable| variable.is_same(node));
        let name = known.iter().find(|name| is_variable && is_variable_for(node.name(), name))?;
        Some(vec![Choice::Named(Cow::Borrowed(name)), Choice::Plain])
    }

    /// Returns the node whose content or name has this address, unless a choice was made for it.
    fn open_node(&self, address: usize) -> Option<&'de Node> {
        if self.choices.borrow().contains_key(&address) { None } else { self.node(address) }
    }

    /// Returns the node whose content or name has this address. Text from a JSON list has none.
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

    /// Adds the key to the error about a value in a buffer.
    fn locate(&self, error: ReadError, steps: &[Step]) -> ReadError {
        let node = match &error.place {
            Some(Place::Address(address)) => self.node(*address),
            Some(Place::Number(number)) => {
                let addresses = steps.iter().rev().flat_map(|step| &step.addresses);
                let mut nodes = addresses.filter_map(|address| self.node(*address));
                nodes.find(|node| node.text().is_some_and(|text| text.trim() == number))
            }
            Some(Place::Field(_)) | None => None,
        };
        match node {
            Some(node) => ReadError { key: Some(node.key().clone()), place: None, ..error },
            None => error,
        }
    }
}

/// Returns the choices for the `directory` that the probe `number` stands for. The first variant of an untagged enum
/// that may read it decides about their order.
fn choices_for_directory(directory: &Node, number: usize, refusals: &[Refusal]) -> Vec<Choice> {
    let is_empty = directory.children().next().is_none();
    let choices = refusals.iter().find_map(|refusal| match *refusal {
        Refusal::Probe(refused, needed) if refused == number => match needed {
            Needed::List => Some(vec![Choice::Typed, Choice::Plain]),
            // The names of a list are not those of fields.
            Needed::Struct if !is_empty => None,
            Needed::Map | Needed::Struct => Some(vec![Choice::Plain, Choice::Typed]),
            Needed::Variant => Some(vec![Choice::Variant, Choice::Plain, Choice::Typed]),
            Needed::Unit | Needed::Bool | Needed::SmallFloat | Needed::Other => None,
        },
        _ => None,
    });
    choices.unwrap_or_else(|| vec![Choice::Plain, Choice::Typed])
}

/// Address that identifies a value or name.
pub(crate) fn address(text: &str) -> usize {
    text.as_ptr().addr()
}

/// Returns the text of a file. For an empty value, a directory, and a value that is not UTF-8, this is an empty part
/// of the key, because an empty value has no address of its own.
pub(crate) fn content(node: &Node) -> &str {
    node.text().filter(|text| !text.is_empty()).unwrap_or(&node.key()[..0])
}
