//! Compares the current keys with those in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use anstyle::{AnsiColor, Style};

use super::current::{Content, Current};
use super::document::{self, Document};
use crate::base::node::leased::is_contender;
use crate::cli::secrets::Mask;
use crate::cli::terminal;
use crate::state::tree::v3::ESCAPE;

/// Remaining TTLs in seconds, by key. Other keys have no TTL.
pub(crate) type Lifetimes = BTreeMap<String, u64>;

/// Seconds by which a current TTL may be longer than that in a file of `export --all`: a copied key expires
/// later than the original, by the time that the copy took.
const TTL_EXCESS_MAX: u64 = 5;
/// Seconds by which it may be shorter: time passes between the export and the import. Small, since the
/// difference may also come from a client that has refreshed the original since it was copied.
const TTL_DEFICIT_MAX: u64 = 1;

/// Rules of an import.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportRules {
    /// Whether keys that are not in the file are removed.
    pub(crate) prune: bool,
    /// Remaining TTLs in a snapshot or in a file of `export --all`. `None` for other files, which have no
    /// TTLs, and may have U+FFFD for invalid bytes.
    pub(crate) lifetimes: Option<Lifetimes>,
    /// Whether the target becomes a copy of a running store, from a file of `export --all`. The current TTLs
    /// then change to those in the file, and `prune` also removes keys with a TTL.
    pub(crate) copies_store: bool,
    /// Whether renewed keys of the target change as other keys do. In Spinney they belong to leases, and stay.
    pub(crate) changes_renewed: bool,
    /// Keys of the file that are not written, since their leases may have ended after the export.
    pub(crate) stale: BTreeSet<String>,
}

/// Changes of an import, in an order in which they can be applied.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportPlan {
    pub(crate) steps: Vec<Step>,
    /// Keys that are not in the file and are not removed, without the keys below them.
    pub(crate) kept: Vec<String>,
    /// Keys with the value in the file that expire, since they have a TTL, though the file has none.
    pub(crate) expiring: Vec<String>,
    /// Keys that `--prune` does not remove because they are not UTF-8: most formats cannot represent them.
    pub(crate) kept_bytes: Vec<String>,
    /// Keys of locks and leases that differ from the file, and are not changed.
    pub(crate) leased: Vec<String>,
    rules: ImportRules,
}

/// Change of a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) key: String,
    pub(crate) is_dir: bool,
    /// Current value. `None` for a directory or a missing key.
    before: Option<Vec<u8>>,
    /// New value, empty for a directory. `None` for a removal.
    pub(crate) after: Option<Vec<u8>>,
    /// Current TTL in seconds.
    ttl_before: Option<u64>,
    /// New TTL in seconds.
    pub(crate) ttl: Option<u64>,
    pub(crate) guard: Guard,
}

/// Condition of a change. It fails if another client has changed the key since it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    /// The key is missing.
    Absent,
    /// The last change of the key has this index.
    Index(u64),
    /// The key is an empty directory.
    Empty,
    /// The key is a directory.
    Directory,
}

impl Step {
    pub(crate) fn is_removal(&self) -> bool {
        self.after.is_none()
    }

    /// Whether the change can be in the transaction of a server, which is JSON. A value that is not UTF-8 needs a
    /// request of its own, and so does a new TTL of a directory.
    pub(crate) fn fits_json(&self) -> bool {
        let is_text = self.after.as_ref().is_none_or(|value| str::from_utf8(value).is_ok());
        is_text && self.guard != Guard::Directory
    }

    /// Returns the size of the change and its condition in a transaction, in bytes, rounded up.
    pub(crate) fn size(&self) -> usize {
        2 * self.key.len() + self.after.as_ref().map_or(0, Vec::len) + 24
    }
}

impl ImportPlan {
    /// Compares `now`, the current content of `key`, with `wanted`. Fails if a value has to replace a directory, or
    /// the other way round, and the old node may not be removed.
    pub(crate) fn new(
        key: &str,
        now: Option<&Current>,
        wanted: &Document,
        rules: ImportRules,
    ) -> Result<Self, String> {
        let mut plan = Self { rules, ..Self::default() };
        plan.compare(key, now, wanted)?;
        Ok(plan)
    }

    /// Returns the number of changes that remove a key.
    pub(crate) fn removals(&self) -> usize {
        self.steps.iter().filter(|step| step.is_removal()).count()
    }

    /// Returns the number of changes that replace a value.
    pub(crate) fn replacements(&self) -> usize {
        self.steps.iter().filter(|step| step.before.is_some() && step.after.is_some()).count()
    }

    /// Returns the new keys below `key` that are hidden, because a name on their path begins with `_`. There are none in
    /// a copy, where they are hidden in the source, too. The names of v3 keys do not count.
    pub(crate) fn new_hidden_keys(&self, key: &str) -> Vec<String> {
        let above = key.trim_end_matches('/').len();
        let is_new = |step: &&Step| self.rules.lifetimes.is_none() && step.guard == Guard::Absent;
        let new = self.steps.iter().filter(is_new).map(|step| &step.key);
        let is_hidden = |name: &str| name.starts_with('_') && !name.starts_with(ESCAPE);
        new.filter(|key| key[above..].split('/').any(is_hidden)).cloned().collect()
    }

    fn compare(&mut self, key: &str, now: Option<&Current>, wanted: &Document) -> Result<(), String> {
        if now.is_some_and(|node| self.is_leased(node)) || self.is_leased_in_file(key, wanted) {
            let is_same = |node: &Current| matches!(wanted, Document::Value(value) if value == node.value());
            self.leased.extend((!now.is_some_and(is_same)).then(|| key.to_owned()));
            return Ok(());
        }
        let now = match now {
            Some(node) if node.is_dir() != matches!(wanted, Document::Directory(_)) => {
                self.remove_replaced(key, node)?;
                None
            }
            now => now,
        };
        let children = match wanted {
            Document::Value(value) => {
                self.value(key, now, value);
                return Ok(());
            }
            Document::Directory(children) => children,
        };
        let (mut existing, mut damaged) = (BTreeMap::<&str, &Current>::new(), BTreeSet::new());
        match now.map(|now| &now.content) {
            Some(Content::Directory(nodes)) => {
                for node in nodes {
                    let name = document::name(&node.key);
                    if node.is_key_damaged {
                        damaged.insert(name);
                        self.remove_or_keep(node);
                    } else if !children.contains_key(name) {
                        self.remove_or_keep(node);
                    } else {
                        existing.insert(name, node);
                    }
                }
            }
            _ if children.is_empty() || self.ttl(key).is_some() => {
                self.step(key, true, None, None, Some(Vec::new()), Guard::Absent)
            }
            _ => {}
        }
        if let Some(now) = now.filter(|now| self.rules.copies_store && self.ttl_differs(key, now)) {
            self.step(key, true, None, now.ttl, Some(Vec::new()), Guard::Directory);
        }
        // In an exported file, U+FFFD in a name stands for invalid bytes of an existing key. It is no new
        // key.
        for (name, child) in children.iter().filter(|(name, _)| !damaged.contains(name.as_str())) {
            self.compare(&document::below(key, name), existing.get(name.as_str()).copied(), child)?;
        }
        Ok(())
    }

    fn value(&mut self, key: &str, now: Option<&Current>, value: &[u8]) {
        let Some(node) = now else {
            return self.step(key, false, None, None, Some(value.to_vec()), Guard::Absent);
        };
        // In an exported file, U+FFFD in a value stands for invalid bytes of the current value. It is no new
        // value.
        let is_same_text = || {
            self.rules.lifetimes.is_none()
                && !node.is_text()
                && String::from_utf8_lossy(value).contains('\u{fffd}')
        };
        if node.value() != value && !is_same_text() || self.ttl_differs(key, node) {
            let before = Some(node.value().to_vec());
            self.step(key, false, before, node.ttl, Some(value.to_vec()), Guard::Index(node.modified));
        } else if self.rules.lifetimes.is_none() && node.ttl.is_some() {
            self.expiring.push(key.to_owned());
        }
    }

    /// Removes a node that a node of the other kind replaces.
    fn remove_replaced(&mut self, key: &str, node: &Current) -> Result<(), String> {
        let (now, wanted) = if node.is_dir() { ("directory", "value") } else { ("value", "directory") };
        let key = terminal::name(key);
        if !self.rules.prune {
            return Err(format!("{key} is a {now}, but a {wanted} in the file; use --prune to replace it"));
        }
        if !self.remove_or_keep(node) {
            return Err(format!(
                "{key} is a {now}, but a {wanted} in the file; --prune keeps its keys that have a TTL or are not UTF-8; use \
                 `spinney rm --recursive {key}` to remove it"
            ));
        }
        Ok(())
    }

    /// Removes a node that is not in the file, with all keys below it. Returns whether the whole node is
    /// removed: keys that are kept also keep the directories above them.
    fn remove_or_keep(&mut self, node: &Current) -> bool {
        if !self.rules.prune || node.ttl.is_some() && !self.rules.copies_store {
            self.kept.push(node.key.clone());
            return false;
        }
        if self.is_leased(node) {
            self.leased.push(node.key.clone());
            return false;
        }
        if !node.is_text() {
            self.kept_bytes.push(node.key.clone());
            return false;
        }
        let Content::Directory(nodes) = &node.content else {
            let before = Some(node.value().to_vec());
            self.step(&node.key, false, before, node.ttl, None, Guard::Index(node.modified));
            return true;
        };
        // `count` visits all children, where `all` would stop at the first one that is kept.
        let kept = nodes.iter().filter(|child| !self.remove_or_keep(child)).count();
        if kept == 0 {
            self.step(&node.key, true, None, node.ttl, None, Guard::Empty);
        }
        kept == 0
    }

    /// Returns whether a key of the target belongs to a lock or a lease. A change would end that.
    fn is_leased(&self, node: &Current) -> bool {
        node.has_lease || node.is_contender() || node.is_renewed() && !self.rules.changes_renewed
    }

    /// Returns whether a key of the file belongs to a lock or a lease. A copy would stand for a holder that may be gone.
    fn is_leased_in_file(&self, key: &str, wanted: &Document) -> bool {
        let Document::Value(value) = wanted else { return false };
        is_contender(document::name(key), value) || self.rules.stale.contains(key)
    }

    /// Returns the TTL of a key in the file, in seconds.
    fn ttl(&self, key: &str) -> Option<u64> {
        self.rules.lifetimes.as_ref()?.get(key).copied()
    }

    /// Returns whether the current TTL of `node` has to change.
    fn ttl_differs(&self, key: &str, node: &Current) -> bool {
        match (self.ttl(key), node.ttl) {
            _ if self.rules.lifetimes.is_none() => false,
            (Some(wanted), Some(ttl)) if self.rules.copies_store => {
                ttl > wanted.saturating_add(TTL_EXCESS_MAX) || wanted > ttl.saturating_add(TTL_DEFICIT_MAX)
            }
            (wanted, ttl) => wanted.is_some() != ttl.is_some(),
        }
    }

    fn step(
        &mut self,
        key: &str,
        is_dir: bool,
        before: Option<Vec<u8>>,
        ttl_before: Option<u64>,
        after: Option<Vec<u8>>,
        guard: Guard,
    ) {
        let ttl = after.as_ref().and_then(|_| self.ttl(key));
        self.steps.push(Step { key: key.to_owned(), is_dir, before, after, ttl_before, ttl, guard });
    }

    /// Prints the changes as a diff.
    pub(crate) fn show(&self, out: &mut impl Write, mask: &Mask) -> io::Result<()> {
        let (red, green) =
            (Style::new().fg_color(Some(AnsiColor::Red.into())), AnsiColor::Green.on_default());
        let seconds = |ttl: &Option<u64>| ttl.map_or_else(String::new, |ttl| format!(" ({ttl} s left)"));
        for Step { key, is_dir, before, after, ttl_before, ttl, guard } in &self.steps {
            let (excerpt, key) = (|value| mask.excerpt(key, value), terminal::name(key));
            let (left_before, left) = (seconds(ttl_before), seconds(ttl));
            if *is_dir {
                if matches!(guard, Guard::Empty | Guard::Directory) {
                    writeln!(out, "{red}- {key}/{left_before}{red:#}")?;
                }
                if after.is_some() {
                    writeln!(out, "{green}+ {key}/{left}{green:#}")?;
                }
                continue;
            }
            if let Some(before) = before {
                writeln!(out, "{red}- {key} = {}{left_before}{red:#}", excerpt(before))?;
            }
            if let Some(after) = after {
                writeln!(out, "{green}+ {key} = {}{left}{green:#}", excerpt(after))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::TextFormat;
    use crate::cli::transfer::formats;

    fn file(key: &str, value: &[u8], modified: u64) -> Current {
        let content = Content::Value(value.to_vec());
        Current {
            key: key.to_owned(),
            is_key_damaged: false,
            content,
            created: modified,
            modified,
            ttl: None,
            has_lease: false,
        }
    }

    fn directory(key: &str, nodes: Vec<Current>) -> Current {
        Current { content: Content::Directory(nodes), ..file(key, b"", 1) }
    }

    fn plan(now: Option<&Current>, wanted: &str, prune: bool) -> Result<Vec<String>, String> {
        let wanted = formats::read(wanted, TextFormat::Json, "/d").unwrap().document.unwrap();
        let plan = ImportPlan::new("/d", now, &wanted, ImportRules { prune, ..ImportRules::default() })?;
        let mut shown = Vec::new();
        plan.show(&mut anstream::StripStream::new(&mut shown), &Mask::default()).unwrap();
        Ok(String::from_utf8(shown).unwrap().lines().map(str::to_owned).collect())
    }

    #[test]
    fn equal_content_needs_no_change() {
        let now = directory("/d", vec![file("/d/a", b"1", 5), directory("/d/e", vec![])]);
        assert!(plan(Some(&now), r#"{"a": 1, "e": {}}"#, true).unwrap().is_empty());
        assert!(plan(Some(&now), "{}", false).unwrap().is_empty());
    }

    #[test]
    fn keys_are_added_changed_and_removed() {
        let now = directory(
            "/d",
            vec![
                file("/d/a", b"1", 5),
                file("/d/b", b"2", 6),
                directory("/d/e", vec![file("/d/e/f", b"3", 7)]),
            ],
        );
        let wanted = r#"{"a": "x", "c": {"d": {}, "e": "4"}}"#;
        let added = ["+ /d/c/d/", "+ /d/c/e = \"4\""];
        assert_eq!(
            plan(Some(&now), wanted, false).unwrap(),
            [&["- /d/a = \"1\"", "+ /d/a = \"x\""][..], &added].concat()
        );
        let pruned = ["- /d/b = \"2\"", "- /d/e/f = \"3\"", "- /d/e/", "- /d/a = \"1\"", "+ /d/a = \"x\""];
        assert_eq!(plan(Some(&now), wanted, true).unwrap(), [&pruned[..], &added].concat());
        assert_eq!(plan(None, "{}", false).unwrap(), ["+ /d/"]);
    }

    #[test]
    fn keys_with_a_ttl_stay_with_their_directories() {
        let lease = Current { ttl: Some(9), ..file("/d/e/lease", b"me", 7) };
        let now = directory("/d", vec![directory("/d/e", vec![lease, file("/d/e/f", b"1", 8)])]);
        assert_eq!(plan(Some(&now), "{}", true).unwrap(), ["- /d/e/f = \"1\""]);
        assert!(plan(Some(&now), r#"{"e": 1}"#, true).unwrap_err().contains("TTL"));
    }

    #[test]
    fn a_copy_keeps_a_ttl_that_differs_by_the_time_of_copying() {
        let wanted = formats::read(r#"{"lock": "me"}"#, TextFormat::Json, "/d").unwrap().document.unwrap();
        let changes = |existing, in_file| {
            let lock = Current { ttl: Some(existing), ..file("/d/lock", b"me", 7) };
            let lifetimes = Some(Lifetimes::from([("/d/lock".to_owned(), in_file)]));
            let rules = ImportRules { prune: true, lifetimes, copies_store: true, ..ImportRules::default() };
            ImportPlan::new("/d", Some(&directory("/d", vec![lock])), &wanted, rules).unwrap().steps.len()
        };
        assert_eq!([59, 60, 65].map(|existing| changes(existing, 60)), [0; 3]);
        assert_eq!([58, 66].map(|existing| changes(existing, 60)), [1; 2]);
    }

    #[test]
    fn renewed_keys_are_left_alone_unless_the_rules_allow_a_change() {
        let renewed = |key| Current { ttl: Some(9), created: 6, ..file(key, b"me", 7) };
        let now = directory(
            "/d",
            vec![renewed("/d/a"), renewed("/d/b"), directory("/d/e", vec![renewed("/d/e/f")])],
        );
        let text = r#"{"a": "me", "b": "you", "g": {"h": "gone"}}"#;
        let wanted = formats::read(text, TextFormat::Json, "/d").unwrap().document.unwrap();
        let copy = || ImportRules {
            prune: true,
            lifetimes: Some(Lifetimes::new()),
            copies_store: true,
            ..ImportRules::default()
        };
        let rules = ImportRules { stale: ["/d/g/h".to_owned()].into(), ..copy() };
        let plan = ImportPlan::new("/d", Some(&now), &wanted, rules).unwrap();
        assert_eq!(plan.steps, []);
        assert_eq!(plan.leased, ["/d/e/f", "/d/b", "/d/g/h"]);
        let plan =
            ImportPlan::new("/d", Some(&now), &wanted, ImportRules { changes_renewed: true, ..copy() })
                .unwrap();
        assert_eq!((plan.steps.len(), plan.leased.len()), (5, 0));
    }

    #[test]
    fn keys_and_values_that_are_not_utf8_stay() {
        let damaged =
            Current { content: Content::Damaged("Z\u{fffd}rich".to_owned()), ..file("/d/b", b"", 6) };
        let name = Current { is_key_damaged: true, ..file("/d/c\u{fffd}", b"1", 7) };
        let now = directory("/d", vec![file("/d/a", b"Z\xfcrich", 5), damaged, name, file("/d/d", b"1", 8)]);
        assert_eq!(plan(Some(&now), "{}", true).unwrap(), ["- /d/d = \"1\""]);
        let shown = "{\"a\": \"Z\u{fffd}rich\", \"b\": \"Z\u{fffd}rich\", \"d\": 1}";
        assert!(plan(Some(&now), shown, true).unwrap().is_empty());
        let replaced = plan(Some(&now), r#"{"a": "Zürich"}"#, false).unwrap();
        assert_eq!(replaced, [r#"- /d/a = "Z\xfcrich""#, r#"+ /d/a = "Zürich""#]);
    }

    #[test]
    fn replacing_a_directory_by_a_value_needs_prune() {
        let now =
            directory("/d", vec![directory("/d/e", vec![file("/d/e/f", b"1", 8)]), file("/d/g", b"2", 9)]);
        let wanted = r#"{"e": 1, "g": {"h": 3}}"#;
        assert!(plan(Some(&now), wanted, false).unwrap_err().contains("--prune"));
        let steps = ["- /d/e/f = \"1\"", "- /d/e/", "+ /d/e = \"1\"", "- /d/g = \"2\"", "+ /d/g/h = \"3\""];
        assert_eq!(plan(Some(&now), wanted, true).unwrap(), steps);
    }

    #[test]
    fn control_characters_in_names_are_escaped() {
        let steps = plan(None, r#"{"a = \"1\"\n+ b": "\u001b[2J"}"#, false).unwrap();
        assert_eq!(steps, [r#"+ "/d/a = \"1\"\n+ b" = "\x1b[2J""#]);
    }
}
