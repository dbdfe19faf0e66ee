//! Validates a v3 transaction before it enters the Raft log. These checks do not depend on the tree's
//! content, and refuse the same requests as etcd.

use std::collections::BTreeSet;

use super::{Error, KeyRange, Op, Txn, mapping};

/// The maximum number of comparisons in a transaction, and of operations in each branch. This is etcd's
/// default.
///
/// The limit for a nested transaction is its parent's limit minus the length of the parent's longest list, so
/// the depth of nesting is limited, too.
pub const OPS_MAX: usize = 128;

/// The maximum number of comparisons and operations in a transaction and all its nested ones together.
/// [`OPS_MAX`] alone would allow millions through nesting, and the search for duplicate keys takes quadratic
/// time.
const TOTAL_MAX: usize = OPS_MAX * OPS_MAX;

impl Txn {
    /// Checks that the transaction is not too large, that its keys are valid, and that it writes no key
    /// twice.
    ///
    /// # Errors
    ///
    /// [`Error::TooManyOps`], [`Error::EmptyKey`], [`Error::TooDeep`] and [`Error::DuplicateKey`].
    pub fn validate(&self) -> Result<(), Error> {
        self.validate_with_limit(OPS_MAX)
    }

    /// Like [`Self::validate`], with `ops_max` in place of [`OPS_MAX`]. No version checks this limit when it
    /// applies a command, so members with different limits still reach the same state.
    pub(crate) fn validate_with_limit(&self, ops_max: usize) -> Result<(), Error> {
        self.check_size_and_keys(ops_max, &mut 0)?;

        // Look for duplicate keys only if there are at least two writes. Most transactions contain just one.
        if self.writes().nth(1).is_some() {
            WrittenKeys::by(&self.success)?;
            WrittenKeys::by(&self.failure)?;
        }
        Ok(())
    }

    fn check_size_and_keys(&self, ops_max: usize, total: &mut usize) -> Result<(), Error> {
        let longest = self.compares.len().max(self.success.len()).max(self.failure.len());
        *total += self.compares.len() + self.success.len() + self.failure.len();
        if longest > ops_max || *total > TOTAL_MAX {
            return Err(Error::TooManyOps);
        }

        if self.compares.iter().any(|compare| compare.range.key.is_empty()) {
            return Err(Error::EmptyKey);
        }
        for op in self.success.iter().chain(&self.failure) {
            match op {
                Op::Put(put) => mapping::check_key(&put.key)?,
                Op::Delete(range) if range.key.is_empty() => return Err(Error::EmptyKey),
                Op::Delete(_) | Op::Read { .. } => {}
                Op::Txn(nested) => nested.check_size_and_keys(ops_max - longest, total)?,
            }
        }
        Ok(())
    }
}

/// The keys that one branch of a transaction can put or delete.
#[derive(Default)]
struct WrittenKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> WrittenKeys<'a> {
    /// Collects the writes of `ops`. Fails if a key is put twice, or is both put and deleted.
    ///
    /// Like etcd, this misses two conflicts: a put within a deleted range that is unbounded, and a nested put
    /// whose key a later nested transaction deletes.
    fn by(ops: &'a [Op]) -> Result<Self, Error> {
        let mut written = Self::default();
        for op in ops {
            if let Op::Delete(range) = op
                && !range.is_open()
            {
                written.deletes.push(range);
            }
        }

        for op in ops {
            if let Op::Txn(nested) = op {
                // Only one of the branches runs, so both may write the same key.
                let success = Self::by(&nested.success)?;
                let failure = Self::by(&nested.failure)?;
                for key in success.puts.union(&failure.puts) {
                    written.put(key)?;
                }
                written.deletes.extend(success.deletes.into_iter().chain(failure.deletes));
            }
        }

        for op in ops {
            if let Op::Put(put) = op {
                written.put(&put.key)?;
            }
        }
        Ok(written)
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Error> {
        let is_first = self.puts.insert(key) && !self.deletes.iter().any(|range| range.contains(key));
        if is_first { Ok(()) } else { Err(Error::DuplicateKey) }
    }
}
