//! The wall time of each call of the library beside its floor, which is the raw calls that it needs.
//!
//! Run it with `cargo bench --bench calls --features cli,testing`. Each group but the last is a kind of store, and has each call with
//! a small and a large input, blocking and awaited. [`shared::harness`] describes the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod shared;

use std::hint::black_box;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use shared::Result;
use shared::harness::{Bench, Effort, Suite};
use shared::table::{Table, Threshold, Unit};
use shared::turns::in_warm_turns;
use spinney::locks::Schedule;
use spinney::testing::Cluster;
use spinney::{Error, Store};
use tokio::runtime::Runtime;
use tokio::sync::Notify;

const TIMES_THE_FLOOR_MAX: Threshold = Threshold::AtMost(3.0);
const TTL: Duration = Duration::from_secs(60);

/// The default length of the history of edits.
const HISTORY: usize = 10_000;

/// The number of edits that are read from the history.
const EDITS: usize = 20;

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
            #[cfg(feature = "cli")]
            ("calls-commands", |bench, table| {
                each_size(bench, table, &Store::in_memory(), |rows| rows.commands())
            }),
        ],
        children: &[],
        full: Effort { rounds: 7, slice: Duration::from_millis(50) },
        quick: Effort { rounds: 3, slice: Duration::from_millis(10) },
    };
    suite.main()
}

fn measure(bench: &Bench<'_>, table: &mut Table, store: &Store) -> Result<()> {
    each_size(bench, table, store, |rows| {
        rows.tables()?;
        rows.subscriptions()?;
        rows.settings()?;
        rows.locks()?;
        rows.history()
    })
}

fn each_size(
    bench: &Bench<'_>,
    table: &mut Table,
    store: &Store,
    add_rows: fn(&mut Rows<'_>) -> Result<()>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    for (entries, bytes) in SIZES {
        let tenant = Tenant { name: "x".repeat(bytes), quota: 1, active: true };
        let json = serde_json::to_vec(&tenant)?;
        let dir = format!("/{entries}");
        add_rows(&mut Rows { bench, table, store, runtime: &runtime, dir, entries, tenant, json })?;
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

        let election = store.election(format!("{dir}/election"));
        self.add(
            "campaign and resign",
            &mut |_| election.campaign(&json).wait()?.release().wait(),
            "put, delete",
            put_and_delete,
        )?;
        let announce = &mut |n| {
            drop(store.announce(format!("{dir}/services/{n}"), &json, TTL)?);
            // The deletion runs in the background, ahead of this write.
            put()
        };
        self.add("announce, drop and put", announce, "2 puts, delete", &mut |n| {
            put_and_delete(n).and_then(|()| put())
        })?;

        let runtime = self.runtime;
        let first_run = &mut |n| {
            let job = store.job(format!("{dir}/jobs/{n}"), Schedule::every(TTL))?;
            let has_run = Notify::new();
            let work = async |_| {
                has_run.notify_one();
                Ok(())
            };
            runtime.block_on(async {
                tokio::select! {
                    ended = job.run(work) => ended,
                    () = has_run.notified() => Ok(()),
                }
            })
        };
        self.add("first run of a job", first_run, "read, put, set, delete", &mut |n| {
            store.latest().wait()?;
            put().and_then(|()| put_and_delete(n))
        })?;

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

    fn history(&mut self) -> Result<()> {
        let (store, dir, json) = (self.store, format!("{}/edited", self.dir), self.json.clone());
        let key = |n: usize| format!("{dir}/{}", n % EDITS);
        // The history is full, and most of it concerns other keys.
        let others = Vec::from_iter(
            (0..HISTORY).map(|n| store.put(format!("{dir}-too/{}", n % 100)).value(n).submit()),
        );
        let others =
            others.into_iter().map(|write| write.wait()).collect::<std::result::Result<Vec<_>, _>>()?;
        let first = store.set(key(0), &json)?.index();
        (1..EDITS).try_for_each(|n| store.set(key(n), &json).map(drop))?;

        let replay = &mut |_| {
            store.latest().wait()?;
            let watch = store.watch(&dir).recursive().since(first).start()?;
            (0..EDITS).try_for_each(|_| watch.recv().map(drop)).map_err(Error::from)
        };
        let prefix = format!("{dir}/");
        let scan = &mut |n| {
            black_box(others.iter().filter(|change| change.key().starts_with(&prefix)).count());
            replay(n)
        };
        self.add("edits of a directory", &mut |_| store.edits(&dir).wait().map(drop), "scan, replay", scan)?;
        self.add("get_at", &mut |_| store.get_at(&dir, first).map(drop), "read, replay", replay)?;

        let set_twice = &mut |n| {
            store.set(key(n), n).and_then(|_| store.latest().wait())?;
            store.set(key(n), &json).map(drop)
        };
        let revert = &mut |n| {
            let before = store.index();
            store.set(key(n), n).and_then(|_| store.revert(&dir, before).wait()).map(drop)
        };
        self.add("set and revert", revert, "read, 2 sets", set_twice)?;

        // A mirror takes no backups.
        if store.backup(std::io::sink()).is_ok() {
            let copy = &mut |_| {
                let mut checksum = crc32fast::Hasher::new();
                let mut chunk = Vec::new();
                let view = store.latest().wait()?;
                let history = others.iter().flat_map(|change| change.prev_node.iter().chain([&change.node]));
                for node in view.root().descendants_with_hidden().chain(history) {
                    chunk.clear();
                    chunk.extend_from_slice(node.name().as_bytes());
                    chunk.extend_from_slice(node.value());
                    checksum.update(&chunk);
                }
                black_box(checksum.finalize());
                Ok(())
            };
            self.add("backup", &mut |_| store.backup(std::io::sink()).map(drop), "copy, checksum", copy)?;
        }
        Ok(())
    }

    /// The floor of a command is a process that asks the server for one key, and the library's calls.
    #[cfg(feature = "cli")]
    fn commands(&mut self) -> Result<()> {
        let (store, dir, name) = (self.store, self.dir.clone(), self.tenant.name.clone());
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let _server = spinney::http::Server::new(store.clone()).listen(listener).start()?;
        let run = |arguments: &[&str]| {
            let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_spinney"));
            let output =
                command.args(["--endpoints", &endpoint]).args(arguments).output().expect("the CLI starts");
            assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
            Ok(())
        };

        let keys = Vec::from_iter((0..self.entries).map(|number| format!("{dir}/t{number}")));
        let write_all = |n: usize| {
            keys.iter()
                .fold(store.txn(), |txn, key| txn.set(key, format!("{}{n}", &name[..16])))
                .commit()
                .map(drop)
        };
        write_all(0)?;
        let get = || run(&["get", &keys[0]]);
        let read_all = &mut |_| {
            let nodes = store.list(&dir)?;
            black_box(serde_json::to_vec(&nodes).expect("it is JSON"));
            get()
        };

        self.add("spinney get", &mut |_| get(), "--version", &mut |_| run(&["--version"]))?;
        self.add("spinney set", &mut |_| run(&["set", &keys[1], &name]), "get", &mut |_| get())?;
        self.add("spinney ls", &mut |_| run(&["ls", "-r", &dir]), "get, list", read_all)?;
        self.add("spinney tree", &mut |_| run(&["tree", &dir]), "get, list", read_all)?;
        self.add("spinney export", &mut |_| run(&["export", &dir]), "get, list", read_all)?;
        self.add("spinney history", &mut |_| run(&["history", &keys[2]]), "get", &mut |_| get())?;
        self.add("spinney lock", &mut |_| run(&["lock", "/lock", "true"]), "get, --version", &mut |_| {
            get().and_then(|()| run(&["--version"]))
        })?;

        let file = self.bench.scratch.join("file").to_string_lossy().into_owned();
        let import = &mut |n: usize| {
            let lines = (0..keys.len()).map(|number| format!("t{number} = \"{}{n}\"\n", &name[..16]));
            std::fs::write(format!("{file}.toml"), String::from_iter(lines))
                .expect("the scratch directory is writable");
            run(&["import", "--yes", &dir, &format!("{file}.toml")])
        };
        self.add("spinney import", import, "get, list, sets", &mut |n| {
            read_all(n).and_then(|()| write_all(n))
        })?;
        let save = &mut |_| run(&["snapshot", "save", &format!("{file}.snap")]);
        self.add("spinney snapshot save", save, "get, backup, fsync", &mut |_| {
            let mut copy = std::fs::File::create(&file).expect("the scratch directory is writable");
            store.backup(&mut copy)?;
            copy.sync_all().expect("the disk works");
            get()
        })
    }
}
