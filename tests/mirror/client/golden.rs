//! The bytes of the protocol, and of the cache. Members and mirrors of other versions rely on them.

use std::fmt::Debug;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::cluster::ClusterId;
use spinney::internals::codec;
use spinney::internals::lineage::Lineage;
use spinney::internals::mirror::{
    self, Cache, CacheHeader, CachedSettings, CallOutput, Candidate, ChangeId, Changes, ConnectionId,
    FRAME_BYTES_MAX, FallbackPlan, FallbackRequest, Fence, Hello, Image, MemberResponse, MemberSettingsState,
    MirrorCall, Position, Prefixes, Report, ReportedSettings, Request, SavedState, SentEdit, SentError,
    SentNode, SettingsProgress, StateSource, ToMember, ToMirror, Welcome,
};
use spinney::internals::tree::{
    Attribution, Command, EditLimits, EditLog, EditSource, Facts, PutCommand, PutMode, Tree, Value,
};
use spinney::{Author, Error, Index, Key, Timestamp};

/// Returns a line with `bytes` in hexadecimal.
fn line(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect()
}

fn frame<T: Serialize + DeserializeOwned + PartialEq + Debug>(frame: T) -> String {
    let mut bytes = Vec::new();
    mirror::encode(&frame, &mut bytes).unwrap();
    assert_eq!(mirror::decode::<T>(&bytes[..bytes.len() - 1], FRAME_BYTES_MAX), Ok(None));
    assert_eq!(mirror::decode(&bytes, FRAME_BYTES_MAX), Ok(Some((frame, bytes.len()))));
    line(&bytes)
}

/// Returns an error of each kind that keeps its variant on the way to a mirror.
fn errors(key: &Key, current: spinney::Node) -> Vec<Error> {
    let (key, index, text) = (|| key.clone(), Index::new(9), || "t".to_owned());
    vec![
        Error::Remote { code: Some(300), message: text() },
        Error::KeyNotFound { key: key(), index },
        Error::CompareFailed { key: key(), cause: text(), current: Some(current), index },
        Error::NotAFile { key: key(), index },
        Error::NotADirectory { key: key(), index },
        Error::KeyExists { key: key(), index },
        Error::RootReadOnly { index },
        Error::DirectoryNotEmpty { key: key(), index },
        Error::TooLarge { what: "value", actual: 2, limit: 1, setting: "value_bytes" },
        Error::HistoryGone { oldest: index },
        Error::Refused { key: key(), reason: text() },
        Error::Unauthorized { reason: text() },
        Error::NotUpgraded { member: text() },
        Error::Busy,
        Error::NoSpace { what: text() },
        Error::Unavailable { may_have_applied: false, cause: Arc::new(Error::NoLeader) },
        Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::TimedOut) },
    ]
}

#[test]
fn frames_and_the_cache_keep_their_bytes() {
    let (key, index, time) = (Key::parse("/a/b").unwrap(), Index::new(1), Timestamp::new(7));
    let put = PutCommand {
        key: key.clone(),
        mode: PutMode::Set,
        value: Value::new(*b"v"),
        ttl_ms: Some(2),
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::UNRECORDED,
    };
    let (mut tree, mut effects) = (Tree::new(), Vec::new());
    tree.apply(time, Command::Put(put.clone()), &mut effects).unwrap();
    let (changes, node) = (vec![Arc::clone(&effects[0].change)], effects[0].change.node.clone());
    let (cluster, connection) = (ClusterId::new(5), ConnectionId(6));
    let position = Position { cluster, index, newest: Some(ChangeId { index, time }) };
    let prefixes = Prefixes::try_from(vec![key.clone()]).unwrap();
    let problem = Some(codec::decode(&codec::encode(&(&key, index, "r"))).unwrap());
    let state = ReportedSettings { index, problem, has_guard: true, keys: vec![3] };
    let image = Image::new(&prefixes, tree.root(), changes.clone(), index, position, time);

    let mut lines = frame(ToMember::Hello(Hello {
        connection,
        name: "n".to_owned(),
        prefixes: prefixes.clone(),
        position: Some(position),
        fence: Some(Fence { connection, until: time }),
        timeout_ms: 8,
    }));
    for call in [
        MirrorCall::Write(Command::Put(put.clone())),
        MirrorCall::Latest,
        MirrorCall::Node(key.clone()),
        MirrorCall::Revert(key.clone(), index, "n".to_owned()),
        MirrorCall::Members(key.clone()),
        MirrorCall::Applied(key.clone(), index),
        MirrorCall::Edits(key.clone()),
        MirrorCall::NodeAt(key.clone(), index),
    ] {
        lines += &frame(ToMember::Request(Request { number: 3, deadline: time, call }));
    }
    lines += &frame(ToMember::Report(Report { directory: key.clone(), state: Some(state.clone()) }));
    lines += &frame(ToMirror::Welcome(Welcome {
        cluster,
        member: "m".to_owned(),
        index,
        has_leader: true,
        is_fenced: false,
        client_urls: vec!["u".to_owned()],
        frame_bytes_max: 9,
        election_timeout_ms: 10,
    }));
    lines.extend(image.parts().map(|part| frame(ToMirror::Image(part))));
    let (position, has_leader) = (Some(position), true);
    lines += &frame(ToMirror::Changes(Changes {
        changes: changes.clone(),
        position,
        time,
        has_leader,
        version: 3,
    }));
    let members = vec![MemberSettingsState { member: "m".to_owned(), mirrors: 2, state, is_reachable: true }];
    let mut log = EditLog::new(EditLimits::UNLIMITED, Index::new(0));
    let permanent = PutCommand { ttl_ms: None, ..put };
    tree.apply(time, Command::Put(permanent), &mut effects).unwrap();
    let attribution = Attribution { author: Some(Author::User("u".to_owned())), note: Some("n".to_owned()) };
    log.record(&effects[1..], 0, Some(EditSource { attribution: Arc::new(attribution), is_work: false }));
    let edits = CallOutput::Edits(log.edits(tree.index(), |_| true).map(SentEdit).collect());
    for response in [
        CallOutput::Done,
        CallOutput::Changes(changes),
        CallOutput::Node(node.clone()),
        CallOutput::Members(members),
        edits,
    ] {
        lines += &frame(ToMirror::Response(MemberResponse { number: 3, result: Ok(response) }));
    }
    let details = |error: &Error| {
        let current = if let Error::CompareFailed { current, .. } = error { current.as_ref() } else { None };
        let variants = [error, error.root_cause()].map(std::mem::discriminant);
        (variants, error.code(), error.index(), format!("{error:#} {current:?}"))
    };
    for error in errors(&key, node) {
        let sent = details(&error);
        let failure = SentError::from(error);
        assert_eq!(details(&Error::from(failure.clone())), sent);
        lines += &frame(ToMirror::Response(MemberResponse { number: 3, result: Err(failure) }));
    }
    lines += &frame(ToMirror::Goodbye(Some(Error::Closed.into())));

    // The last line is a cache of format 1, which is only read.
    let (frames, old_cache) = include_str!("golden.txt").trim_end().rsplit_once('\n').unwrap();
    assert!(lines.trim_end() == frames, "the bytes are now:\n{lines}");

    let byte_at = |at| u8::from_str_radix(&old_cache[at..at + 2], 16).unwrap();
    let bytes = Vec::from_iter((0..old_cache.len()).step_by(2).map(byte_at));
    let header = CacheHeader { user: None, prefixes, settings: vec![key] };
    assert_eq!(Cache::decode(&bytes), Some(Cache { header, image, lineage: None, states: Vec::new() }));
}

#[test]
fn the_additions_of_version_2_keep_their_bytes() {
    let (key, index, time) = (Key::parse("/a").unwrap(), Index::new(1), Timestamp::new(7));
    let problem: spinney::settings::Problem =
        codec::decode(&codec::encode(&(&key, Index::new(2), "r"))).unwrap();
    let progress = SettingsProgress { active: index, problem: Some(problem.clone()) };
    let saved = SavedState { index, record: Some("m".to_owned()) };

    let mut lines = String::new();
    let fallback_request =
        FallbackRequest { directory: key.clone(), problem, cached: vec![progress.clone()] };
    for call in [MirrorCall::Fallback(fallback_request), MirrorCall::SavedState(key.clone(), saved.clone())] {
        lines += &frame(ToMember::Request(Request { number: 3, deadline: time, call }));
    }
    let sources = [StateSource::History, StateSource::Cache(4), StateSource::Saved(saved)];
    let candidates = sources.map(|source| Candidate { index, source, may_be_missing: false }).to_vec();
    let plan = FallbackPlan { floor: Some(index), awaits_reports: true, candidates };
    lines += &frame(ToMirror::Response(MemberResponse { number: 3, result: Ok(CallOutput::Fallback(plan)) }));

    let lineage = Lineage::with_incarnation(ClusterId::new(5), 8, time);
    lines += &frame(ToMirror::Lineage(lineage.clone()));

    let mut tree = Tree::new();
    let value = Value::new(*b"v");
    let put = PutCommand {
        key: key.clone(),
        mode: PutMode::Set,
        value,
        ttl_ms: None,
        dir: false,
        refresh: false,
        omits_value: false,
        facts: Facts::UNRECORDED,
    };
    tree.apply(time, Command::Put(put), &mut Vec::new()).unwrap();
    let prefixes = Prefixes::try_from(vec![key.clone()]).unwrap();
    let position = Position { cluster: ClusterId::new(5), index, newest: None };
    let content = tree.root().children().next().cloned().map(SentNode);
    let cache = Cache {
        image: Image::new(&prefixes, tree.root(), Vec::new(), index, position, time),
        header: CacheHeader { user: None, prefixes, settings: vec![key.clone()] },
        lineage: Some(lineage),
        states: vec![CachedSettings { directory: key, number: 6, progress, content }],
    };
    let mut bytes = Vec::new();
    cache.encode(&mut bytes).unwrap();
    assert_eq!(Cache::decode(&bytes).as_ref(), Some(&cache));

    // Without facts, format 3 of the cache differs from format 2 only in its number, and so in its checksum.
    let mut bytes = bytes[..bytes.len() - 4].to_vec();
    assert!(bytes.starts_with(b"spinney cache 3\n"));
    bytes[14] = b'2';
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    assert_eq!(Cache::decode(&bytes), Some(cache));
    lines += &line(&bytes);
    assert!(lines == include_str!("golden-2.txt"), "the bytes are now:\n{lines}");
}
