//! Checks of a transaction by itself, before it enters the log. They refuse what etcd refuses.

use std::collections::BTreeSet;

use super::{Error, KeyRange, Op, Txn, mapping};

/// Maximum number of comparisons, and of operations in a branch: etcd's default. A nested transaction has what the
/// longest list of its parent leaves, so this limits the depth, too.
pub const OPS_MAX: usize = 128;

/// Maximum number of comparisons and operations at all levels together. Nesting alone would allow millions, and the search
/// for duplicates takes the square of their number.
const TOTAL_MAX: usize = OPS_MAX * OPS_MAX;

impl Txn {
    /// Checks the keys and the size.
    ///
    /// # Errors
    ///
    /// [`Error::TooManyOps`], [`Error::EmptyKey`], [`Error::TooDeep`] and [`Error::DuplicateKey`].
    pub fn validate(&self) -> Result<(), Error> {
        self.check_size_and_keys(OPS_MAX, &mut 0)?;
        // A single write, which most transactions are, needs no sets.
        if self.writes().nth(1).is_some() {
            Written::by(&self.success)?;
            Written::by(&self.failure)?;
        }
        Ok(())
    }

    fn check_size_and_keys(&self, ops_max: usize, total: &mut usize) -> Result<(), Error> {
        let longest = self.compares.len().max(self.success.len()).max(self.failure.len());
        *total += self.compares.len() + self.success.len() + self.failure.len();
        let left = ops_max.checked_sub(longest).filter(|_| *total <= TOTAL_MAX).ok_or(Error::TooManyOps)?;
        let has_key = |range: &KeyRange| if range.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) };
        self.compares.iter().try_for_each(|compare| has_key(&compare.range))?;
        self.success.iter().chain(&self.failure).try_for_each(|op| match op {
            Op::Read { .. } => Ok(()),
            Op::Put(put) => mapping::check_key(&put.key),
            Op::Delete(range) => has_key(range),
            Op::Txn(nested) => nested.check_size_and_keys(left, total),
        })
    }
}

/// Keys that a branch can write.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a KeyRange>,
}

impl<'a> Written<'a> {
    /// Collects the writes of `ops`. Fails if a put meets another write.
    ///
    /// Like etcd, this overlooks a range without an end, and the deletion in a later nested transaction.
    fn by(ops: &'a [Op]) -> Result<Self, Error> {
        let mut written = Self::default();
        for op in ops {
            if let Op::Delete(range) = op {
                written.deletes.extend((!range.is_open()).then_some(range));
            }
        }
        for op in ops {
            if let Op::Txn(nested) = op {
                // Only one of the branches runs, so both may write the same key.
                let (success, failure) = (Self::by(&nested.success)?, Self::by(&nested.failure)?);
                success.puts.union(&failure.puts).try_for_each(|key| written.put(key))?;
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
