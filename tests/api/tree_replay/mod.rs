//! Replays the steps of a recorded case on a tree with a clock.

mod request;
mod response;
mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use request::ParsedRequest;
use response::Response;
use serde_json::Value;
use spinney::internals::tree::{Command, Delete, Effect, Put, PutMode, Tree, TreeError};
use spinney::{Index, Key, Timestamp};
use watch::{History, Watch};

use crate::support::recorded::{expected, seconds};

/// Tree with its watches and clock: the state behind an HTTP server.
pub(crate) struct Replay {
    tree: Tree,
    now: Timestamp,
    history: History,
    watches: BTreeMap<String, Watch>,
}

/// Clock of the replay. It does not move during a request.
#[derive(Clone)]
struct LogClock(Timestamp);

/// Values for the placeholders of a case.
type Expected = expected::Expected<LogClock>;

impl expected::Clock for LogClock {
    fn is_ttl(&self, ttl: i64, left: i64) -> bool {
        left == ttl || ttl > 1 && left == ttl - 1
    }

    fn is_moment(&self, value: &Value, ahead: Option<f64>) -> bool {
        let wanted = ahead.map(|ahead| self.0.after(Duration::from_secs_f64(ahead)).get());
        value.as_u64().is_some_and(|moment| wanted.is_none_or(|wanted| wanted == moment))
    }
}

/// Maximum time that a recorded step waits.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Duration of a request, so that no two requests have the same time.
const REQUEST: Duration = Duration::from_millis(1);

impl Replay {
    pub(crate) fn new() -> Self {
        let now = Timestamp::new(1_700_000_000_000);
        Self { tree: Tree::new(), now, history: History::default(), watches: BTreeMap::new() }
    }

    /// Creates a replay whose tree has had more changes than the history keeps, and has other keys and
    /// timers.
    pub(crate) fn with_earlier_changes() -> Self {
        let mut replay = Self::new();
        for n in 0..1200u32 {
            let put = Put {
                key: Key::parse(&format!("/past/{}/{}", n % 7, n % 50)).expect("a key"),
                mode: PutMode::Set,
                value: spinney::internals::tree::Value::new(n.to_string().as_bytes()),
                ttl_ms: (n % 3 == 0).then_some(1_000_000_000 + u64::from(n)),
                dir: false,
                refresh: false,
            };
            replay.apply(Command::Put(put)).expect("the path leads through no file");
        }
        replay
    }

    /// Replays the given steps of a case and removes its keys. Returns the differences.
    pub(crate) fn case(&mut self, case: &Value, steps: &[usize]) -> Vec<String> {
        self.remove(case["dir"].as_str());
        let mut expected = Expected::new(self.tree.index().get(), Value::Null, LogClock(self.now));
        let mut problems = Vec::new();
        for &number in steps {
            let step = &case["steps"][number];
            if let Err(problem) = self.step(step, &mut expected) {
                problems.push(format!("step {number}: {problem}\n    {}", step["request"]));
            }
        }
        self.watches.clear();
        self.remove(case["dir"].as_str());
        for name in case["cleanup"].as_array().into_iter().flatten() {
            self.remove(name.as_str().map(|name| expected.fill(name)).as_deref());
        }
        problems
    }

    fn step(&mut self, step: &Value, expected: &mut Expected) -> Result<(), String> {
        let field = |name| step[name].as_str();
        if let Some(name) = field("open") {
            self.open(name, step, expected)
        } else if let Some(times) = step["repeat"].as_u64() {
            (0..times).try_for_each(|_| match self.request(&step["request"], expected)?.status {
                200 | 201 => Ok(()),
                status => Err(format!("status {status} in a repeated request")),
            })
        } else if step.get("request").is_some() {
            let response = self.request(&step["request"], expected)?;
            compare(&response, &step["response"], expected)
        } else if let Some(name) = field("expect") {
            self.expect(name, step, expected)
        } else if let Some(name) = field("quiet") {
            self.pass(seconds(&step["for"]));
            let watch = &self.watches[name];
            let is_quiet = watch.events.is_empty() && !watch.is_complete();
            if is_quiet { Ok(()) } else { Err(format!("{name} is not quiet: {:?}", watch.events)) }
        } else if let Some(name) = field("close") {
            self.watches.remove(name).map(|_| ()).ok_or_else(|| format!("no watch {name}"))
        } else if let Some(path) = field("gone") {
            let key = request::key_of(&expected.fill(path));
            self.pass_until(|replay| replay.tree.get(&key).is_err())
        } else if step.get("sleep").is_some() {
            self.pass(seconds(&step["sleep"]));
            Ok(())
        } else {
            Err("unknown kind of step".to_owned())
        }
    }

    /// Returns the response to a request that does not wait for a later change.
    fn request(&mut self, request: &Value, expected: &mut Expected) -> Result<Response, String> {
        let parsed = self.receive(request, expected);
        Ok(match parsed {
            Err(bad) => response::bad_request(&bad),
            Ok(ParsedRequest::Get { key, recursive }) => match self.tree.get(&key) {
                Ok(node) => response::read(node, recursive, self.now, self.tree.index()),
                Err(refused) => response::refused(&refused),
            },
            Ok(ParsedRequest::Watch(params)) => match Watch::open(params.clone(), &self.history) {
                Ok(watch) => {
                    let change = watch.events.front().ok_or("the request waits for a later change")?;
                    Response { status: 200, index: self.tree.index(), body: response::event(change) }
                }
                Err(start) => response::outdated(start, params.since, self.tree.index()),
            },
            Ok(ParsedRequest::Write { command, no_value }) => match self.apply(command) {
                Ok(effect) => response::change(&effect.change, self.tree.index(), no_value),
                Err(refused) => response::refused(&refused),
            },
        })
    }

    /// Parses a request after filling in its placeholders. Moves the clock by the duration of a request.
    fn receive(
        &mut self,
        request: &Value,
        expected: &mut Expected,
    ) -> Result<ParsedRequest, request::BadRequest> {
        self.pass(REQUEST);
        expected.clock.0 = self.now;
        request::parse(&expected.fill_all(request))
    }

    fn open(&mut self, name: &str, step: &Value, expected: &mut Expected) -> Result<(), String> {
        let Ok(ParsedRequest::Watch(params)) = self.receive(&step["request"], expected) else {
            return Err("is not a watch".to_owned());
        };
        let watch =
            Watch::open(params, &self.history).map_err(|start| format!("the history starts at {start}"))?;
        self.watches.insert(name.to_owned(), watch);
        let head = Response { status: 200, index: self.tree.index(), body: Value::Null };
        compare(&head, &step["response"], expected)
    }

    fn expect(&mut self, name: &str, step: &Value, expected: &mut Expected) -> Result<(), String> {
        for wanted in step["events"].as_array().expect("a list of events") {
            self.pass_until(|replay| !replay.watches[name].events.is_empty())?;
            let change = self.watches.get_mut(name).and_then(|watch| watch.events.pop_front());
            let change = change.expect("waited for above");
            expected.clock.0 = change.time;
            expected.compare(wanted, &response::event(&change), "event")?;
        }
        let watch = &self.watches[name];
        match step["end"].as_bool() {
            Some(true) if !watch.is_complete() => Err("the response is not complete".to_owned()),
            Some(true) if !watch.events.is_empty() => Err(format!("unexpected events: {:?}", watch.events)),
            _ => Ok(()),
        }
    }

    /// Moves the clock as a member does: it wakes when the tree says so, refines the timers, and expires
    /// nodes that are due.
    fn pass(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while let Some(wake) = self.tree.next_wake().filter(|&wake| wake <= end) {
            self.now = self.now.max(wake);
            self.tree.refine_timers(self.now, usize::MAX);
            if self.tree.next_wake().is_some_and(|wake| wake <= self.now) {
                self.run(Command::Expire).expect("expiry never fails");
            }
        }
        self.now = end;
    }

    /// Moves the clock from one deadline to the next until `there` is true.
    fn pass_until(&mut self, there: impl Fn(&Self) -> bool) -> Result<(), String> {
        let give_up = self.now.after(WAIT_MAX);
        while !there(self) {
            let wake = self
                .tree
                .next_wake()
                .filter(|&wake| wake <= give_up)
                .ok_or("the expected state is not reached")?;
            self.pass(wake.since(self.now));
        }
        Ok(())
    }

    /// Runs a command that makes one change, and returns its effect.
    fn apply(&mut self, command: Command) -> Result<Effect, TreeError> {
        self.run(command).map(|mut own| own.pop().expect("the command makes one change"))
    }

    /// Runs a command and informs the watches. Returns its effects without those of expired nodes.
    fn run(&mut self, command: Command) -> Result<Vec<Effect>, TreeError> {
        let (before, mut effects) = (self.tree.index(), Vec::new());
        let outcome = self.tree.apply(self.now, command, &mut effects);
        for (effect, expected) in effects.iter().zip(before.get() + 1..) {
            assert_eq!(effect.change.index(), Index::new(expected), "indexes have no gaps");
            self.history.push(effect.change.clone());
            for watch in self.watches.values_mut() {
                watch.push(effect);
            }
        }
        assert_eq!(self.tree.index().get(), before.get() + effects.len() as u64);
        outcome.map(|own| effects.split_off(own))
    }

    fn remove(&mut self, name: Option<&str>) {
        if let Some(name) = name {
            let key = Key::parse(name).expect("a key");
            // The key may not exist.
            let _ = self.run(Command::Delete(Delete { key, dir: true, recursive: true, condition: None }));
        }
    }
}

/// Compares status, index and body. HTTP framing is tested elsewhere.
fn compare(response: &Response, recorded: &Value, expected: &mut Expected) -> Result<(), String> {
    expected.compare(&recorded["status"], &response.status.into(), "status")?;
    let headers = recorded["headers"].as_object().expect("headers");
    let index = headers.get("@node").or(headers.get("@error")).ok_or("no index was recorded")?;
    let wanted = Index::new(expected.index(index));
    if response.index != wanted {
        return Err(format!("index: expected {wanted}, got {}", response.index));
    }
    match recorded.get("json") {
        Some(wanted) => expected.compare(wanted, &response.body, "body"),
        None => Ok(()),
    }
}
