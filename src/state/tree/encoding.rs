//! The stored form of the commands that state facts or a purpose.
//!
//! ```text
//!   put              │ key │ mode │ value │ TTL │ flags │ refresh │
//!   create in order  │ directory │ value │ TTL │ flags │
//!   transaction      │ checks │ number of steps │ purpose, if it is stated │ operation │ operation │ …
//! ```
//! The lowest bit of the flags says whether the node is a directory, and the next bits are its [`Facts`]. The highest bit
//! of a put says that it omits its value. So a command that states nothing has the bytes that 0.11 reads and writes.

use std::fmt;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Check, CreateInOrder, Delete, Facts, Operation, Purpose, PutCommand, Transaction};

/// Memory for at most this many operations is allocated before they have been read, because their number may be corrupt.
const PREALLOCATED_OPERATIONS_MAX: usize = 1_024;

const OMITS_VALUE: u8 = 1 << 7;

fn flags(dir: bool, facts: Facts) -> u8 {
    u8::from(facts) << 1 | u8::from(dir)
}

fn split_flags<'de, D: Deserializer<'de>>(flags: u8) -> Result<(bool, Facts), D::Error> {
    Ok((flags & 1 == 1, Facts::try_from(flags >> 1).map_err(D::Error::custom)?))
}

impl Serialize for PutCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { key, mode, value, ttl_ms, dir, refresh, omits_value, facts } = self;
        let flags = flags(*dir, *facts) | if *omits_value { OMITS_VALUE } else { 0 };
        (key, mode, value, ttl_ms, flags, refresh).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PutCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (key, mode, value, ttl_ms, flags, refresh): (_, _, _, _, u8, _) =
            Deserialize::deserialize(deserializer)?;
        let (dir, facts) = split_flags::<D>(flags & !OMITS_VALUE)?;
        Ok(Self { key, mode, value, ttl_ms, dir, refresh, omits_value: flags & OMITS_VALUE != 0, facts })
    }
}

impl Serialize for CreateInOrder {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { directory, value, ttl_ms, dir, facts } = self;
        (directory, value, ttl_ms, flags(*dir, *facts)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CreateInOrder {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (directory, value, ttl_ms, flags) = Deserialize::deserialize(deserializer)?;
        let (dir, facts) = split_flags::<D>(flags)?;
        Ok(Self { directory, value, ttl_ms, dir, facts })
    }
}

/// An item of a stored transaction. The first three variants are those of [`Operation`].
#[derive(Serialize, Deserialize)]
enum Step {
    Put(PutCommand),
    Delete(Delete),
    CreateInOrder(CreateInOrder),
    Purpose(Purpose),
}

impl Serialize for Transaction {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.checks, StepsOf(self)).serialize(serializer)
    }
}

struct StepsOf<'a>(&'a Transaction);

impl Serialize for StepsOf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Transaction { purpose, operations, .. } = self.0;
        let is_stated = *purpose != Purpose::Unstated;
        let mut steps = serializer.serialize_seq(Some(usize::from(is_stated) + operations.len()))?;
        if is_stated {
            steps.serialize_element(&Step::Purpose(*purpose))?;
        }
        operations.iter().try_for_each(|operation| steps.serialize_element(operation))?;
        steps.end()
    }
}

impl<'de> Deserialize<'de> for Transaction {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (checks, Steps { purpose, operations }): (Vec<Check>, _) =
            Deserialize::deserialize(deserializer)?;
        Ok(Self { checks, operations, purpose })
    }
}

struct Steps {
    purpose: Purpose,
    operations: Vec<Operation>,
}

impl<'de> Deserialize<'de> for Steps {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self { purpose: Purpose::Unstated, operations: Vec::new() })
    }
}

impl<'de> Visitor<'de> for Steps {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the steps of a transaction")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut steps: A) -> Result<Self, A::Error> {
        self.operations.reserve_exact(steps.size_hint().unwrap_or(0).min(PREALLOCATED_OPERATIONS_MAX));
        while let Some(step) = steps.next_element()? {
            match step {
                Step::Put(put) => self.operations.push(Operation::Put(put)),
                Step::Delete(delete) => self.operations.push(Operation::Delete(delete)),
                Step::CreateInOrder(create) => self.operations.push(Operation::CreateInOrder(create)),
                Step::Purpose(purpose) => self.purpose = purpose,
            }
        }
        Ok(self)
    }
}
