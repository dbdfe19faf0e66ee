//! Random starts of three replicas, of which some have run alone before. A supervisor opens a replica again after each
//! error. Meanwhile replicas are stopped, and servers with copied names try to join.
//!
//! - With any options, two clusters never both accept writes or grant the lock, and no running member is dropped.
//! - With the options of the manual, the replicas end in one cluster that has the data, also after a lost disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use spinney::{Builder, Error, Store};

use crate::support::members::Members;
use crate::support::{
    Random, becomes_true, directory, now, retry_while_locked, run_seeds_in_parallel, seeds, small_builder,
    with_small_sizes,
};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Time for which a member that starts waits for the response of a peer. After that, it may serve until it gets one.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Options that all replicas have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// `peers` and `wait_for_peers`, as in the manual.
    Manual,
    /// `peers` alone.
    Peers,
    /// `peers` for the first replica, and `join` for the others.
    Join,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start(usize),
    Stop(usize),
    /// Waits for this number of milliseconds.
    Pause(u64),
    /// A server with the name of the first replica asks the second to join, as a learner or not.
    CopyName(usize, usize, bool),
}

/// Everything that a seed decides.
#[derive(Debug)]
struct Plan {
    seed: u64,
    way: Way,
    /// Number of replicas that have run alone.
    former_singles: usize,
    steps: Vec<Step>,
    loses_disk: Option<usize>,
}

impl Plan {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let way = [Way::Manual, Way::Peers, Way::Manual, Way::Peers, Way::Join][seed as usize % 5];
        let former_singles = match (way, random.below(6)) {
            (_, 0) => 0,
            (Way::Peers, 1) => 2,
            _ => 1,
        };
        let pause = |random: &mut Random| Step::Pause([0, 5, 50, 800, 800][random.below(5) as usize]);
        let mut steps = Vec::new();
        for replica in random.shuffled(&[0, 1, 2]) {
            steps.extend([Step::Start(replica), pause(&mut random)]);
        }
        for _ in 0..random.below(4) {
            let replicas = random.shuffled(&[0, 1, 2]);
            if random.one_in(3) {
                steps.push(Step::CopyName(replicas[0], replicas[1], random.one_in(2)));
                continue;
            }
            let restarted = &replicas[..=random.below(3) as usize];
            steps.extend(restarted.iter().map(|&replica| Step::Stop(replica)));
            for replica in random.shuffled(restarted) {
                steps.extend([Step::Start(replica), pause(&mut random)]);
            }
        }
        let loses_disk = random.one_in(3).then(|| random.below(3) as usize);
        Self { seed, way, former_singles, steps, loses_disk }
    }
}

/// Thread that opens a replica until that succeeds.
struct Supervisor {
    thread: JoinHandle<()>,
    is_stopped: Arc<AtomicBool>,
}

/// Results of the supervisors.
#[derive(Default)]
struct Opened {
    stores: [Option<Store>; 3],
    errors: [Option<String>; 3],
    has_been_slow: bool,
}

struct Run {
    plan: Plan,
    members: Members,
    supervisors: [Option<Supervisor>; 3],
    opened: Arc<Mutex<Opened>>,
}

impl Run {
    fn new(plan: Plan) -> Self {
        let members =
            Members::prepare(3, |builder| with_small_sizes(builder).request_timeout(REQUEST_TIMEOUT));
        for replica in 0..plan.former_singles {
            let alone = small_builder().dir(members.path(replica)).member(&members.peers[replica].0);
            alone.open().unwrap().set("/data", "kept").unwrap();
        }
        Self { plan, members, supervisors: [None, None, None], opened: Arc::default() }
    }

    fn builder(&self, replica: usize) -> Builder {
        let Members { peers, .. } = &self.members;
        match self.plan.way {
            // The timeout is short, so that a replica that waits can be stopped.
            Way::Manual => self.members.builder(replica).wait_for_peers(Duration::from_secs(1)),
            Way::Join if replica > 0 => {
                let builder = small_builder().dir(self.members.path(replica)).member(&peers[replica].0);
                builder.listen(&peers[replica].1).join(&peers[0].1).request_timeout(REQUEST_TIMEOUT)
            }
            // Without the data of a single process, the first replica of `Way::Join` is the only initial member.
            Way::Join if self.plan.former_singles == 0 => small_builder()
                .dir(self.members.path(0))
                .member(&peers[0].0)
                .listen(&peers[0].1)
                .request_timeout(REQUEST_TIMEOUT),
            Way::Peers | Way::Join => self.members.builder(replica),
        }
    }

    fn start(&mut self, replica: usize) {
        let (builder, opened) = (self.builder(replica), Arc::clone(&self.opened));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let started = now();
                let result = retry_while_locked(|| builder.clone().open());
                let mut opened = opened.lock();
                opened.has_been_slow |= started.elapsed() >= PEER_TIMEOUT;
                match result {
                    Ok(store) => return opened.stores[replica] = Some(store),
                    Err(error) => opened.errors[replica] = Some(error.to_string()),
                }
                drop(opened);
                thread::sleep(Duration::from_millis(100));
            }
        });
        self.supervisors[replica] = Some(Supervisor { thread, is_stopped });
    }

    fn stop(&mut self, replica: usize) {
        if let Some(Supervisor { thread, is_stopped }) = self.supervisors[replica].take() {
            is_stopped.store(true, Ordering::Relaxed);
            thread.join().unwrap();
        }
        let store = self.opened.lock().stores[replica].take();
        drop(store);
    }

    fn stores(&self) -> Vec<Store> {
        self.opened.lock().stores.iter().flatten().cloned().collect()
    }

    fn require(&self, holds: bool, law: &str) {
        if !holds {
            let describe = |store: &Store| (store.status().cluster.to_string(), store.status().problems);
            let (states, errors) =
                (Vec::from_iter(self.stores().iter().map(describe)), self.opened.lock().errors.clone());
            panic!("seed {}: {law}\n{:?}\n{states:?}\nlast errors: {errors:?}", self.plan.seed, self.plan);
        }
    }

    /// Whether at most one cluster accepts writes, and at most one replica gets the lock.
    fn has_one_cluster(&self) -> bool {
        let mut stores = self.stores();
        stores.retain(|store| store.cluster().unwrap().leader().is_some());
        let writing = stores.iter().filter(|store| store.set("/written", 1).is_ok());
        let clusters: BTreeSet<_> = writing.map(|store| store.status().cluster).collect();
        let locks: Vec<_> =
            stores.iter().filter_map(|store| store.lock("/job").try_acquire().wait().ok()?).collect();
        clusters.len() <= 1 && locks.iter().filter(|lock| lock.is_held()).count() <= 1
    }

    fn check_laws(&self) {
        let has_been_slow = || self.opened.lock().has_been_slow;
        let has_one = self.has_one_cluster() || has_been_slow() && becomes_true(|| self.has_one_cluster());
        self.require(has_one, "two clusters accept writes or grant the lock");
        let is_dropped = self.stores().iter().any(|store| store.cluster().unwrap().is_removed());
        self.require(!is_dropped, "a running member was dropped");
    }

    fn copy_name(&self, running: usize, asked: usize, is_learner: bool) {
        let (name, address) = (&self.members.peers[running].0, &self.members.peers[asked].1);
        let stores = self.opened.lock().stores.clone();
        let (Some(_), Some(asked)) = (&stores[running], &stores[asked]) else { return };
        if !asked
            .cluster()
            .unwrap()
            .members()
            .iter()
            .any(|member| member.name == *name && member.is_reachable)
        {
            return;
        }
        let directory = directory();
        let copy = small_builder().dir(directory.path()).member(name).listen("127.0.0.1:0").join(address);
        let copy = if is_learner { copy.learner() } else { copy };
        let opened = copy.request_timeout(REQUEST_TIMEOUT).open();
        self.require(matches!(opened, Err(Error::NotJoined { .. })), "a copied name was accepted");
        // The asked member may still have a request, which would replace the member if it stopped now.
        thread::sleep(REQUEST_TIMEOUT);
    }

    /// Waits until all replicas are voters of one cluster that has the data.
    fn require_whole(&self) {
        let is_whole = |store: &Store| {
            let members = store.cluster().unwrap().members();
            let has_data = self.plan.former_singles == 0 || store.get("/data").is_ok();
            let has_all =
                members.len() == 3 && members.iter().all(|member| member.is_voter && member.is_reachable);
            has_data && has_all && store.status().problems.is_empty() && store.set("/written", 2).is_ok()
        };
        let are_whole = becomes_true(|| self.stores().iter().filter(|store| is_whole(store)).count() == 3);
        self.require(are_whole, "the replicas do not end in one cluster with the data");
    }

    fn play(&mut self) {
        for step in self.plan.steps.clone() {
            match step {
                Step::Start(replica) => self.start(replica),
                Step::Stop(replica) => self.stop(replica),
                Step::Pause(milliseconds) => {
                    thread::sleep(Duration::from_millis(milliseconds));
                    self.check_laws();
                }
                Step::CopyName(running, asked, is_learner) => self.copy_name(running, asked, is_learner),
            }
        }
        if self.plan.way == Way::Peers {
            // Time for an election.
            thread::sleep(Duration::from_secs(1));
        } else {
            self.require_whole();
        }
        if let (Way::Manual, Some(replica)) = (self.plan.way, self.plan.loses_disk) {
            self.stop(replica);
            self.members.lose_disk(replica);
            self.start(replica);
            self.require_whole();
        }
        self.check_laws();
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        (0..3).for_each(|replica| self.stop(replica));
    }
}

#[test]
fn a_few_orders_of_starts_make_one_cluster() {
    run_seeds_in_parallel(seeds(0..2), |seed| Run::new(Plan::new(seed)).play());
}

#[test]
#[ignore = "long"]
fn no_order_of_starts_makes_two_clusters() {
    run_seeds_in_parallel(seeds(2..42), |seed| Run::new(Plan::new(seed)).play());
}
