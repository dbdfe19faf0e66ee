//! Deserializer for nodes.
//!
//! A directory is a map, a struct, a list, or an enum variant with content. A file is a value: see
//! [`Scalar`].
//!
//! Values are text, but some types do not say what they need: serde buffers the fields of types with `flatten`,
//! `tag` or `untagged`. Guessing would break text such as `"42"`. Instead, the first pass hands out borrowed
//! text. If the type refuses it, serde reports the refused slice, and its address identifies the value. The next
//! pass reads this value as a number, duration or list.
//!
//! ```text
//!   pass 1    rate: "42" ─► the type needs a number ─► refused: address of "42"
//!   pass 2    rate:  42                                code: "42" is still text
//! ```
//! Directories have no such address. If a type refuses a map, directories with names such as `0` and `1` are lists
//! in the next pass. If a type refuses one of these lists, passes follow whose results are not used: they hand out
//! text for such directories, and each refusal tells whether one is a list or a map.

use std::borrow::Cow;
use std::collections::HashSet;

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::forward::{forward_scalars, forward_similar_types};
use super::hints::{Hints, Refused, address, content};
use super::read_error::{MISSING, ReadError};
use super::scalar::Scalar;
use super::{directory, names, secret};
use crate::error::Error;
use crate::key::Key;
use crate::node::Node;

/// Maximum depth of directories, so that no content of the store can overflow the stack.
const DEPTH_MAX: usize = 100;

/// Reads `node` as `T`.
///
/// Each further pass knows at least one more value whose type is not text. Most types need one pass.
///
/// # Errors
///
/// [`Error::Unreadable`] with the key that does not fit.
pub(crate) fn read<'de, T: Deserialize<'de>>(node: &'de Node) -> Result<T, Error> {
    read_layers(node, None).map(|reading| reading.value)
}

/// Value, with the keys that its type does not use.
pub(super) struct Reading<T> {
    pub(super) value: T,
    pub(super) unknown: Vec<Key>,
    /// Keys in the store that the type has read as a single value, except each [`Secret`](super::Secret). Only
    /// their values may be recorded.
    pub(super) plain: HashSet<Key>,
}

/// Reads `node` as `T`, after `variables` have replaced some of its values. Names of variables match without
/// regard to case, and `_` matches `-`.
///
/// # Errors
///
/// [`Error::Unreadable`] with the key that does not fit.
pub(super) fn read_layers<'de, T: Deserialize<'de>>(
    node: &'de Node,
    variables: Option<&'de Node>,
) -> Result<Reading<T>, Error> {
    let source = Source::new(Some(node), variables).expect("the node exists");
    let mut hints = Hints::new(node, variables);
    // An untagged enum can accept text in its second variant, although the first one fits, too.
    let mut accepted = None;
    loop {
        hints.unknown.take();
        hints.plain.take();
        secret::take_unlocated();
        let (result, refused) =
            Refused::during(|| T::deserialize(NodeDeserializer { source, hints: &hints, depth: 0 }));
        let result =
            result.map(|value| Reading { value, unknown: hints.unknown.take(), plain: hints.plain() });
        let was_probing = hints.is_probing;
        let has_new = hints.add(refused);
        match result {
            _ if was_probing => {}
            Ok(value) if has_new => accepted = Some(value),
            Ok(value) => return Ok(value),
            Err(_) if has_new => {}
            Err(error) => {
                let ReadError { reason, key, place } = error.at(node.key());
                let found = place.and_then(|place| hints.locate(&place));
                let key = found.or(key).unwrap_or_else(Key::root);
                return accepted.ok_or(Error::Unreadable { key, reason });
            }
        }
    }
}

/// Node at one key, from the highest layer that has one. Directories of several layers are merged.
#[derive(Clone, Copy)]
struct Source<'de> {
    node: &'de Node,
    /// Whether the node stands for environment variables.
    is_variable: bool,
    /// Variables that replace values in the directory.
    variables: Option<&'de Node>,
}

impl<'de> Source<'de> {
    fn new(node: Option<&'de Node>, variables: Option<&'de Node>) -> Option<Self> {
        match (node, variables) {
            (Some(node), Some(above)) if node.is_dir() && above.is_dir() => {
                Some(Self { node, is_variable: false, variables })
            }
            (_, Some(node)) => Some(Self { node, is_variable: true, variables: None }),
            (Some(node), None) => Some(Self { node, is_variable: false, variables: None }),
            (None, None) => None,
        }
    }

    fn has_variables(self) -> bool {
        self.is_variable || self.variables.is_some()
    }

    /// Returns the visible children with their names. `known` are the names that the type uses.
    fn children(self, known: &[&'static str]) -> Vec<(&'de str, Self)> {
        let name_of = |variable: &'de Node| {
            let known = known.iter().find(|name| is_variable_for(variable.name(), name));
            known.copied().unwrap_or(variable.name())
        };
        if self.is_variable {
            let children = self.node.children();
            return children.filter_map(|node| Some((name_of(node), Self::new(None, Some(node))?))).collect();
        }
        let variables = || self.variables.into_iter().flat_map(Node::children);
        let stored = self.node.children().filter_map(|node| {
            let variable = variables().find(|variable| is_variable_for(variable.name(), node.name()));
            Some((node.name(), Self::new(Some(node), variable)?))
        });
        let is_new = |variable: &&Node| {
            !self.node.children().any(|node| is_variable_for(variable.name(), node.name()))
        };
        let added =
            variables().filter(is_new).filter_map(|node| Some((name_of(node), Self::new(None, Some(node))?)));
        stored.chain(added).collect()
    }
}

/// Whether a part of a variable's name stands for the key `name`.
pub(crate) fn is_variable_for(part: &str, name: &str) -> bool {
    let plain = |byte: u8| if byte == b'-' { b'_' } else { byte.to_ascii_lowercase() };
    part.len() == name.len() && part.bytes().zip(name.bytes()).all(|(a, b)| plain(a) == plain(b))
}

/// Deserializer for one node.
#[derive(Clone, Copy)]
struct NodeDeserializer<'de, 'h> {
    source: Source<'de>,
    hints: &'h Hints<'de>,
    /// Number of directories above, from the node that is read.
    depth: usize,
}

impl<'de, 'h> NodeDeserializer<'de, 'h> {
    fn node(self) -> &'de Node {
        secret::locate();
        self.source.node
    }

    /// Reads the node as `V`. If the type refuses text, reads the node again with this knowledge. So the values of a
    /// map or list do not need a pass over all settings for each refusal.
    fn read<V: Deserialize<'de>>(self) -> Result<V, ReadError> {
        let Hints { unknown, plain, .. } = self.hints;
        let counts = (unknown.borrow().len(), plain.borrow().len());
        loop {
            let (result, refused) = Refused::during(|| V::deserialize(self));
            if result.is_err() && self.hints.add_text(&refused) {
                unknown.borrow_mut().truncate(counts.0);
                plain.borrow_mut().truncate(counts.1);
                continue;
            }
            Refused::with_current(|before| before.merge(refused));
            return result.map_err(|error| error.at(self.node().key()));
        }
    }

    /// Returns the text of a file for a type that reads it as a single value.
    fn scalar(self) -> Result<Scalar<'de>, ReadError> {
        let scalar = self.file()?;
        if !self.source.is_variable && !secret::locate() {
            self.hints.plain.borrow_mut().push(self.node().key().clone());
        }
        Ok(scalar)
    }

    /// Returns the text of a file.
    fn file(self) -> Result<Scalar<'de>, ReadError> {
        if directory::is_missing(self.node()) {
            return Err(ReadError::custom(MISSING));
        }
        if self.node().is_dir() {
            return Err(ReadError::custom("a directory is there, but a value is needed"));
        }
        if self.node().text().is_none() {
            return Err(ReadError::custom("the value is not UTF-8"));
        }
        Ok(self.text(content(self.node())))
    }

    fn text(self, text: &'de str) -> Scalar<'de> {
        let is_typed = self.hints.is_typed(address(text));
        Scalar { text: Cow::Borrowed(text), is_typed }
    }

    /// Returns the children of a directory, for a type that uses the `known` names. Hidden ones are omitted.
    fn entries(self, known: &[&'static str]) -> Result<Children<'de, 'h>, ReadError> {
        if self.depth == DEPTH_MAX {
            return Err(ReadError::custom(format_args!("more than {DEPTH_MAX} directories are nested")));
        }
        let below = |(name, source)| (name, Self { source, depth: self.depth + 1, ..self });
        let children: Vec<_> = self.source.children(known).into_iter().map(below).collect();
        Ok(Children { rest: children.into_iter(), value: None })
    }

    /// Returns the children in the order of a list: by number if all names are numbers. Variables replace the
    /// whole list.
    fn items(mut self) -> Result<Children<'de, 'h>, ReadError> {
        if let Some(node) = self.source.variables {
            self.source = Source { node, is_variable: true, variables: None };
        }
        let mut items = self.entries(&[])?;
        let numbers: Option<Vec<u64>> =
            items.rest.as_slice().iter().map(|(name, _)| name.parse().ok()).collect();
        if let Some(numbers) = numbers {
            let mut numbered: Vec<_> = numbers.into_iter().zip(items.rest).collect();
            numbered.sort_by_key(|(number, _)| *number);
            items.rest = numbered.into_iter().map(|(_, item)| item).collect::<Vec<_>>().into_iter();
        }
        Ok(items)
    }

    /// Whether the names are those of a list: `0`, `1`, `2` and so on, or from 1, or of keys created in order.
    fn has_list_names(self) -> bool {
        let names = || self.node().children().map(Node::name);
        let mut numbers: Vec<_> = names().map(|name| name.parse::<usize>().ok()).collect();
        numbers.sort_unstable();
        let counts_from = |first| numbers.iter().enumerate().all(|(n, number)| *number == Some(n + first));
        let is_in_order = |name: &str| name.len() == 20 && name.bytes().all(|byte| byte.is_ascii_digit());
        counts_from(0) || counts_from(1) || names().all(is_in_order)
    }
}

/// Children of a directory, as a map or list.
struct Children<'de, 'h> {
    rest: std::vec::IntoIter<(&'de str, NodeDeserializer<'de, 'h>)>,
    /// Child whose name was read, but not its value.
    value: Option<NodeDeserializer<'de, 'h>>,
}

impl<'de> MapAccess<'de> for Children<'de, '_> {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ReadError> {
        let Some((name, child)) = self.rest.next() else { return Ok(None) };
        self.value = Some(child);
        let name = match names::decode(name) {
            Cow::Borrowed(name) => child.text(name),
            decoded => Scalar { text: decoded, is_typed: false },
        };
        seed.deserialize(name).map(Some).map_err(|error| error.at(child.node().key()))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, ReadError> {
        let child = self.value.take().expect("serde reads the key before the value");
        seed.deserialize(child).map_err(|error| error.at(child.node().key()))
    }

    fn next_value<V: Deserialize<'de>>(&mut self) -> Result<V, ReadError> {
        self.value.take().expect("serde reads the key before the value").read()
    }

    fn next_entry<K: Deserialize<'de>, V: Deserialize<'de>>(&mut self) -> Result<Option<(K, V)>, ReadError> {
        let Some(key) = self.next_key()? else { return Ok(None) };
        Ok(Some((key, self.next_value()?)))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

impl<'de> SeqAccess<'de> for Children<'de, '_> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, ReadError> {
        let Some((_, child)) = self.rest.next() else { return Ok(None) };
        seed.deserialize(child).map(Some).map_err(|error| error.at(child.node().key()))
    }

    fn next_element<T: Deserialize<'de>>(&mut self) -> Result<Option<T>, ReadError> {
        self.rest.next().map(|(_, child)| child.read()).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

impl<'de> Deserializer<'de> for NodeDeserializer<'de, '_> {
    type Error = ReadError;

    forward_similar_types!();
    forward_scalars!();

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if !self.node().is_dir() {
            return match self.node().text() {
                Some(_) => self.text(content(self.node())).deserialize_any(visitor),
                None => self.deserialize_bytes(visitor),
            };
        }
        let address = address(content(self.node()));
        let is_map = self.hints.maps.contains(&address);
        let is_known = is_map || self.hints.is_typed(address);
        if self.hints.is_probing && !is_known && self.has_list_names() {
            return visitor.visit_borrowed_str(content(self.node()));
        }
        if self.hints.has_lists && !is_map && self.has_list_names() {
            return visitor.visit_seq(self.items()?);
        }
        visitor.visit_map(self.entries(&[])?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if self.node().is_dir() {
            return self.scalar().map(|_| unreachable!("a directory is no value"));
        }
        visitor.visit_borrowed_bytes(self.node().value())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if directory::is_missing(self.node()) && !self.source.has_variables() {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        let is_empty_directory = self.node().is_dir() && self.node().children().next().is_none();
        if is_empty_directory { visitor.visit_unit() } else { self.scalar()?.deserialize_unit(visitor) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if self.node().is_dir() {
            visitor.visit_seq(self.items()?)
        } else {
            // The items can have secrets and names that the type does not use.
            self.file()?.deserialize_seq(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if self.node().is_dir() {
            visitor.visit_map(self.entries(&[])?)
        } else {
            self.scalar()?.deserialize_map(visitor)
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        if self.node().is_dir() {
            visitor.visit_map(self.entries(fields)?)
        } else {
            self.scalar()?.deserialize_struct(name, fields, visitor)
        }
    }

    /// A value is the name of a variant without content. Any other variant is a directory with one child.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        if !self.node().is_dir() {
            return self.scalar()?.deserialize_enum(name, variants, visitor);
        }
        let mut entries = self.entries(variants)?;
        // A variable chooses another variant, or changes the content of the present one.
        if entries.rest.as_slice().iter().any(|(_, child)| child.source.has_variables()) {
            let chosen = entries.rest.filter(|(_, child)| child.source.has_variables());
            entries.rest = chosen.collect::<Vec<_>>().into_iter();
        }
        let error = match entries.rest.as_slice() {
            [_] => return visitor.visit_enum(MapAccessDeserializer::new(entries)),
            [(first, _), (second, _), ..] => {
                format!("only one variant can be there, but `{first}` and `{second}` are")
            }
            [] => "the directory is empty, but must contain a variant".to_owned(),
        };
        Err(ReadError::custom(error))
    }

    /// A type asks for this if it does not know the key.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        if !self.source.is_variable {
            self.hints.unknown.borrow_mut().push(self.node().key().clone());
        }
        visitor.visit_unit()
    }
}
