//! Uses each tool on a [`World`], and checks the laws.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use spinney::error::ErrorKind;
use spinney::queue::Task;
use spinney::{Edit, Error, Index, Store};

use super::world::{
    Account, Class, EDITS, Files, HOUR, SECRET_WORD, Served, World, assert_roles, copied_tasks, drain,
    queue_of,
};
use super::{Kind, Tool};
use crate::support::{backup_of, directory, wait_until};

/// A key of data that expires between the moment that a tool goes back to and the use of that tool.
const SHORT_LIVED: &str = "/shop/withttl/short";

impl Tool {
    pub(super) fn check(self, world: World) {
        match self {
            Self::History => history(world),
            Self::Undo => undo(world),
            Self::Revert => revert(world),
            Self::ExportAndImport => export_and_import(world),
            Self::RestorePrefix => restore_prefix(world),
            Self::RestoreWhole => restore_whole(world),
            Self::CutOffMirror => cut_off_mirror(world),
            Self::FullStore => full_store(world),
        }
    }
}

/// What the world was at one index.
struct Earlier {
    index: Index,
    data: Files,
    tasks: Vec<u64>,
    /// All tasks with their states, also the delayed and failed ones.
    listed: Vec<Task<Account>>,
    tokens: BTreeMap<u64, Index>,
}

impl Earlier {
    fn of(world: &World) -> Self {
        let mut data = world.files(Class::Data);
        data.0.remove(SHORT_LIVED);
        Self {
            index: world.store.index(),
            data,
            tasks: world.tasks.clone(),
            listed: copied_tasks(&world.store),
            tokens: world.tokens.clone(),
        }
    }
}

/// Writes [`SHORT_LIVED`], and edits it once.
fn write_short_lived(store: &Store) {
    let ttl = Duration::from_millis(300);
    let first = store.txn().put(SHORT_LIVED, |put| put.value("new").ttl(ttl));
    first.put(SHORT_LIVED, |put| put.value("sent").ttl(ttl).if_value("new")).commit().unwrap();
}

fn wait_for_short_lived(store: &Store) {
    wait_until("the key expires", || store.get(SHORT_LIVED).is_err());
}

fn edits_after(store: &Store, dir: &str, index: Index) -> Vec<Edit> {
    store.edits(dir).wait().unwrap().into_iter().filter(|edit| edit.index > index).collect()
}

fn history(mut world: World) {
    let start = world.store.index().to_string();
    for _ in 0..60 {
        let kind = *world.random.pick(Kind::ALL);
        let (index, before) = (world.store.index(), world.files(Class::Data));
        world.step(kind);
        let edits = edits_after(&world.store, "/shop", index);
        let listed = Vec::from_iter(edits.iter().flat_map(|edit| &edit.changes).map(|change| change.key()));

        let after = world.files(Class::Data);
        let changed =
            before.0.keys().chain(after.0.keys()).filter(|key| before.0.get(*key) != after.0.get(*key));
        for key in changed {
            assert!(listed.iter().any(|listed| key.starts_with(listed.as_str())), "the history lacks {key}");
        }
        assert!(kind.class() != Class::KeptAlive || edits.is_empty(), "{kind:?} has made {edits:?}");
    }

    world.store.remove(Kind::Secrets.dir()).recursive().send().unwrap();
    world.served.masked(&["history", "/shop"]);
    world.served.masked(&["diff", "/shop", "--from", &start]);
    world.served.masked(&["tree", "/shop", "--at", &start]);
    let (_, preview, _) = world.served.run(&["revert", "/shop", "--to", &start, "--dry-run"]);
    assert!(preview.contains("[secret]") && !preview.contains(SECRET_WORD), "{preview}");
    assert!(world.served.run(&["history", "--reveal", "/shop"]).1.contains(SECRET_WORD));

    // A quiet directory, and a quiet table.
    let index = world.store.index();
    world.store.set("/quiet/port", 80).unwrap();
    world.store.table("/tenants").unwrap().insert("acme", &5).wait().unwrap();
    let flood = *world.random.pick(&[Kind::Queue, Kind::FieldTable, Kind::WithTtl]);
    for number in 0..EDITS as u64 * 3 / 2 {
        let (name, store) = (number.to_string(), &world.store);
        match flood {
            Kind::Queue => {
                let (queue, results) =
                    (store.queue::<u64>("/work").unwrap(), store.table::<u64>("/results").unwrap());
                queue.push(&number).wait().unwrap();
                let claim = queue.claim().wait().unwrap();
                store
                    .transact(|txn| txn.finish(&claim).and_then(|()| txn.insert(&results, &name, &number)))
                    .wait()
                    .unwrap();
            }
            Kind::FieldTable => {
                store.table(format!("/carts/{name}")).unwrap().insert("item", &number).wait().unwrap()
            }
            _ => drop(store.put(format!("/session-{name}")).value(number).ttl(HOUR).send().unwrap()),
        }
    }
    for dir in ["/quiet", "/tenants"] {
        let edits = edits_after(&world.store, dir, index);
        world
            .store
            .undo(edits.first().unwrap_or_else(|| panic!("{flood:?} has pushed out {dir}")))
            .wait()
            .unwrap();
        assert!(world.store.get(dir).is_err());
    }
}

fn undo(mut world: World) {
    // Each edit of data can be undone, from the newest to the oldest, whatever other programs do meanwhile.
    let mut steps = Vec::new();
    for _ in 0..40 {
        let kind = *world.random.pick(Kind::ALL);
        let earlier = Earlier::of(&world);
        world.step(kind);
        if kind.class() == Class::Data {
            steps.push((edits_after(&world.store, "/shop", earlier.index), earlier));
        }
    }
    let others = [Class::KeptAlive, Class::Queue].map(|class| world.files(class));
    for (edits, earlier) in steps.iter().rev() {
        for edit in edits.iter().rev() {
            world.store.undo(edit).wait().unwrap_or_else(|error| panic!("{error}: {edit:?}"));
        }
        world.files(Class::Data).assert_is(&earlier.data, "after an undo");
    }
    assert_eq!([Class::KeptAlive, Class::Queue].map(|class| world.files(class)), others);

    // An undo that conflicts in one key changes no other.
    let index = world.store.index();
    world
        .store
        .txn()
        .set("/shop/plain/x", 1)
        .put("/shop/withttl/x", |put| put.value(1).ttl(HOUR))
        .commit()
        .unwrap();
    world.store.put("/shop/withttl/x").value(2).ttl(HOUR).send().unwrap();
    let data = world.files(Class::Data);
    let refused = world.store.undo(&edits_after(&world.store, "/shop", index)[0]).wait();
    assert!(
        matches!(refused, Err(Error::CompareFailed { .. })) && world.files(Class::Data) == data,
        "{refused:?}"
    );

    // After the removal of everything, the data and the tasks return, and nothing that a process or a TTL has ended.
    write_short_lived(&world.store);
    let earlier = Earlier::of(&world);
    world.store.remove("/shop").recursive().send().unwrap();
    let removal = edits_after(&world.store, "/shop", earlier.index).remove(0);
    let expired = removal.time.after(Duration::from_millis(301));
    wait_until("the key would have expired", || world.store.now() > expired);
    world.served.masked(&["undo", &removal.index.to_string()]);

    world.files(Class::Data).assert_is(&earlier.data, "after the undo of the removal");
    let alive = world.files(Class::KeptAlive);
    assert!(alive.0.keys().all(|key| key.starts_with(&Kind::Registration.dir())), "{alive:?}");
    assert_claims_are_valid_or_lost(&mut world);
    assert_is_whole_copy(&world.served, &earlier);
}

fn revert(mut world: World) {
    write_short_lived(&world.store);
    let earlier = Earlier::of(&world);
    world.work(30);
    world.hold_a_claim();
    wait_for_short_lived(&world.store);

    let index = earlier.index.to_string();
    assert_restores_only_data(&world, &earlier, &["revert", "/shop", "--to", &index]);
    let part = world.store.revert(format!("{}/tasks", Kind::Queue.dir()), earlier.index).wait();
    assert!(part.is_err(), "a part of a queue is reverted: {part:?}");

    world.store.revert(Kind::Queue.dir(), earlier.index).wait().unwrap();
    assert_eq!(copied_tasks(&world.store), earlier.listed);
    let finished = assert_claims_are_valid_or_lost(&mut world);
    let left = Vec::from_iter(earlier.tasks.iter().copied().filter(|task| !finished.contains(task)));
    assert_eq!(drain(&world.store, &world.tokens), left);
    assert_is_drained(&world.store);
}

fn export_and_import(mut world: World) {
    let scratch = directory();
    let file = scratch.path().join("shop.json");
    let earlier = Earlier::of(&world);
    let (code, exported, error) = world.served.run(&["export", "--all", "/shop"]);
    assert!(code == 0 && exported.contains(SECRET_WORD), "{error}");
    std::fs::write(&file, exported).unwrap();
    world.work(30);
    world.push();

    let import = ["import", "--yes", "--prune", "--no-verify", "/shop", file.to_str().unwrap()];
    assert_restores_only_data(&world, &earlier, &import);
    assert_copies_to_new_store(&earlier, &import);
}

fn restore_prefix(mut world: World) {
    let scratch = directory();
    let file = scratch.path().join("shop.snap");
    write_short_lived(&world.store);
    let earlier = Earlier::of(&world);
    std::fs::write(&file, backup_of(&world.store)).unwrap();
    world.work(30);
    world.push();
    wait_for_short_lived(&world.store);

    let restore = [
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--prefix",
        "/shop",
        "--yes",
        "--prune",
        "--no-verify",
    ];
    // A restore keeps the newer keys with a TTL, even with `--prune`.
    for (key, (_, deadline)) in world.files(Class::Data).0 {
        let entry = key.strip_suffix("/Paid/seats").unwrap_or(&key);
        if deadline.is_some() || world.store.get(entry).unwrap().deadline().is_some() {
            world.store.remove(entry).recursive().send().unwrap();
        }
    }
    assert_restores_only_data(&world, &earlier, &restore);
    assert_copies_to_new_store(&earlier, &restore);
}

fn restore_whole(mut world: World) {
    write_short_lived(&world.store);
    let (mut earlier, alive) = (Earlier::of(&world), world.files(Class::KeptAlive));
    let backup = backup_of(&world.store);
    // The tokens in the restored store must also exceed those that the backup has never seen.
    (0..5).for_each(|_| world.hold_a_claim());
    earlier.tokens = world.tokens.clone();
    wait_for_short_lived(&world.store);

    let scratch = directory();
    Store::restore(&backup[..], scratch.path().join("data")).unwrap();
    let restored = Served::new(Store::open(scratch.path().join("data")).unwrap());
    Files::of(&restored.store, Class::Data).assert_is(&earlier.data, "after a restore");
    Files::of(&restored.store, Class::KeptAlive)
        .assert_is(&alive, "the holders get time to renew their keys");

    // Instead of waiting for the workers of the old store to expire.
    restored.store.remove(format!("{}/workers", Kind::Queue.dir())).recursive().send().unwrap();
    assert_is_whole_copy(&restored, &earlier);
}

fn cut_off_mirror(mut world: World) {
    const TTL: Duration = Duration::from_secs(3);
    let mirror = Store::connect([&world.served.url]).unwrap();
    world.work(20);

    // The TTLs of these keys run out while the mirror is cut off.
    let store = &world.store;
    let put = |name| store.put(format!("/logins/{name}")).ttl(TTL);
    let logins = store.table::<u32>("/logins").unwrap().with_ttl(TTL);
    logins.insert("inserted", &1).wait().unwrap();
    logins.update("updated", |count| *count = Some(1)).wait().unwrap();
    logins.update("updated", |count| *count = Some(2)).wait().unwrap();
    for name in ["edited", "refreshed", "swapped"] {
        put(name).value(1).send().unwrap();
    }
    // A machine that stalls for the whole TTL lets keys expire at the member, which the law below allows for.
    _ = put("edited").value(2).if_value(1).send();
    _ = put("refreshed").refresh().send();
    _ = put("swapped").value(1).if_value(1).send();
    let _registration = store.announce("/logins/announced", 1, TTL).unwrap();
    mirror.latest().wait().unwrap();
    drop(world.served.server.take());

    for class in [Class::Data, Class::KeptAlive, Class::Queue] {
        assert!(Files::of(&mirror, class).0.keys().eq(world.files(class).0.keys()), "{class:?}");
    }
    assert_roles(&mirror);

    let reader = mirror.table::<u32>("/logins").unwrap();
    let overdue = store.now().after(TTL + Duration::from_secs(1));
    wait_until("all deadlines have passed", || mirror.now() > overdue);
    for name in ["inserted", "updated", "edited"] {
        wait_until(format!("the mirror stops serving {name}"), || !matches!(reader.get(name), Ok(Some(_))));
    }
    for name in ["refreshed", "swapped", "announced"] {
        assert!(reader.get(name).is_ok(), "the outage has removed {name}");
    }
}

fn full_store(mut world: World) {
    (0..20).for_each(|_| world.push());
    let mirror = Store::connect([&world.served.url]).unwrap();
    let worker = if world.random.one_in(2) { mirror } else { world.store.clone() };
    let (queue, inbox) = (queue_of(&worker), worker.table::<Account>("/inbox").unwrap());
    inbox.insert(&"long name".repeat(100), &Account::new(9_999)).wait().unwrap();
    let filler = world.store.table::<String>("/filler").unwrap();
    let fill = || {
        let refusal = (0..10_000)
            .find_map(|number: u32| filler.insert(&number.to_string(), &"x".repeat(300)).wait().err());
        assert_eq!(refusal.expect("the store gets full").kind(), ErrorKind::NoSpace);
    };
    fill();

    // Writes that do not make the tree larger.
    filler.insert("0", &"y".repeat(300)).wait().unwrap();
    [Kind::Renewed, Kind::Registration, Kind::Settings].into_iter().for_each(|kind| world.step(kind));
    let moved = worker.transact(|txn| {
        txn.remove(&inbox, &"long name".repeat(100))?;
        txn.push(&queue, &Account::new(9_999))
    });
    moved.wait().unwrap();
    world.tasks.push(9_999);

    // Other programs take whatever space a finished task leaves.
    let finished = assert_claims_are_valid_or_lost(&mut world);
    let results = worker.table::<u64>("/filler").unwrap();
    for number in world.tasks.iter().filter(|task| !finished.contains(task)) {
        fill();
        let claim = queue.claim().wait().unwrap();
        assert_eq!(claim.task().number, *number);
        worker
            .transact(|txn| {
                txn.finish(&claim).and_then(|()| txn.insert(&results, &format!("r{number}"), number))
            })
            .wait()
            .unwrap();
    }
    assert_is_drained(&worker);
}

/// Checks that only delayed and failed tasks are left.
#[track_caller]
fn assert_is_drained(store: &Store) {
    let counts = queue_of(store).counts().unwrap();
    assert_eq!(counts.ready + counts.running, 0, "{counts:?}");
}

/// Runs a command that takes `/shop` back. It must leave the queue and the keys that are kept alive alone, and name the queue.
#[track_caller]
fn assert_restores_only_data(world: &World, earlier: &Earlier, words: &[&str]) {
    let others = [Class::KeptAlive, Class::Queue].map(|class| world.files(class));
    let shown = world.served.masked(words);
    assert!(shown.contains(&Kind::Queue.dir()), "{words:?} does not name the queue: {shown}");
    world.files(Class::Data).assert_is(&earlier.data, words[0]);
    assert_eq!([Class::KeptAlive, Class::Queue].map(|class| world.files(class)), others, "{words:?}");
    assert!(world.lock.as_ref().unwrap().is_held());
    assert_roles(&world.store);
}

#[track_caller]
fn assert_copies_to_new_store(earlier: &Earlier, words: &[&str]) {
    let target = Served::new(Store::in_memory());
    target.masked(words);
    Files::of(&target.store, Class::Data).assert_is(&earlier.data, "in a new store");

    // `export --all` serves to move a whole store, whose clients go on to renew their keys. Even then, no lock is copied.
    for (key, (_, deadline)) in Files::of(&target.store, Class::KeptAlive).0 {
        assert!(
            words[0] == "import" && deadline.is_some() && !key.starts_with(&Kind::Lock.dir()),
            "{key} was copied"
        );
        target.store.delete(key).unwrap();
    }
    assert_is_whole_copy(&target, earlier);
}

/// Checks that the secrets in `copy` are masked, and that its queue is a queue, with all tasks in their order and states, and none of them held.
#[track_caller]
fn assert_is_whole_copy(copy: &Served, earlier: &Earlier) {
    assert_roles(&copy.store);
    copy.masked(&["tree", "/shop"]);
    copy.masked(&["history", "/shop"]);

    assert_eq!(copied_tasks(&copy.store), earlier.listed);
    let index = copy.store.index();
    copy.queue().push(&Account::new(1)).wait().unwrap();
    assert_eq!(drain(&copy.store, &earlier.tokens), [&earlier.tasks[..], &[1]].concat());
    copy.store.revert("/shop", index).wait().unwrap();
    assert_is_drained(&copy.store);
}

/// Ends all claims. Each can be finished, or its worker learns that it is lost. Returns the numbers of the finished tasks.
fn assert_claims_are_valid_or_lost(world: &mut World) -> BTreeSet<u64> {
    let mut finished = BTreeSet::new();
    for claim in world.claims.drain(..) {
        match world.store.transact(|txn| txn.finish(&claim)).wait() {
            Ok(()) => finished.extend([claim.task().number]),
            Err(Error::LeaseLost { .. }) => {
                wait_until("the worker learns of the loss", || !claim.lock().is_held())
            }
            Err(error) => panic!("{error}"),
        }
    }
    finished
}
