//! The tree of values in a YAML document, and the rules for merging mappings with `<<`.
//!
//! Names are kept exactly as they appear in the file, because a merge compares whole names. A name with
//! slashes is split into a path only after all merges.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::cli::transfer::document::{FormatError, check_level, levels};
use crate::cli::transfer::formats::nested::Parsed;

/// Name and value in a mapping.
pub(super) type Field = (String, YamlNode);

/// A YAML value. Its content is reference-counted, so that an alias (`*name`) need not copy the value it
/// refers to.
#[derive(Clone)]
pub(super) enum YamlNode {
    /// Text or bytes, such as a value in quotes.
    Value(Rc<[u8]>),
    /// A value whose spelling decides whether it is null, a number, a bool or text.
    Unquoted(Rc<str>),
    List(Rc<[YamlNode]>),
    Mapping(Rc<[Field]>),
}

/// Two nodes are equal if importing them gives the same result. So `a` equals `"a"`, but `null` differs from
/// `"null"`.
impl PartialEq for YamlNode {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Value(left), Self::Value(right)) => left == right,
            (Self::Unquoted(left), Self::Unquoted(right)) => {
                left == right || (is_null(left) && is_null(right))
            }
            (Self::Value(bytes), Self::Unquoted(text)) | (Self::Unquoted(text), Self::Value(bytes)) => {
                !is_null(text) && **bytes == *text.as_bytes()
            }
            (Self::List(left), Self::List(right)) => left == right,
            (Self::Mapping(left), Self::Mapping(right)) => left == right,
            _ => false,
        }
    }
}

/// Whether a value without quotes is one of YAML's spellings of null.
fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Size of a node with all nodes below it.
#[derive(Clone, Copy, Default)]
pub(super) struct ExpandedSize {
    pub(super) keys: usize,
    /// Bytes of names and values.
    pub(super) bytes: usize,
    /// The depth of nesting below the node, which is 0 for a scalar.
    pub(super) levels: usize,
}

impl YamlNode {
    /// Builds a mapping from its own `fields` and from `merged`, the values of its `<<` merge keys. Its own
    /// fields take precedence. Fails if two merge keys supply different values for the same field.
    pub(super) fn mapping(mut fields: Vec<Field>, merged: &[Self]) -> Result<Self, FormatError> {
        let own: BTreeSet<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        let mut inherited = Vec::new();
        let mut earlier = BTreeMap::<&str, &Self>::new();
        for defaults in merged {
            let mut new = defaults.merged_fields()?;
            new.retain(|(name, _)| !own.contains(name.as_str()));
            for field @ (name, node) in &new {
                match earlier.get(name.as_str()) {
                    None => inherited.push((*field).clone()),
                    Some(other) if *other == node => {}
                    // Tools disagree about this case, so do not guess: Spring uses the first value, and
                    // Ansible the last.
                    Some(_) => {
                        let reason =
                            "has different values from two <<; write <<: [*a, *b], where a takes precedence";
                        return Err(FormatError::new(reason).below(name));
                    }
                }
            }
            earlier.extend(new.iter().map(|(name, node)| (name.as_str(), node)));
        }
        fields.append(&mut inherited);
        Ok(Self::Mapping(fields.into()))
    }

    /// Returns the fields that this node supplies as the value of a `<<` merge key. It must be a mapping or a
    /// list of mappings. In a list, earlier mappings take precedence.
    fn merged_fields(&self) -> Result<Vec<&Field>, FormatError> {
        let mappings = match self {
            Self::List(elements) => elements,
            _ => std::slice::from_ref(self),
        };
        let mut merged = Vec::new();
        let mut names = BTreeSet::new();
        for mapping in mappings {
            let Self::Mapping(fields) = mapping else {
                return Err(FormatError::new("should be a mapping, or a list of mappings").below("<<"));
            };
            merged.extend(fields.iter().filter(|(name, _)| !names.contains(name)));
            names.extend(fields.iter().map(|(name, _)| name));
        }
        Ok(merged)
    }

    pub(super) fn size(&self) -> ExpandedSize {
        let add = |size: ExpandedSize, name: &str, child: &Self| {
            let child = child.size();
            ExpandedSize {
                keys: size.keys + child.keys,
                bytes: size.bytes + name.len() + child.bytes,
                levels: size.levels.max(child.levels + 1),
            }
        };
        let own = ExpandedSize { keys: 1, ..ExpandedSize::default() };
        match self {
            Self::Value(value) => ExpandedSize { bytes: value.len(), ..own },
            Self::Unquoted(text) => ExpandedSize { bytes: text.len(), ..own },
            Self::List(elements) => elements.iter().fold(own, |size, element| add(size, "", element)),
            Self::Mapping(fields) => fields.iter().fold(own, |size, (name, child)| add(size, name, child)),
        }
    }

    /// Converts the node into the representation that YAML shares with JSON and TOML. `level` is the node's
    /// nesting depth in the file.
    pub(super) fn parsed(&self, level: usize) -> Result<Parsed, FormatError> {
        check_level(level)?;
        let child =
            |name: &str, node: &Self| node.parsed(level + levels(name)).map_err(|error| error.below(name));
        match self {
            Self::Value(value) => Ok(Parsed::Text(value.to_vec())),
            Self::Unquoted(text) if is_null(text) => Ok(Parsed::Null),
            Self::Unquoted(text) => Ok(Parsed::Unquoted(text.to_string())),
            Self::List(elements) => {
                let mut items = Vec::new();
                for (number, element) in elements.iter().enumerate() {
                    items.push(child(&number.to_string(), element)?);
                }
                Ok(Parsed::List(items))
            }
            Self::Mapping(fields) => {
                let mut children = Vec::new();
                for (name, node) in fields.iter() {
                    children.push((name.clone(), child(name, node)?));
                }
                Ok(Parsed::Map(children))
            }
        }
    }
}
