//! Keeps the values of enums that version 0.6 or earlier has run with.
//!
//! In 0.6, a variant took its missing fields from another variant in a lower layer, and `Live::update` relied
//! on that. Later versions store the same keys to say that those fields are `None`:
//!
//! ```text
//!   file:  kind = A, token = t          0.6 reads  B { token: Some(t) }
//!   store: kind = B                     0.7 reads  B { token: None }
//! ```
//!
//! Only the settings record of the last run tells the two apart, because it lists the origin of each key. The
//! first start after the upgrade examines that record, and all later records carry the result, in the
//! format of [`inheritances`](crate::settings::reports::inheritances). The settings themselves are not
//! rewritten, because an inherited field may be a secret, or differ between replicas.

use std::sync::Arc;

use crate::base::collections::{SmallMap, sort};
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::settings::layers::environment::stands_for;
use crate::settings::layers::merge::MergedLayers;
use crate::settings::layers::variant_change::{FieldId, Inheritance, Inheritances, VariantChange};
use crate::settings::reader::SettingsReader;
use crate::settings::reports::inheritances::listed_in;
use crate::settings::reports::keys::KeyReport;
use crate::settings::reports::origin::ReportedOrigin;
use crate::settings::reports::record::{self, SettingsRecord};
use crate::store::Store;
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::source::Layer;
use crate::typed::directory;

/// What a run has done with a field that two variants share.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    Inherited,
    NotInherited,
    /// The run has left no record, or its record does not tell.
    Unknown,
}

impl Finding {
    /// Returns the exception that the merge has to make for the field, if any.
    fn inheritance(self) -> Option<Inheritance> {
        match self {
            Self::Inherited => Some(Inheritance::Kept),
            Self::NotInherited => None,
            Self::Unknown => Some(Inheritance::Unknown),
        }
    }
}

impl From<Inheritance> for Finding {
    fn from(inheritance: Inheritance) -> Self {
        match inheritance {
            Inheritance::Kept => Self::Inherited,
            Inheritance::Unknown => Self::Unknown,
        }
    }
}

type Findings = Vec<(FieldId, Finding)>;

/// Tells `reader` which variants have inherited fields in the last run. `own_record` is the key of this
/// replica's settings record.
pub(super) fn restore_inheritances(store: &Store, dir: &Key, reader: &SettingsReader, own_record: &str) {
    let findings = if store.engine().is_mirror() {
        without_record(store, dir, reader)
    } else {
        from_records(store, dir, reader, own_record)
    };
    let list = SmallMap::from_iter(
        findings.into_iter().filter_map(|(id, finding)| Some((id, finding.inheritance()?))),
    );
    if !list.is_empty() {
        let mut stack = reader.stack();
        stack.rules.inheritances = Inheritances::Listed(Arc::new(list));
        reader.set_stack(stack);
    }
}

/// The replica's own record decides. The other records help a member that is new, or has missed an edit.
fn from_records(store: &Store, dir: &Key, reader: &SettingsReader, own_record: &str) -> Findings {
    let mut records = record::read_all(store, dir);
    if let Some(own) = records.iter().position(|stored| *stored.node.key() == own_record) {
        records[..=own].rotate_right(1);
    }

    let is_upgrade = records.first().is_some_and(|stored| listed_in(&stored.record).is_none());
    let mut findings = Findings::new();
    for stored in records {
        if let Some(listed) = listed_in(&stored.record) {
            findings.extend(listed.into_iter().map(|(id, inheritance)| (id, Finding::from(inheritance))));
            break;
        }
        let report = KeyReport::decode_all(stored.record.keys()).next().unwrap_or_default();
        if let Some(state) = state_of(store, dir, stored.record) {
            findings.extend(from_report(reader, &state, &report));
        }
    }
    if is_upgrade {
        // No record covers an edit after the last run.
        findings.extend(without_record(store, dir, reader));
    }

    // The sort is stable, so the first finding on each field stays.
    sort::by_key(&mut findings, |(id, _)| *id);
    findings.dedup_by_key(|(id, _)| *id);
    findings
}

/// Returns the directory that the author of `record` ran with. Later edits prove nothing about that run.
fn state_of(store: &Store, dir: &Key, record: SettingsRecord) -> Option<Node> {
    let index = record.index;
    let has_refused_edit = record.problem.is_some();
    if record.has_values()
        && let Some(state) = record.node(store, dir)
    {
        return Some(state);
    }
    if let Ok(state) = store.get_at(dir, index) {
        return Some(state.unwrap_or_else(|| directory::empty(dir)));
    }
    let current = store.get(dir).ok()?;
    let is_unchanged = !has_refused_edit && current.descendants().all(|node| node.modified() <= index);
    is_unchanged.then_some(current)
}

/// Without a record, any current variant may have been chosen for version 0.6.
fn without_record(store: &Store, dir: &Key, reader: &SettingsReader) -> Findings {
    let mixed = merge(reader, &directory::find(store.view().root(), dir), Inheritances::AllKept);
    let changes = mixed.variant_changes().iter();
    changes.flat_map(|change| for_all_fields(change, Finding::Unknown)).collect()
}

fn for_all_fields(change: &VariantChange, finding: Finding) -> Findings {
    change.fields.iter().map(|field| (change.id.field(field), finding)).collect()
}

/// Examines a run of version 0.7 or earlier, which has read `state` and published `report`.
fn from_report(reader: &SettingsReader, state: &Node, report: &KeyReport) -> Findings {
    let mixed = merge(reader, state, Inheritances::AllKept);
    let mut findings = Findings::new();
    for change in mixed.variant_changes().iter() {
        let finding = from_origins(report, state.key(), change);
        // The run may have taken its fields from an earlier file with the same variant.
        if finding == Finding::NotInherited || !has_file_changed(&mixed, report, change) {
            findings.extend(for_all_fields(change, finding));
        }
    }

    // A run has one rule for all its enums, so the listed enums speak for those that the report hides.
    let has = |finding| findings.iter().any(|(_, other)| *other == finding);
    if !has(Finding::Unknown) {
        return findings;
    }
    let of_run = match (has(Finding::Inherited), has(Finding::NotInherited)) {
        (true, false) => Finding::Inherited,
        (false, true) => Finding::NotInherited,
        (false, false) if needs_inheritance(reader, state, &mixed, report) => Finding::Inherited,
        _ => Finding::Unknown,
    };
    for (_, finding) in &mut findings {
        if *finding == Finding::Unknown {
            *finding = of_run;
        }
    }
    findings
}

/// A variant has inherited a field if `report` has its tag from a new layer, and the field from an old layer.
fn from_origins(report: &KeyReport, dir: &Key, change: &VariantChange) -> Finding {
    let is_old = |origin: &ReportedOrigin| match origin {
        ReportedOrigin::File => true,
        ReportedOrigin::EnvironmentDefault => Layer::EnvironmentDefault < change.new_layer,
        ReportedOrigin::Store | ReportedOrigin::FirstValue => Layer::Store < change.new_layer,
        _ => false,
    };
    let has_old_origin = |key: &Key| {
        let is_nested = |listed: &Key| stands_for(listed, key) || stands_for(key, listed);
        let origins = Vec::from_iter(report.origins.iter().filter(|(listed, _)| is_nested(listed)));
        if origins.is_empty() {
            // A directory has no origin if the variant ignores all its keys.
            return report.unknown_local.keys().any(|ignored| ignored.key.is_below(key));
        }
        origins.iter().any(|(_, origin)| is_old(origin))
    };
    // A report lists an enum that contains a secret as a single key.
    let is_hidden = |key: &Key| {
        !report.secrets.is_empty()
            && report.origins.keys().any(|listed| listed.len() < key.len() && stands_for(listed, key))
    };

    let Ok(tag) = content::below(dir, &change.tag) else { return Finding::NotInherited };
    if has_old_origin(&tag) {
        return Finding::NotInherited;
    }
    let fields = Vec::from_iter(change.fields.iter().filter_map(|path| content::below(dir, path).ok()));
    if fields.iter().any(has_old_origin) {
        return Finding::Inherited;
    }
    let is_incomplete = report.is_truncated || report.origins.is_empty() || fields.iter().any(is_hidden);
    if is_incomplete { Finding::Unknown } else { Finding::NotInherited }
}

/// Whether the files have other keys beside the tag than they had for `report`. A record does not mention an edit
/// of a file that its run has refused.
fn has_file_changed(mixed: &MergedLayers, report: &KeyReport, change: &VariantChange) -> bool {
    let dir = mixed.stored().key();
    let (path, _) = change.tag.rsplit_once('/').unwrap_or_default();
    let Ok(parent) = content::below(dir, path) else { return true };
    let files = mixed.stack().only(Layer::is_file).overlay();

    let has_lost_key = report.origins.iter().any(|(key, origin)| {
        *origin == ReportedOrigin::File
            && key.is_below(&parent)
            && !files.contains(key::below(key, dir).unwrap_or_default())
    });
    let is_listed = |key: Key| {
        let mut listed = report.origins.keys().chain(report.unknown_local.keys().map(|ignored| &ignored.key));
        listed.any(|other| stands_for(other, &key) || stands_for(&key, other))
    };
    let is_complete = !report.is_truncated && !report.origins.is_empty();
    let children = files.at(path).and_then(Content::children).unwrap_or_default();
    has_lost_key || is_complete && !children.keys().filter_map(|name| parent.join(name).ok()).all(is_listed)
}

/// Whether only the `mixed` layers explain the run: without inherited fields, it would not have started, or
/// would not have found a secret that `report` lists.
fn needs_inheritance(
    reader: &SettingsReader,
    state: &Node,
    mixed: &MergedLayers,
    report: &KeyReport,
) -> bool {
    let Ok(with_fields) = mixed.read().map(|read| read.secrets) else { return false };
    let Ok(without_fields) = merge(reader, state, Inheritances::None).read() else { return true };
    with_fields
        .difference(&without_fields.secrets)
        .any(|secret| report.origins.get(secret).is_some_and(|origin| *origin != ReportedOrigin::Default))
}

fn merge(reader: &SettingsReader, state: &Node, inheritances: Inheritances) -> MergedLayers {
    let mut stack = reader.stack();
    stack.rules.inheritances = inheritances;
    reader.with_stack(stack).merge(state)
}
