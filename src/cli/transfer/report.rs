//! The lines that `import` prints about its changes, and about the keys that it does not change.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::current::StoredNode;
use super::plan::ImportPlan;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};

/// Returns the keys that still have to be copied by hand. `omitted` lists the keys that the export left out
/// because they are not UTF-8. If the target store (`current`) contains a key that has the same path and is
/// not UTF-8 either, the key is assumed to have been copied in another way.
pub(crate) fn left_behind(mut omitted: Vec<String>, current: Option<&StoredNode>) -> Vec<String> {
    // Different invalid names can look the same once their bytes are replaced with U+FFFD, so count them.
    let mut copied = BTreeMap::<&str, usize>::new();
    for node in current.into_iter().flat_map(StoredNode::leaves).filter(|node| !node.is_text()) {
        *copied.entry(&node.key).or_default() += 1;
    }

    omitted.retain(|key| match copied.get_mut(key.as_str()) {
        Some(copies) if *copies > 0 => {
            *copies -= 1;
            false
        }
        _ => true,
    });
    omitted
}

pub(crate) fn show_left_behind(out: &mut impl Write, keys: &[String]) -> io::Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let number = count(keys.len(), "key of the source is", "keys of the source are");
    let keys = list(keys);
    writeln!(
        out,
        "{number} left behind ({keys}): the file omits what is not UTF-8; use `spinney set KEY < FILE` for each"
    )
}

/// Prints the keys that the import leaves alone although they differ from the file, and the reasons. Also
/// warns about new keys that will be hidden from listings.
pub(crate) fn show_kept(out: &mut impl Write, plan: &ImportPlan, key: &str, prune: bool) -> io::Result<()> {
    if !plan.kept.is_empty() {
        let why = if prune { "they have a TTL" } else { "use --prune to remove those without a TTL" };
        let number = count(plan.kept.len(), "key that is", "keys that are");
        let keys = list(&plan.kept);
        writeln!(out, "kept {number} not in the file ({keys}): {why}")?;
    }
    if !plan.expiring.is_empty() {
        let number = count(plan.expiring.len(), "key", "keys");
        let keys = list(&plan.expiring);
        writeln!(
            out,
            "kept the TTL of {number} ({keys}): use `spinney set` for a key that should not expire"
        )?;
    }
    if !plan.leased.is_empty() {
        let number = count(plan.leased.len(), "key", "keys");
        let keys = list(&plan.leased);
        writeln!(
            out,
            "skipped {number} of locks and leases ({keys}): only the holder writes or removes such a key"
        )?;
    }
    let hidden = plan.new_hidden_keys(key);
    if !hidden.is_empty() {
        let number = count(hidden.len(), "new key is", "new keys are");
        let keys = list(&hidden);
        writeln!(
            out,
            "{number} hidden ({keys}): `ls` and `tree` omit names that begin with _, and `export` needs --all; \
             settings ignore them, so write %5F for the _ of a setting"
        )?;
    }
    for key in &plan.kept_bytes {
        let key = terminal::name(key);
        writeln!(
            out,
            "kept {key}, which is not in the file, because it is not UTF-8; use `spinney rm` to remove it"
        )?;
    }
    Ok(())
}
