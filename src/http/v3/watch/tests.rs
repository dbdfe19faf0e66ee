//! A randomized test of a watch stream. A seed interleaves v3 writes, library writes, client requests,
//! timers, delayed updates of the history, snapshots and polls. The expected events are computed by comparing
//! the tree's content at successive revisions, independently of the effects that the tree reports.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::session::{KEY_BYTES_MAX, WATCHES_MAX, WatchAdmission, WatchSession};
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::http::v3::kv::key_value;
use crate::http::v3::wire::messages::{
    Empty, Event, EventType, FilterType, KeyValue, WatchCancelRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use crate::state::replica::{BATCH_BYTES_MAX, KeysAt, RevisionLog, Revisions};
use crate::state::tree::v3::{self, Action, KeyRange, Op, Revision, Txn};
use crate::state::tree::{
    Command, Delete, Effect, Facts, Operation, PutCommand, PutMode, Transaction, Tree, Value,
};
use crate::state::watch::HistoryLimits;
use crate::test_sizes::quick_and_long;

const KEYS: [&[u8]; 10] =
    [b"/a", b"/a-b", b"/a/", b"/a/b", b"/a/b/c", b"/a/\xff", b"/a0", b"/b", b"a", b"a/b"];
const PATHS: [&str; 8] = ["/a", "/a-b", "/a/b", "/a/b/c", "/a/_%value", "/b", "/~/a", "/_spinney/x"];

fn random_range(random: &mut Random) -> KeyRange {
    let key = *random.pick(&KEYS);
    match random.index(4) {
        0 => KeyRange::single(key),
        1 => KeyRange::prefix(key),
        2 => KeyRange::new(key, [0]),
        _ => KeyRange::new(key, *random.pick(&KEYS)),
    }
}

/// Returns a random value. Occasionally it is so large that two such values do not fit into one batch of
/// events.
fn random_value(random: &mut Random) -> Value {
    let length = if random.one_in(8) { BATCH_BYTES_MAX / 2 } else { 1 };
    Value::new(vec![random.index(256) as u8; length])
}

fn random_v3_write(random: &mut Random) -> Command {
    let op = |_| match random.index(4) {
        0 => Op::Delete(KeyRange::prefix(*random.pick(&KEYS))),
        _ => Op::Put(v3::Put {
            key: random.pick(&KEYS).to_vec(),
            value: Some(random_value(random)),
            lease: Some(0),
        }),
    };
    let mut txn = Txn { success: (0..3).map(op).collect(), ..Txn::default() };
    if random.one_in(2) || txn.validate().is_err() {
        txn.success.truncate(1);
    }
    Command::V3(Box::new(Action::Txn(txn).into()))
}

fn random_library_write(random: &mut Random) -> Command {
    let count = 1 + random.index(3);
    let operation = |_| {
        let key = Key::parse(PATHS[random.index(PATHS.len())]).unwrap();
        if random.one_in(3) {
            return Operation::Delete(Delete { key, dir: true, recursive: true, condition: None });
        }
        let ttl_ms = random.one_in(3).then_some(5);
        let dir = random.one_in(8);
        let refresh = random.one_in(6);
        Operation::Put(PutCommand {
            key,
            mode: PutMode::Set,
            value: random_value(random),
            ttl_ms,
            dir,
            refresh,
            omits_value: false,
            facts: Facts::DATA,
        })
    };
    Command::Transaction(Transaction::of((0..count).map(operation).collect()))
}

/// Whether the task of the stream has to be polled.
#[derive(Default)]
struct Task(AtomicBool);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What the client knows about a watch.
struct Watch {
    request: WatchCreateRequest,
    /// Revision after which the client would resume.
    seen: Revision,
    compacted: Revision,
    fragments: Vec<Event>,
    /// The newest revision at the time the stream was last idle. Installing a snapshot resets this to `None`.
    idle_at: Option<Revision>,
}

struct Model {
    random: Random,
    limits: HistoryLimits,
    tree: Tree,
    time: u64,
    /// Keys at each revision.
    views: Vec<BTreeMap<Vec<u8>, KeyValue>>,
    /// Changes that the tree has applied, but that have not been recorded in `revisions` yet.
    unrecorded: Vec<Effect>,
    revisions: Arc<Revisions>,
    session: WatchSession,
    task: Arc<Task>,
    watches: BTreeMap<i64, Watch>,
    /// A pending request to create a watch, and the store's compacted revision when it was sent.
    creating: Option<(WatchCreateRequest, Revision)>,
    /// While a progress request is pending: the newest revision at the time it was sent.
    progress_requested_at: Option<Revision>,
    counts: BTreeMap<&'static str, usize>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut tree = Tree::new();
        let limits =
            HistoryLimits { revisions: *random.pick(&[0, 4, 20, 1_000]), ..HistoryLimits::default() };
        tree.apply_v3(Timestamp::default(), Action::Enable.into(), &mut Vec::new()).unwrap();
        let revisions = Arc::<Revisions>::default();
        revisions.replace(RevisionLog::restore(limits, 1, Vec::new()));
        Self {
            random,
            limits,
            tree,
            time: 0,
            views: vec![BTreeMap::new(); 2],
            unrecorded: Vec::new(),
            session: WatchSession::new(Arc::clone(&revisions)),
            revisions,
            task: Arc::new(Task(AtomicBool::new(true))),
            watches: BTreeMap::new(),
            creating: None,
            progress_requested_at: None,
            counts: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        match self.random.index(40) {
            0..6 => self.apply(random_v3_write),
            6..12 => self.apply(random_library_write),
            12..20 => self.revisions.record(&std::mem::take(&mut self.unrecorded), self.tree.revision()),
            20 => self.install_snapshot(),
            21 | 29..33 if self.revisions.last() == self.tree.revision() => self.check_pages(),
            22 if self.random.one_in(4) => {
                let revision = self.tree.revision() - self.random.index(5) as Revision;
                self.apply(|_| Command::V3(Box::new(Action::Compact { revision }.into())));
            }
            23..28 if self.session.accepts_input() => self.give_input(),
            28 => self.settle(),
            _ => self.poll(),
        }
    }

    /// Advances the time and applies a command. Keys that are due expire first, each in its own revision.
    fn apply(&mut self, command: impl FnOnce(&mut Random) -> Command) {
        self.time += 1;
        let time = Timestamp::new(self.time);
        while self.tree.expire_due(time, 1, &mut self.unrecorded) {
            self.take_view();
        }
        self.take_view();
        _ = self.tree.apply(time, command(&mut self.random), &mut self.unrecorded);
        self.take_view();
    }

    fn take_view(&mut self) {
        let all = KeyRange::new([0], [0]);
        if self.tree.revision() == self.views.len() as Revision {
            self.views.push(
                v3::range(self.tree.root(), &all).map(key_value).map(|kv| (kv.key.to_vec(), kv)).collect(),
            );
        }
        assert_eq!(self.tree.revision() + 1, self.views.len() as Revision);
    }

    fn install_snapshot(&mut self) {
        let mut log = RevisionLog::restore(self.limits, self.revisions.last(), self.revisions.to_vec());
        log.record(&std::mem::take(&mut self.unrecorded), self.tree.revision());
        self.revisions.replace(log);
        self.watches.values_mut().for_each(|watch| watch.idle_at = None);
    }

    /// Pages through a range at a random revision, and checks the keys and the count of each page. Some
    /// listings are abandoned, so that later ones find their bookmarks.
    fn check_pages(&mut self) {
        let mut range = random_range(&mut self.random);
        let first = self.revisions.first();
        let last = self.revisions.last();
        let at = first + self.random.index((last - first + 1) as usize) as Revision;
        let keys = KeysAt::new(&self.revisions, self.tree.root(), at);

        for _ in 0..1 + self.random.index(5) {
            let limit = 1 + self.random.index(4);
            let mut page = Vec::new();
            let walk = keys.visit(&range, |file| {
                page.push(file.clone());
                if page.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });

            let expected = self.views[at as usize].values().filter(|kv| range.contains(&kv.key));
            assert!(page.iter().map(key_value).eq(expected.clone().take(limit).cloned()));
            assert_eq!(keys.count_for_page(&range, &page), Ok(expected.count()));
            if walk.unwrap().is_continue() {
                return;
            }
            range.key = [&key_value(&page[limit - 1]).key[..], b"\0"].concat();
        }
    }

    fn give_input(&mut self) {
        let random = &mut self.random;
        let compacted = self.tree.compacted();
        let request = match random.index(8) {
            0 => WatchRequest::Cancel(WatchCancelRequest { watch_id: random.index(8) as i64 }),
            1 | 2 => WatchRequest::Progress(Empty {}),
            3 => WatchRequest::Empty,
            _ => {
                let KeyRange { key, end } = random_range(random);
                let near = self.tree.revision() + 2 - random.index(12) as Revision;
                WatchRequest::Create(WatchCreateRequest {
                    key: key.into(),
                    range_end: end.into(),
                    start_revision: *random.pick(&[0, 1, near, near]),
                    progress_notify: random.one_in(2),
                    filters: [FilterType::NoPut, FilterType::NoDelete]
                        .into_iter()
                        .filter(|_| random.one_in(5))
                        .collect(),
                    prev_kv: random.one_in(2),
                    watch_id: *random.pick(&[0, 0, 1, 3]),
                    fragment: random.one_in(2),
                })
            }
        };
        let now = self.revisions.last();
        match &request {
            WatchRequest::Create(create) => self.creating = Some((create.clone(), compacted)),
            WatchRequest::Progress(_) if self.watches.values().all(|watch| watch.seen <= now) => {
                self.progress_requested_at = Some(now);
            }
            WatchRequest::Empty => self.session.notify_progress(),
            _ => {}
        }
        self.session
            .handle(request, |_| Ok(WatchAdmission { compacted, _permit: None, _token: Arc::default() }));
        self.task.0.store(true, Ordering::Relaxed);
    }

    /// Polls the session if it was woken, or has just returned responses.
    fn poll(&mut self) {
        if self.task.0.swap(false, Ordering::Relaxed) {
            let waker = Waker::from(Arc::clone(&self.task));
            if let Poll::Ready(responses) = self.session.poll_responses(&Context::from_waker(&waker)) {
                responses.unwrap().into_iter().for_each(|response| self.receive(response.into_message()));
                waker.wake();
            }
        }
    }

    /// Polls until the session is idle, and checks that the client has then received every recorded event.
    fn settle(&mut self) {
        for _ in 0..10_000 {
            self.poll();
        }
        assert!(
            !self.task.0.load(Ordering::Relaxed) && self.session.accepts_input(),
            "the session does not become idle"
        );
        assert!(self.creating.is_none() && self.progress_requested_at.is_none(), "a request has no response");
        let last = self.revisions.last();
        for watch in self.watches.values_mut() {
            assert_eq!(watch.expected(&self.views, last).len(), 0, "a wake-up is lost");
            watch.idle_at = Some(last);
        }
    }

    fn receive(&mut self, response: WatchResponse) {
        let id = response.watch_id;
        let revision = response.header.revision;
        let kind = if response.created {
            self.receive_created(&response)
        } else if response.canceled {
            let watch = self.watches.remove(&id).unwrap();
            watch.check_end(&self.views, response.compact_revision)
        } else if id == -1 {
            assert!(self.progress_requested_at.take().is_none_or(|requested_at| revision >= requested_at));
            self.watches.values_mut().for_each(|watch| watch.advance(&self.views, revision, Vec::new()));
            "progress"
        } else {
            self.watches.get_mut(&id).unwrap().receive(&self.views, response)
        };
        *self.counts.entry(kind).or_default() += 1;
    }

    fn receive_created(&mut self, response: &WatchResponse) -> &'static str {
        let (request, compacted) = self.creating.take().unwrap();
        let is_empty =
            !request.range_end.is_empty() && *request.range_end != [0] && request.range_end <= request.key;
        let is_in_use = request.watch_id != 0 && self.watches.contains_key(&request.watch_id);
        assert_eq!(response.canceled, is_empty || is_in_use);
        if response.canceled {
            return "refused";
        }
        assert!([0, response.watch_id].contains(&request.watch_id));
        let seen =
            if request.start_revision == 0 { response.header.revision } else { request.start_revision - 1 };
        let watch = Watch { request, seen, compacted, fragments: Vec::new(), idle_at: None };
        assert!(self.watches.insert(response.watch_id, watch).is_none(), "an id is used twice");
        "created"
    }
}

type Views = [BTreeMap<Vec<u8>, KeyValue>];

impl Watch {
    fn receive(&mut self, views: &Views, response: WatchResponse) -> &'static str {
        let bytes = |kv: &KeyValue| kv.value.len();
        let bytes: usize = response
            .events
            .iter()
            .map(|event| bytes(&event.kv) + event.prev_kv.as_ref().map_or(0, bytes))
            .sum();
        let is_one_revision =
            response.events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision).count() == 1;
        assert!(
            bytes <= BATCH_BYTES_MAX
                || if self.request.fragment { response.events.len() == 1 } else { is_one_revision }
        );
        self.fragments.extend(response.events);
        if response.fragment {
            assert!(self.request.fragment);
            return "fragment";
        }
        let events = std::mem::take(&mut self.fragments);
        let kind = if events.is_empty() { "notification" } else { "events" };
        assert!(!events.is_empty() || self.request.progress_notify);
        self.advance(views, response.header.revision, events);
        kind
    }

    /// Checks that `events` are exactly the watch's unseen events up to `revision`, and marks them as seen.
    fn advance(&mut self, views: &Views, revision: Revision, mut events: Vec<Event>) {
        assert!(revision >= self.seen, "the client would go back, and get events twice");
        assert!(self.request.start_revision == 0 || self.request.start_revision >= self.compacted);
        assert!(events.is_sorted_by_key(|event| event.kv.mod_revision) && self.fragments.is_empty());
        events.sort_by_key(|event| (event.kv.mod_revision, event.kv.key.clone()));
        let expected = self.expected(views, revision);
        // Values may be too long to print.
        let brief = |kv: &KeyValue| (kv.key.clone(), kv.create_revision, kv.mod_revision, kv.version);
        let brief = |events: &[Event]| {
            Vec::from_iter(events.iter().map(|event| (brief(&event.kv), event.prev_kv.as_ref().map(brief))))
        };
        assert_eq!(brief(&events), brief(&expected));
        assert!(events == expected, "the values differ");
        self.seen = revision;
    }

    /// Checks that a watch that was canceled as compacted (`floor` is not 0) had really fallen behind the
    /// history. Returns a label for the test's statistics.
    fn check_end(&self, views: &Views, floor: Revision) -> &'static str {
        if floor == 0 {
            return "canceled";
        }
        assert!(self.seen + 1 < floor);
        if let Some(idle_at) = self.idle_at {
            let request = WatchCreateRequest { filters: Vec::new(), ..self.request.clone() };
            let unfiltered = Self { request, seen: idle_at, fragments: Vec::new(), ..*self };
            assert!(!unfiltered.expected(views, floor - 1).is_empty(), "the watch has missed nothing");
        }
        "compacted"
    }

    /// Returns the events after `seen` and up to `until`, by revision and key.
    fn expected(&self, views: &Views, until: Revision) -> Vec<Event> {
        let WatchCreateRequest { key, range_end, filters, prev_kv, .. } = &self.request;
        let range = KeyRange::new(&**key, &**range_end);
        let mut events = Vec::new();
        for revision in self.seen.max(1) + 1..=until {
            let before = &views[revision as usize - 1];
            let after = &views[revision as usize];
            let keys: std::collections::BTreeSet<_> = before.keys().chain(after.keys()).collect();
            for key in
                keys.into_iter().filter(|key| range.contains(key) && before.get(*key) != after.get(*key))
            {
                let deleted =
                    KeyValue { key: key.clone().into(), mod_revision: revision, ..KeyValue::default() };
                let (kind, filter, kv) = match after.get(key) {
                    Some(kv) => (EventType::Put, FilterType::NoPut, kv.clone()),
                    None => (EventType::Delete, FilterType::NoDelete, deleted),
                };
                let shows_previous = *prev_kv && revision > self.compacted;
                let prev_kv = if shows_previous { before.get(key).cloned() } else { None };
                if !filters.contains(&filter) {
                    events.push(Event { kind, kv, prev_kv });
                }
            }
        }
        events
    }
}

/// Prints the random seed if the test panics, so that the run can be reproduced.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn a_watch_gets_each_revision_once_whole_and_in_order(seeds: u64) {
    let mut counts = BTreeMap::<_, usize>::new();
    for seed in (0..seeds).map(Seed) {
        let mut model = Model::new(seed.0);
        for _ in 0..400 {
            model.step();
        }
        model.settle();
        for (kind, count) in &model.counts {
            *counts.entry(*kind).or_default() += count;
        }
    }
    assert_eq!(counts.len(), 8, "a kind of response never came: {counts:?}");
}

quick_and_long!(a_watch_gets_each_revision_once_whole_and_in_order, 10, 600);

/// Creates a watch on `key`. Returns the reason if it is refused, and an empty string otherwise.
fn create(session: &mut WatchSession, key: &[u8]) -> String {
    let request = WatchCreateRequest { key: key.to_vec().into(), ..WatchCreateRequest::default() };
    round_trip(session, WatchRequest::Create(request)).cancel_reason
}

fn round_trip(session: &mut WatchSession, request: WatchRequest) -> WatchResponse {
    session.handle(request, |_| Ok(WatchAdmission { compacted: -1, _permit: None, _token: Arc::default() }));
    let Poll::Ready(responses) = session.poll_responses(&Context::from_waker(Waker::noop())) else {
        panic!("a request gets its response at once");
    };
    responses.unwrap().remove(0).into_message()
}

#[test]
fn a_stream_has_limits_for_its_watches_and_their_keys() {
    for (count, key) in [(WATCHES_MAX, vec![b'k']), (2, vec![b'k'; KEY_BYTES_MAX / 2])] {
        let mut session = Model::new(0).session;
        (0..count).for_each(|_| assert_eq!(create(&mut session, &key), ""));
        assert!(create(&mut session, b"k").ends_with("bytes of keys: open another stream"));
        assert!(round_trip(&mut session, WatchRequest::Cancel(WatchCancelRequest { watch_id: 1 })).canceled);
        assert_eq!(create(&mut session, &key), "");
    }
}

#[test]
fn the_log_begins_at_revision_1_if_one_batch_enables_v3_and_writes() {
    let mut model = Model::new(0);
    (0..10).for_each(|_| model.apply(random_v3_write));
    let revisions = Revisions::default();
    revisions.record(&model.unrecorded, model.tree.revision());
    assert!(revisions.first() == 1 && revisions.last() > 1);
}

#[test]
fn a_write_wakes_only_the_watches_of_its_key() {
    let mut model = Model::new(0);
    create(&mut model.session, b"/a/b");
    for (key, wakes) in [("/a", false), ("/a/b/c", false), ("/a/b", true)] {
        model.settle();
        let put = v3::Put { key: key.into(), value: Some(Value::default()), lease: Some(0) };
        let txn = Txn { success: vec![Op::Put(put)], ..Txn::default() };
        model.apply(|_| Command::V3(Box::new(Action::Txn(txn).into())));
        model.revisions.record(&std::mem::take(&mut model.unrecorded), model.tree.revision());
        assert_eq!(model.task.0.load(Ordering::Relaxed), wakes, "{key}");
    }
}

#[test]
fn a_stream_yields_within_a_large_revision_and_then_sends_it_whole() {
    let mut model = Model::new(0);
    let request = WatchCreateRequest {
        key: "/a".into(),
        range_end: "/z".into(),
        fragment: true,
        ..WatchCreateRequest::default()
    };
    round_trip(&mut model.session, WatchRequest::Create(request));

    // In unit tests, a scan needs two steps for three events.
    let put = |key: &str| Op::Put(v3::Put { key: key.into(), value: Some(Value::default()), lease: Some(0) });
    let txn = Txn { success: vec![put("/a"), put("/b"), put("/c")], ..Txn::default() };
    model.apply(|_| Command::V3(Box::new(Action::Txn(txn).into())));
    model.revisions.record(&model.unrecorded, model.tree.revision());

    let context = Context::from_waker(Waker::noop());
    assert!(model.session.poll_responses(&context).is_pending());
    assert!(!model.session.accepts_input());

    let Poll::Ready(responses) = model.session.poll_responses(&context) else {
        panic!("the second step finishes the scan");
    };
    assert_eq!(responses.unwrap().remove(0).into_message().events.len(), 3);
}
