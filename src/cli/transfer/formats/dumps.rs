//! Recognises and reads dumps of etcd and Consul. A dump is valid JSON, so without special handling its
//! structure would be imported as keys with names such as `action` and `node`.
//!
//! | from | looks like |
//! | --- | --- |
//! | etcd's v2 API, `etcdctl -o json ls -r` | `{"action": "get", "node": {"key": "/app", "dir": true, "nodes": […]}}` |
//! | `etcdctl get --prefix -w json` of etcd's v3 API | `{"header": {…}, "kvs": [{"key": "…", "value": "…"}]}`, in base64 |
//! | `consul kv export`, Consul's API | `[{"key": "app/port", "flags": 0, "value": "…"}]`, the value in base64 |
//!
//! The exports of etcdtool need no special handling, because they are plain JSON, TOML or YAML.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::json::Fields;
use super::{FileContent, Incompleteness, Metadata};
use crate::cli::client::ResponseNode;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};
use crate::cli::transfer::document::{Children, Document, FormatError, add, below, check_level, name};

/// Reads a dump that is to be imported into the directory `key`. Returns `None` if `text` is not a dump of
/// etcd or Consul.
pub(super) fn recognise(text: &str, key: &str) -> Option<Result<FileContent, FormatError>> {
    let text = text.trim();

    // Consul's dump is the only one that is a list.
    if text.starts_with('[') {
        let pairs: Vec<ConsulPair> = serde_json::from_str(text).ok()?;
        return Some(consul(pairs));
    }

    let Fields(fields) = serde_json::from_str(text).ok()?;
    let field = |wanted: &str| fields.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.get());
    if field("errorCode").is_some() && field("cause").is_some() {
        let message = field("message").unwrap_or_default();
        return Some(Err(FormatError::new(format_args!(
            "the file has an error response of etcd instead of a dump: {message}"
        ))));
    }

    // Responses of etcd's v3 API contain a header, but an ordinary file may have a field of that name, too.
    if let Some(header) = field("header") {
        // etcd omits `kvs` if there are no keys, so the content of the header also identifies a dump.
        let is_etcds = serde_json::from_str::<Etcd3Header>(header).is_ok();
        return match serde_json::from_str::<Etcd3Dump>(text) {
            Ok(dump) if is_etcds || dump.kvs.is_some() => Some(etcd3(dump)),
            Err(error) if is_etcds => {
                Some(Err(FormatError::new(format_args!("not a valid dump of etcd's v3 API: {error}"))))
            }
            _ => None,
        };
    }

    // That leaves etcd's v2 API, whose responses contain `action`, `node` and only a few other fields.
    if !fields.iter().all(|(name, _)| matches!(name.as_str(), "action" | "node" | "prevNode" | "hidden")) {
        return None;
    }
    field("action")?;
    let node = ResponseNode::parse(field("node")?).ok()?;
    if node.dir || node.modified_index > 0 { Some(etcd2(node, key)) } else { None }
}

#[derive(Deserialize)]
struct ConsulPair {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags")]
    flags: u64,
    #[serde(alias = "Value")]
    value: Option<String>,
}

fn consul(pairs: Vec<ConsulPair>) -> Result<FileContent, FormatError> {
    // `[]` could just as well be an ordinary empty list, so do not tell the user that it was read as a dump.
    if pairs.is_empty() {
        return Ok(FileContent {
            incompleteness: Some(Incompleteness::NO_KEYS),
            ..FlatKeys::default().content(Vec::new())
        });
    }

    let notes = vec![format!("read as a dump of Consul with {}", count(pairs.len(), "key", "keys"))];
    let flagged: Vec<_> = pairs.iter().filter(|pair| pair.flags != 0).map(|pair| pair.key.clone()).collect();

    let mut keys = FlatKeys::default();
    for ConsulPair { key, value, .. } in pairs {
        keys.add(key, value.as_deref())?;
    }
    let mut content = keys.content(notes);
    if !flagged.is_empty() {
        content.losses.push(format!(
            "the flags of {} ({})",
            count(flagged.len(), "key", "keys"),
            list(&flagged)
        ));
    }
    Ok(content)
}

/// The header fields that every response of etcd's v3 API contains. They are parsed only to recognise a dump.
#[derive(Deserialize)]
struct Etcd3Header {
    #[serde(rename = "cluster_id")]
    _cluster: Integer,
    #[serde(rename = "member_id")]
    _member: Integer,
}

#[derive(Deserialize)]
struct Etcd3Dump {
    kvs: Option<Vec<Etcd3Pair>>,
    /// True if the dump is incomplete because it was made with `etcdctl get --limit`.
    #[serde(default)]
    more: bool,
    /// The number of keys that matched the request in etcd, including any that the dump leaves out.
    #[serde(default)]
    count: Integer,
}

#[derive(Deserialize)]
struct Etcd3Pair {
    key: String,
    /// The value in base64. It is missing if the value is empty, or if the dump was made with `--keys-only`.
    value: Option<String>,
    #[serde(default)]
    lease: Integer,
}

/// An integer in JSON, with or without quotes. etcdctl writes plain numbers, but etcd's HTTP gateway quotes
/// them.
#[derive(Default, Deserialize)]
#[serde(try_from = "Value")]
struct Integer(i128);

impl TryFrom<Value> for Integer {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        value.to_string().trim_matches('"').parse().map(Self).map_err(|_| "expected a whole number")
    }
}

/// Converts a dump of etcd's v3 API. Keys that are attached to a lease are left out.
fn etcd3(dump: Etcd3Dump) -> Result<FileContent, FormatError> {
    let pairs = dump.kvs.unwrap_or_default();
    if pairs.is_empty() {
        return Ok(FileContent { incompleteness: Some(Incompleteness::NO_KEYS), ..FileContent::default() });
    }

    let mut notes =
        vec![format!("read as a dump of etcd's v3 API with {}", count(pairs.len(), "key", "keys"))];
    let is_partial = dump.more || usize::try_from(dump.count.0).is_ok_and(|count| count > pairs.len());
    if is_partial {
        notes.push("etcd has more keys than the dump; repeat `etcdctl get` without --limit".to_owned());
    }
    let incompleteness = if pairs.iter().all(|pair| pair.value.is_none()) {
        notes.push("all values are empty, as in a dump with --keys-only".to_owned());
        Some(Incompleteness::MissingValues("it has no values, as a dump with --keys-only"))
    } else if is_partial {
        Some(Incompleteness::Truncated("it says that etcd has more keys"))
    } else {
        None
    };

    let (leased, pairs): (Vec<_>, Vec<_>) = pairs.into_iter().partition(|pair| pair.lease.0 != 0);
    if !leased.is_empty() {
        let keys = count(leased.len(), "key", "keys");
        notes.push(format!("omitted {keys} with a lease, since the dump lacks the remaining time"));
    }

    let mut keys = FlatKeys::default();
    for Etcd3Pair { key, value, .. } in pairs {
        let key = String::from_utf8(decode_base64(&key)?);
        let key = key.map_err(|error| {
            let key = terminal::quoted(error.as_bytes());
            FormatError::new(format_args!("the key {key} is not UTF-8"))
        })?;
        keys.add(key, value.as_deref())?;
    }
    Ok(FileContent { incompleteness, ..keys.content(notes) })
}

/// Builds a tree from the flat keys of Consul or of etcd's v3 API. A key that ends with a slash becomes a
/// directory.
#[derive(Default)]
struct FlatKeys {
    children: Children,
    /// Keys that end with a slash but also carry a value. The value is dropped, because a directory cannot
    /// store one.
    directories_with_values: Vec<String>,
}

impl FlatKeys {
    /// Adds a key with a value in base64.
    fn add(&mut self, key: String, value: Option<&str>) -> Result<(), FormatError> {
        // A dump may list a directory after its children. `add` allows that only for names that contain a
        // slash, so make sure that the key starts with one.
        let path = format!("/{}", key.trim_prefix('/'));
        let value = decode_base64(value.unwrap_or_default()).map_err(|error| error.below(&path[1..]))?;
        let Some(directory) = path.strip_suffix('/') else {
            return add(&mut self.children, path, Document::Value(value));
        };
        if !value.is_empty() {
            self.directories_with_values.push(key);
        }
        if directory.is_empty() {
            return Ok(());
        }
        add(&mut self.children, directory.to_owned(), Document::Directory(Children::new()))
    }

    fn content(self, notes: Vec<String>) -> FileContent {
        let keys = self.directories_with_values;
        let mut losses = Vec::new();
        if !keys.is_empty() {
            losses.push(format!(
                "the value of {} ({}): a directory cannot have one; use `spinney set` to store it in another key",
                count(keys.len(), "directory", "directories"),
                list(&keys)
            ));
        }
        FileContent {
            document: Some(Document::Directory(self.children)),
            notes,
            losses,
            ..FileContent::default()
        }
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, FormatError> {
    STANDARD.decode(text).map_err(|error| FormatError::new(format_args!("not base64: {error}")))
}

/// Converts a dump of etcd's v2 API for an import into the directory `key`.
fn etcd2(root: ResponseNode, key: &str) -> Result<FileContent, FormatError> {
    let root_key = if root.key.is_empty() { "/".to_owned() } else { root.key.clone() };
    // An import into `/` keeps the full path of each key. For any other target, paths are relative to the
    // dumped directory.
    let dumped_dir =
        if root.dir { &root_key } else { root_key.rsplit_once('/').map_or("", |(parent, _)| parent) };
    let directory = if key == "/" { "" } else { dumped_dir.trim_end_matches('/') };
    let mut dump = Etcd2Dump { directory, ..Etcd2Dump::default() };

    let read = dump.document(&root, 0).map_err(|error| error.below(root_key.trim_matches('/')))?;
    let mut children = Children::new();
    match read {
        Some(Document::Directory(read)) => children = read,
        Some(value) => add(&mut children, name(&root_key).to_owned(), value)?,
        None => {}
    }

    let has_keys = !children.is_empty();
    let path = dumped_dir.trim_matches('/');
    if key == "/" && !path.is_empty() {
        // Wrap the keys in the directories that were above them in etcd.
        let dumped = Document::Directory(std::mem::take(&mut children));
        add(&mut children, path.to_owned(), dumped)?;
    }

    let notes = vec![format!("read as a dump of etcd from {}", terminal::name(&root_key))];
    let lossy = |key: &String| {
        format!("{}: it was not UTF-8, and the dump lacks the original bytes", terminal::name(key))
    };
    let losses = dump.lossy.iter().map(lossy).collect();

    let is_shallow = dump.directories > 0 && dump.directories == dump.empty;
    let incompleteness = if !has_keys {
        Some(Incompleteness::NO_KEYS)
    } else if is_shallow {
        Some(Incompleteness::MissingKeys("all its directories are empty, as in a dump without --recursive"))
    } else {
        None
    };

    let metadata = Some(dump.metadata);

    // If the dump covers only a part of the target, `--prune` must not remove the keys outside that part.
    let scope = if key == "/" && root_key != "/" {
        Some(root_key)
    } else if key != "/" && !root.dir {
        Some(below(key, name(&root_key)))
    } else {
        None
    };

    Ok(FileContent {
        document: Some(Document::Directory(children)),
        metadata,
        notes,
        losses,
        incompleteness,
        scope,
        ..FileContent::default()
    })
}

/// Converts the nodes in a dump of etcd's v2 API, and collects their TTLs and any signs that the dump is
/// incomplete.
#[derive(Default)]
struct Etcd2Dump<'a> {
    /// Directory that the paths in `metadata` are relative to.
    directory: &'a str,
    /// The TTLs of the dumped keys, and the highest index at which one of them was modified. The index of the
    /// dumped store itself may be higher.
    metadata: Metadata,
    /// Keys that are skipped because their name or value contains U+FFFD, which etcd writes in place of bytes
    /// that are not UTF-8.
    lossy: Vec<String>,
    /// Number of directories below the root of the dump.
    directories: usize,
    /// Number of directories below the root of the dump that have no children.
    empty: usize,
}

impl Etcd2Dump<'_> {
    /// Converts a node and its descendants. Returns `None` if the node is skipped because it was not UTF-8.
    fn document(&mut self, node: &ResponseNode, level: usize) -> Result<Option<Document>, FormatError> {
        check_level(level)?;
        let path = node.key.trim_prefix(self.directory).trim_start_matches('/');
        if node.key.contains('\u{fffd}') || node.value.contains('\u{fffd}') {
            self.lossy.push(node.key.clone());
            if node.nodes.is_empty() {
                self.metadata.omitted.push(path.to_owned());
            }
            // The paths of the children contain the same invalid name. Visit them to report them, too.
            for child in &node.nodes {
                self.document(child, level + 1)?;
            }
            return Ok(None);
        }

        self.metadata.index = self.metadata.index.max(Some(node.modified_index));
        if let Some(ttl) = node.seconds_left() {
            self.metadata.ttl.insert(path.to_owned(), ttl);
        }
        if !node.dir {
            return Ok(Some(Document::text(&node.value)));
        }

        if level > 0 {
            self.directories += 1;
            self.empty += usize::from(node.nodes.is_empty());
        }
        let mut children = Children::new();
        for child in &node.nodes {
            let name = name(&child.key);
            if let Some(document) = self.document(child, level + 1).map_err(|error| error.below(name))? {
                add(&mut children, name.to_owned(), document)?;
            }
        }
        Ok(Some(Document::Directory(children)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::TextFormat;

    fn dump(text: &str, key: &str) -> FileContent {
        recognise(text, key).unwrap().unwrap()
    }

    fn plain(json: &str) -> Option<Document> {
        super::super::read(json, TextFormat::Json, "/").unwrap().document
    }

    #[test]
    fn responses_of_etcds_v2_api_are_recognised() {
        let text = r#"{"action":"get","node":{"key":"/app","dir":true,"nodes":[
            {"key":"/app/port","value":"80","modifiedIndex":5,"createdIndex":5},
            {"key":"/app/lease","value":"me","expiration":"2030-01-01T00:00:00Z","ttl":9,"modifiedIndex":5,"createdIndex":5},
            {"key":"/app/odd","value":"Z\ufffdrich","modifiedIndex":5,"createdIndex":5},
            {"key":"/app/db","dir":true,"nodes":[{"key":"/app/db/host","value":"h","modifiedIndex":6,"createdIndex":6}]}],
            "modifiedIndex":4,"createdIndex":4}}"#;
        let content = dump(text, "/copy");
        assert_eq!(content.document, plain(r#"{"port": "80", "lease": "me", "db": {"host": "h"}}"#));
        assert!(matches!(&content.losses[..], [odd] if odd.starts_with("/app/odd")), "{:?}", content.losses);
        let metadata = |above: &str| Metadata {
            index: Some(6),
            ttl: [(format!("{above}lease"), 9)].into(),
            omitted: vec![format!("{above}odd")],
            renewed: Vec::new(),
        };
        assert_eq!(content.metadata, Some(metadata("")));
        let whole = dump(text, "/");
        assert_eq!(whole.document, plain(r#"{"app": {"port": "80", "lease": "me", "db": {"host": "h"}}}"#));
        assert_eq!(whole.metadata, Some(metadata("app/")));

        let text = r#"{"action":"get","node":{"key":"/a/b","value":"1","nodes":null,"createdIndex":4,"modifiedIndex":4},"prevNode":null}"#;
        assert_eq!(dump(text, "/").document, plain(r#"{"a": {"b": "1"}}"#));
        assert_eq!(dump(text, "/x").document, plain(r#"{"b": "1"}"#));

        let text = r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","dir":true,"modifiedIndex":4,"createdIndex":4}]}}"#;
        assert!(
            matches!(dump(text, "/").incompleteness, Some(Incompleteness::MissingKeys(why)) if why.contains("--recursive"))
        );
        let error = r#"{"errorCode":100,"message":"Key not found","cause":"/x","index":5}"#;
        assert!(recognise(error, "/").unwrap().unwrap_err().at("/").contains("Key not found"));
    }

    #[test]
    fn pairs_in_base64_are_recognised() {
        let wanted = plain(r#"{"app": {"port": "80", "empty": "", "dir": {}}}"#);
        let consul = r#"[{"key":"app/port","flags":0,"value":"ODA="},{"key":"app/empty","flags":0,"value":""},
            {"key":"app/dir/","flags":0,"value":""}]"#;
        assert_eq!(dump(consul, "/").document, wanted);
        let api = r#"[{"LockIndex":0,"Key":"app/port","Flags":0,"Value":"ODA=","CreateIndex":1,"ModifyIndex":1},
            {"LockIndex":0,"Key":"app/empty","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":1},
            {"LockIndex":0,"Key":"app/dir/","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":1}]"#;
        assert_eq!(dump(api, "/").document, wanted);
        let etcd3 = r#"{"header":{"cluster_id":1},"kvs":[{"key":"L2FwcC9wb3J0","create_revision":2,"mod_revision":2,"version":1,
            "value":"ODA="},{"key":"L2FwcC9sZWFzZQ==","value":"ODA=","lease":7}],"count":2}"#;
        assert_eq!(dump(etcd3, "/").document, plain(r#"{"app": {"port": "80"}}"#));
    }

    #[test]
    fn dumps_that_lack_keys_or_values_count_as_incomplete() {
        let etcd3 =
            |rest: &str| dump(&format!(r#"{{"header":{{"cluster_id":7,"member_id":8}}{rest}}}"#), "/");
        let kvs = r#","kvs":[{"key":"L2E=","value":"MQ=="}]"#;
        assert_eq!(etcd3(&format!(r#"{kvs},"count":1"#)).incompleteness, None);
        for rest in [r#","more":true"#, r#","count":2"#, r#","count":"2""#] {
            assert!(
                matches!(etcd3(&format!("{kvs}{rest}")).incompleteness, Some(Incompleteness::Truncated(_))),
                "{rest}"
            );
        }
        assert!(matches!(
            etcd3(r#","kvs":[{"key":"L2E="}]"#).incompleteness,
            Some(Incompleteness::MissingValues(_))
        ));
        for rest in ["", r#","count":2"#, r#","kvs":[]"#, r#","kvs":null"#, r#","deleted":1"#] {
            assert_eq!(etcd3(rest).document, None, "{rest}");
        }
        for text in ["[]", r#"{"action":"get","node":{"key":"/a","dir":true}}"#] {
            assert_eq!(dump(text, "/").incompleteness, Some(Incompleteness::NO_KEYS), "{text}");
        }
    }

    #[test]
    fn responses_of_etcds_gateway_are_read_as_dumps() {
        let header = r#""header":{"cluster_id":"14841639068965178418","member_id":"8"}"#;
        let kvs = r#"[{"key":"L2E=","value":"MQ=="},{"key":"L2I=","value":"MQ==","lease":"7"}]"#;
        assert_eq!(dump(&format!(r#"{{{header},"kvs":{kvs}}}"#), "/").document, plain(r#"{"a": 1}"#));
        assert!(recognise(&format!(r#"{{{header},"kvs":[1]}}"#), "/").unwrap().is_err());
    }

    #[test]
    fn values_of_directories_and_flags_are_reported() {
        let consul = r#"[{"key":"a/","flags":0,"value":"b24="},{"key":"a/b","flags":7,"value":"MQ=="}]"#;
        let etcd3 = r#"{"header":{},"kvs":[{"key":"Lw=="},{"key":"L2Ev","value":"b24="},{"key":"L2EvYg==","value":"MQ=="}]}"#;
        for (text, note) in [
            (consul, "the value of 1 directory (a/)"),
            (consul, "the flags of 1 key (a/b)"),
            (etcd3, "the value of 1 directory (/a/)"),
        ] {
            let FileContent { document, losses, .. } = dump(text, "/");
            assert_eq!(document, plain(r#"{"a": {"b": 1}}"#));
            assert!(losses.iter().any(|line| line.starts_with(note)), "{losses:?}");
        }
    }

    #[test]
    fn the_keys_of_a_dump_are_checked_as_any_other() {
        for node in [
            r#""key":"/.","dir":true"#,
            r#""key":"/a/../b","dir":true"#,
            r#""key":"/a/..","modifiedIndex":1"#,
        ] {
            let text = format!(r#"{{"action":"get","node":{{{node}}}}}"#);
            let error = recognise(&text, "/").unwrap().unwrap_err().at("/");
            assert!(error.contains("is not allowed as a name"), "{node}: {error}");
        }
    }

    #[test]
    fn similar_files_are_not_dumps() {
        for text in [
            r#"{"action": "get", "node": "n1"}"#,
            r#"{"action": "get", "node": {"key": "k", "name": "n1"}}"#,
            r#"{"node": {"key": "/a", "dir": true}}"#,
            r#"[{"key": "a", "value": "b"}]"#,
            r#"{"header": {"title": "Shop", "revision": 3}, "count": 2}"#,
            r#"{"header": "Shop", "kvs": "none"}"#,
            "{}",
        ] {
            assert!(recognise(text, "/").is_none(), "{text}");
        }
    }
}
