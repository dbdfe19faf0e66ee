//! Clients: each uses one part of the API at one member or mirror, and records the results.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::locks::Lock;
use spinney::{Error, Store};

use super::records::{Choice, Hold, Life, Outcome, Read, Revert, Span, Write};
use super::{MEMBERS, Run, TTL};
use crate::support::{Random, now};

/// Directory that the operator reverts. It has notes, locks and registrations.
const WORK: &str = "/work";
pub(super) const NOTES: &str = "/work/notes";
pub(super) const LOCK: &str = "/work/lock";
pub(super) const SEMAPHORE: &str = "/work/semaphore";
pub(super) const PERMITS: usize = 2;

/// Key to which holders of the lock write their tokens.
pub(super) const FENCED: &str = "/fenced";

/// Number of keys in each directory that clients write to.
const KEYS: u64 = 3;

/// Function that uses a store until the member stops, or until an error lets it start again.
pub(super) type Use = fn(&mut Client<'_>) -> Result<(), Error>;

/// Clients of each member.
pub(super) const ALL: &[(&str, Use)] = &[
    ("writer", write),
    ("editor", edit),
    ("holder", |client| hold(client, LOCK)),
    ("permit holder", |client| hold(client, SEMAPHORE)),
    ("registrant", register),
    ("timer", expire),
    ("operator", operate),
];

/// Settings in `/app`. Guards keep `low` from exceeding `high`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct App {
    mode: u64,
    count: u64,
    low: u64,
    high: u64,
    stamps: BTreeMap<String, u64>,
}

pub(super) struct Client<'a> {
    run: &'a Run,
    name: &'static str,
    member: usize,
    store: Store,
    /// Number of restarts of the member before `store` was opened.
    restarts: u64,
    random: &'a mut Random,
}

/// Writes the keys that exist throughout a run.
pub(super) fn prepare(store: &Store) -> Result<(), Error> {
    let numbers = ["mode", "count", "low", "high"].map(|name| format!("/app/{name}"));
    let others = ["/app/stamps", "/data", NOTES].map(|dir| (0..KEYS).map(move |key| format!("{dir}/k{key}")));
    let keys = numbers.into_iter().chain(others.into_iter().flatten());
    keys.fold(store.txn(), |transaction, key| transaction.set(key, 0)).commit().map(drop)
}

/// Runs a client with the current store of its member, again and again.
pub(super) fn repeat(run: &Run, name: &'static str, member: usize, mut random: Random, client: Use) {
    while !run.is_over.load(Ordering::SeqCst) {
        let restarts = run.restarts[member].load(Ordering::SeqCst);
        let store = run.store(member);
        if client(&mut Client { run, name, member, store, restarts, random: &mut random }).is_err() {
            sleep(Duration::from_millis(20));
        }
    }
}

/// Returns a number that no other call returns.
fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Client<'_> {
    /// Waits for up to `pause_ms`. Returns whether the run continues with this store.
    fn continues(&mut self, pause_ms: u64) -> bool {
        sleep(Duration::from_millis(self.random.below(pause_ms)));
        self.is_current() && !self.run.is_over.load(Ordering::SeqCst)
    }

    /// Whether the member has not restarted since this client began.
    fn is_current(&self) -> bool {
        self.run.restarts[self.member].load(Ordering::SeqCst) == self.restarts
    }

    /// Minimum TTL of locks and leases. On a mirror, it has to outlast a change of the member, too.
    fn ttl(&self) -> Duration {
        if self.member < MEMBERS { TTL } else { TTL + Duration::from_secs(3) }
    }

    fn note_success(&self) {
        *self.run.rounds.lock().unwrap().entry((self.name, self.member)).or_default() += 1;
    }

    fn any_name(&mut self) -> String {
        format!("k{}", self.random.below(KEYS))
    }

    /// Records that `write` sets `key` to a unique value.
    fn write<T>(&self, key: String, write: impl FnOnce(&str, u64) -> Result<T, Error>) -> Result<T, Error> {
        let (value, began) = (unique(), now());
        let result = write(&key, value);
        let (outcome, span) = (Outcome::of(&result), Span::since(began));
        self.run.record(|records| records.writes.push(Write { key, value, span, outcome }));
        result
    }
}

fn write(client: &mut Client<'_>) -> Result<(), Error> {
    while client.continues(60) {
        let key = format!("/data/{}", client.any_name());
        if client.random.one_in(3) {
            let began = now();
            let value = client.store.get_latest(&key)?.parse().unwrap();
            let span = Span::since(began);
            client.run.record(|records| records.reads.push(Read { key, span, value }));
        } else {
            client.write(key, |key, value| client.store.set(key, value))?;
            client.note_success();
        }
    }
    Ok(())
}

fn edit(client: &mut Client<'_>) -> Result<(), Error> {
    let check = |app: &App| if app.low <= app.high { Ok(()) } else { Err("low exceeds high".to_owned()) };
    let app = client.store.settings::<App>("/app").check(check).guard().start().wait()?;
    while client.continues(120) {
        let (name, number) = (client.any_name(), client.random.below(4));
        let is_success = match client.random.below(6) {
            0 => client.store.set("/app/low", number).is_ok(),
            1 => app.update(move |app| app.high = number).wait().is_ok(),
            2 => {
                let key = format!("/app/stamps/{name}");
                let stamp = move |app: &mut App, value| {
                    app.count += 1;
                    app.stamps.insert(name.clone(), value);
                };
                client.write(key, |_, value| app.update(move |app| stamp(app, value)).wait()).is_ok()
            }
            _ => {
                let (mode, began) = (number % 2, now());
                let result = app.update(move |app| app.mode = mode).wait();
                let choice = result.map(|index| Choice { mode, span: Span::since(began), index });
                choice.map(|choice| client.run.record(|records| records.choices.push(choice))).is_ok()
            }
        };
        if is_success {
            client.note_success();
        }
    }
    if client.is_current() {
        client.run.wait_until("the active settings are the stored ones", || {
            let stored = client.store.get_latest("/app").map(|node| node.deserialize::<App>().unwrap());
            stored.is_ok_and(|stored| check(&stored).is_err() || stored == *app.load())
        });
    }
    Ok(())
}

fn hold(client: &mut Client<'_>, directory: &'static str) -> Result<(), Error> {
    let mut former: Option<Lock> = None;
    let fence =
        |store: &Store, lock: &Lock| store.txn().check_held(lock).set(FENCED, lock.token().get()).commit();
    while client.continues(100) {
        let store = client.store.clone();
        let builder =
            if directory == LOCK { store.lock(LOCK) } else { store.semaphore(directory, PERMITS as _) };
        let (builder, began) = (builder.ttl(client.ttl()), now());
        let lock = match client.random.one_in(4) {
            true => builder.try_acquire().wait()?,
            false => builder.acquire().wait_timeout(2 * TTL)?,
        };
        if let Some(former) = former.as_ref().filter(|_| directory == LOCK) {
            // The checker finds the token, if this is not refused.
            let _ = fence(&store, former);
        }
        let Some(lock) = lock else { continue };
        let acquiring = Span::since(began);
        let held = work(client, &lock, || directory != LOCK || fence(&store, &lock).is_ok());
        let (member, key, token) = (client.member, lock.key().clone(), lock.token());
        client
            .run
            .record(|records| records.holds.push(Hold { member, directory, key, token, acquiring, held }));
        if lock.is_held() {
            client.note_success();
        } else {
            former = Some(lock);
        }
    }
    Ok(())
}

/// Holds `lock` for a few successful steps, or until it is lost. Returns when it was certainly held.
fn work(client: &mut Client<'_>, lock: &Lock, step: impl Fn() -> bool + Sync) -> Option<Span> {
    let (steps, is_held) = (1 + client.random.below(3), lock.is_held());
    let (began, mut held) = (now(), None);
    let can_work = || step() && client.store.latest().wait().is_ok();
    thread::scope(|scope| {
        // A step may wait for a timeout. The lock is observed meanwhile, up to the moment of its loss.
        let worker = scope.spawn(|| {
            let mut done = 0;
            while done < steps && lock.is_held() {
                done += u64::from(can_work());
                sleep(Duration::from_millis(30));
            }
        });
        while is_held && !worker.is_finished() {
            let ended = now();
            if lock.is_held() {
                held = Some(Span { began, ended });
            }
            sleep(Duration::from_millis(10));
        }
    });
    held
}

/// Changes a registration from two threads at once. In the end the key must be there, whatever has happened.
fn register(client: &mut Client<'_>) -> Result<(), Error> {
    let key = format!("{WORK}/services/{}", unique());
    let here = client.store.announce(&key, 0, client.ttl())?;
    while client.continues(300) {
        let results = thread::scope(|scope| {
            [(); 2].map(|()| scope.spawn(|| here.set(unique()).wait())).map(|setter| setter.join().unwrap())
        });
        if results.iter().all(Result::is_ok) {
            client.note_success();
        }
    }
    if client.is_current() {
        sleep(TTL);
        client.run.wait_until("a registration is there", || client.store.get_latest(&key).is_ok());
    }
    Ok(())
}

/// Writes keys with a TTL, and records when each is gone.
fn expire(client: &mut Client<'_>) -> Result<(), Error> {
    let (store, mut living) = (client.store.clone(), VecDeque::new());
    let mut write = None;
    while client.continues(40) {
        match write.take() {
            None if client.random.one_in(6) => {
                let (key, began) = (format!("/timers/{}", unique()), now());
                write = Some((store.put(&key).ttl(TTL).submit(), key, began));
            }
            Some((pending, key, began)) if pending.is_done() => {
                living.extend(pending.wait().ok().map(|_| (key, began)));
            }
            unfinished => write = unfinished,
        }
        while let Some((key, began)) = living.front()
            && matches!(store.get(key), Err(Error::KeyNotFound { .. }))
        {
            let life = Life { ttl: TTL, span: Span::since(*began) };
            client.run.record(|records| records.lives.push(life));
            client.note_success();
            living.pop_front();
        }
    }
    Ok(())
}

/// Edits notes, takes the lock away from its holder, and reverts the directory with both.
fn operate(client: &mut Client<'_>) -> Result<(), Error> {
    while client.continues(600) {
        let key = format!("{NOTES}/{}", client.any_name());
        let target = client.store.set(&key, unique())?.index();
        if client.random.one_in(6)
            && let Some(holder) = client.store.list(LOCK).unwrap_or_default().first()
        {
            client.run.record(|records| records.taken_away.push(holder.key().clone()));
            let _ = client.store.delete(holder.key());
        }
        client.continues(200);
        client.store.set(&key, unique())?;
        let changes = client.store.revert(WORK, target).wait()?;
        client.run.record(|records| records.reverts.push(Revert { target, changes }));
        client.note_success();
    }
    Ok(())
}
