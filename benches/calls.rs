//! The wall time of each call of the library beside its floor, which is the raw calls that it needs.
//!
//! Run it with `cargo bench --bench calls --features testing,http`. Each group is a kind of store, and has each call with
//! a small and a large input, blocking and awaited. [`shared::harness`] describes the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod shared;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use shared::Result;
use shared::harness::{Bench, Effort, Suite};
use shared::table::{Table, Threshold, Unit};
use shared::turns::in_warm_turns;
use spinney::testing::Cluster;
use spinney::{Error, Store};
use tokio::runtime::Runtime;

const TIMES_THE_FLOOR_MAX: Threshold = Threshold::AtMost(3.0);
const TTL: Duration = Duration::from_secs(60);

/// The number of entries in each table, and the size of an entry's text.
const SIZES: [(usize, usize); 2] = [(100, 16), (2_000, 4_000)];

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Tenant {
    name: String,
    quota: u64,
    active: bool,
}

fn main() -> ExitCode {
    let suite = Suite {
        groups: &[
            ("calls-memory", |bench, table| measure(bench, table, &Store::in_memory())),
            ("calls-durable", |bench, table| measure(bench, table, &Store::open(bench.scratch)?)),
            ("calls-member", |bench, table| {
                let cluster = Cluster::start(3)?;
                measure(bench, table, &cluster.store(cluster.leader().unwrap_or(0)))
            }),
            ("calls-mirror", |bench, table| {
                let cluster = Cluster::start(3)?;
                measure(bench, table, &cluster.mirror()?.store())
            }),
        ],
        children: &[],
        full: Effort { rounds: 7, slice: Duration::from_millis(50) },
        quick: Effort { rounds: 3, slice: Duration::from_millis(10) },
    };
    suite.main()
}

fn measure(bench: &Bench<'_>, table: &mut Table, store: &Store) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    for (entries, bytes) in SIZES {
        let tenant = Tenant { name: "x".repeat(bytes), quota: 1, active: true };
        let json = serde_json::to_vec(&tenant)?;
        let dir = format!("/{entries}");
        let mut rows = Rows { bench, table, store, runtime: &runtime, dir, entries, tenant, json };
        rows.tables()?;
        rows.subscriptions()?;
        rows.settings()?;
        rows.locks()?;
    }
    Ok(())
}

/// The rows of one store and one size.
struct Rows<'a> {
    bench: &'a Bench<'a>,
    table: &'a mut Table,
    store: &'a Store,
    runtime: &'a Runtime,
    dir: String,
    entries: usize,
    tenant: Tenant,
    json: Vec<u8>,
}

/// A call gets a number that differs each time.
type Call<'a> = &'a mut dyn FnMut(usize) -> std::result::Result<(), Error>;

impl Rows<'_> {
    fn add(&mut self, title: &str, call: Call<'_>, floor_title: &'static str, floor: Call<'_>) -> Result<()> {
        let slice = self.bench.slice;
        let time = |call: Call<'_>, count: &mut usize| {
            let (start, first) = (Instant::now(), *count);
            while start.elapsed() < slice {
                *count += 1;
                call(*count)?;
            }
            Ok([start.elapsed().as_nanos() as f64 / (*count - first) as f64])
        };
        let (mut calls, mut floors) = (0, 0);
        let [[call], [floor]] = in_warm_turns(
            self.bench.rounds,
            [Box::new(|| time(call, &mut calls)), Box::new(|| time(floor, &mut floors))],
        )?;

        let title = format!("{}, {} B: {title}", self.bench.group, self.tenant.name.len());
        self.table
            .add(title, Unit::Nanoseconds, &call)
            .baseline(floor_title, &floor)
            .threshold(TIMES_THE_FLOOR_MAX);
        Ok(())
    }

    fn tables(&mut self) -> Result<()> {
        let (store, runtime, tenant, dir) = (self.store, self.runtime, self.tenant.clone(), self.dir.clone());
        let fields = store.table::<Tenant>(format!("{dir}/fields"))?;
        let json = store.table_with(
            format!("{dir}/json"),
            |node| serde_json::from_slice(node.value()),
            serde_json::to_vec,
        )?;
        let names = Vec::from_iter((0..self.entries).map(|number| format!("t{number}")));
        for batch in names.chunks(50) {
            let insert = |txn: &mut spinney::TableTransaction, name| {
                txn.insert(&fields, name, &tenant).and(txn.insert(&json, name, &tenant))
            };
            store.transact(|txn| batch.iter().try_for_each(|name| insert(txn, name))).wait()?;
        }

        let name = |n: usize| names[n * 7_919 % names.len()].as_str();
        let key = |n| format!("{dir}/json/{}", name(n));
        let encode = || serde_json::to_vec(&tenant).expect("it is JSON");
        let decode = |node: spinney::Node| drop(serde_json::from_slice::<Tenant>(node.value()));
        let set = &mut |n| store.set(key(n), encode()).map(drop);
        let set_fields = &mut |n| {
            let key = |field| format!("{dir}/fields/{}/{field}", name(n));
            store
                .txn()
                .set(key("name"), &tenant.name)
                .set(key("quota"), 1)
                .set(key("active"), true)
                .commit()
                .map(drop)
        };
        let get = &mut |n| store.get(key(n)).map(decode);
        let swap = &mut |n| {
            let old = store.get_latest(key(n))?;
            let put = store.put(key(n)).if_index(old.modified());
            decode(old);
            put.value(encode()).send().map(drop)
        };
        let raise = |tenant: &mut Option<Tenant>| tenant.get_or_insert_default().quota += 1;

        self.add("get, JSON", &mut |n| json.get(name(n)).map(drop), "get, decode", get)?;
        self.add("get, fields", &mut |n| fields.get(name(n)).map(drop), "get, decode", get)?;
        let page = &mut |n| json.range(name(n)..)?.take(20).try_for_each(|entry| entry.map(drop));
        self.add("page of 20", page, "20 gets", &mut |n| (n..n + 20).try_for_each(&mut *get))?;
        self.add("insert, JSON", &mut |n| json.insert(name(n), &tenant).wait(), "set", set)?;
        self.add(
            "insert, JSON, awaited",
            &mut |n| runtime.block_on(json.insert(name(n), &tenant)),
            "set",
            set,
        )?;
        self.add(
            "insert, fields",
            &mut |n| fields.insert(name(n), &tenant).wait(),
            "3 sets at once",
            set_fields,
        )?;
        self.add("update, JSON", &mut |n| json.update(name(n), raise).wait(), "read, swap", swap)?;
        self.add(
            "update, JSON, awaited",
            &mut |n| runtime.block_on(json.update(name(n), raise)),
            "read, swap",
            swap,
        )?;
        let read_and_set = &mut |n| store.latest().wait().and_then(|_| set_fields(n));
        self.add(
            "update, fields",
            &mut |n| fields.update(name(n), raise).wait(),
            "read, 3 sets",
            read_and_set,
        )?;
        let after_range = &mut |n| {
            let transaction = store
                .transact(|txn| txn.range(&json, name(n)..).and_then(|_| txn.update(&json, name(n), raise)));
            transaction.wait()
        };
        self.add("range and update", after_range, "read, swap", swap)?;
        self.add(
            "submit and wait",
            &mut |n| store.put(key(n)).value(encode()).submit().wait().map(drop),
            "set",
            set,
        )
    }

    fn subscriptions(&mut self) -> Result<()> {
        let (store, dir) = (self.store, self.dir.clone());
        let mut tenant = self.tenant.clone();
        let write = |dir: &str, n, tenant: &mut Tenant| {
            tenant.quota = n as u64;
            store.set(format!("{dir}/a"), serde_json::to_vec(tenant).expect("it is JSON"))
        };
        let [raw, watched, followed] = ["raw", "watched", "followed"].map(|name| format!("{dir}/{name}"));
        let open = |dir| {
            store.table_with::<Tenant, _, _, _>(
                dir,
                |node| serde_json::from_slice(node.value()),
                serde_json::to_vec,
            )
        };
        let (mut entries, mut changes) = (open(&watched)?.watch()?, open(&followed)?.changes()?);
        drop((entries.recv(), changes.recv()));

        let watch = store.watch(&raw).recursive().start()?;
        let mut raw_tenant = tenant.clone();
        let floor = &mut |n| {
            write(&raw, n, &mut raw_tenant)?;
            drop(watch.recv()?.change().map(|change| serde_json::from_slice::<Tenant>(change.node.value())));
            Ok(())
        };
        self.add(
            "set and watch",
            &mut |n| write(&watched, n, &mut tenant).map(|_| drop(entries.recv())),
            "set, recv, decode",
            floor,
        )?;
        self.add(
            "set and changes",
            &mut |n| write(&followed, n, &mut tenant).map(|_| drop(changes.recv())),
            "set, recv, decode",
            floor,
        )
    }

    fn settings(&mut self) -> Result<()> {
        let (store, dir) = (self.store, self.dir.clone());
        let live = store
            .settings::<Tenant>(format!("{dir}/settings"))
            .defaults(self.tenant.clone())
            .start()
            .wait()?;
        let floor = &mut |n| {
            store.latest().wait()?;
            store.set(format!("{dir}/quota"), n).and_then(|_| store.set(format!("{dir}/record"), n)).map(drop)
        };
        self.add(
            "update of settings",
            &mut |_| live.update(|tenant| tenant.quota += 1).wait().map(drop),
            "read, 2 sets",
            floor,
        )
    }

    fn locks(&mut self) -> Result<()> {
        let (store, dir, json, tenant) =
            (self.store, self.dir.clone(), self.json.clone(), self.tenant.clone());
        let key = format!("{dir}/leased");
        let put = || store.put(&key).value(&json).ttl(TTL).send().map(drop);
        let put_and_delete = &mut |_| put().and_then(|()| store.delete(&key).map(drop));

        let lock = store.lock(format!("{dir}/lock")).value(&json);
        self.add(
            "lock and release",
            &mut |_| lock.clone().acquire().wait()?.release().wait(),
            "put, delete",
            put_and_delete,
        )?;
        let lease = store.lease(TTL).wait()?;
        self.add(
            "put of a lease",
            &mut |_| lease.put(format!("{dir}/kept"), &json).wait().map(drop),
            "put",
            &mut |_| put(),
        )?;

        let queue = store.queue::<Tenant>(format!("{dir}/queue"))?;
        let task = &mut |_| {
            queue.push(&tenant).wait()?;
            let claim = queue.claim().wait()?;
            store.transact(|txn| txn.finish(&claim)).wait()
        };
        self.add("push, claim and finish", task, "read, 4 writes", &mut |n| {
            store.latest().wait()?;
            put_and_delete(n).and_then(|()| put_and_delete(n))
        })
    }
}
