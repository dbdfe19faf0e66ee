//! A seeded model of a queue. It runs the matcher and the real writes on a real tree, and chooses the order of everything
//! else: each process reads a stale view, writes arrive late or never, and workers are dropped, frozen or killed.

use std::collections::{BTreeMap, BTreeSet};

use super::matcher::Matcher;
use super::*;
use crate::base::model::ids::Index;
use crate::base::model::random::Random;
use crate::store::View;
use crate::test_sizes::quick_and_long;

const PROCESSES: usize = 3;
const WORKERS_MAX: usize = 8;

/// Three ticks pass over any number of stalled workers. A claim and a finish follow.
const STEPS_PER_TASK_MAX: usize = 5;

/// The process that cannot read the tasks whose numbers are multiples of [`NEW_KIND`].
const OLD_PROCESS: usize = 0;
const NEW_KIND: u64 = 7;

struct Model {
    store: Store,
    queue: Queue<u64>,
    results: Table<u32>,
    processes: Vec<(Matcher, View)>,
    workers: BTreeMap<Index, Worker>,
    /// A write stays here after its worker is gone.
    in_flight: Vec<Write>,
    pushed: u64,
    /// The tokens of the successful claims of each task.
    claims: BTreeMap<u64, Vec<Index>>,
    finished: BTreeSet<u64>,
}

struct Worker {
    process: usize,
    phase: Phase,
}

enum Phase {
    Waiting(Lock),
    Claiming(Claim<u64>),
    Working(Claim<u64>),
    Finishing(Claim<u64>),
}

struct Write {
    token: Index,
    task: u64,
    is_finish: bool,
    command: Command,
}

impl Model {
    fn new() -> Self {
        let store = Store::in_memory();
        Self {
            queue: store.queue("/queue").unwrap(),
            results: store.table("/results").unwrap(),
            processes: (0..PROCESSES).map(|_| (Matcher::default(), store.view())).collect(),
            store,
            workers: BTreeMap::new(),
            in_flight: Vec::new(),
            pushed: 0,
            claims: BTreeMap::new(),
            finished: BTreeSet::new(),
        }
    }

    fn push(&mut self) {
        self.pushed += 1;
        self.queue.push(&self.pushed).wait().unwrap();
    }

    fn add_worker(&mut self, process: usize) -> Index {
        let builder = self.store.lock(&self.queue.shared.layout.workers).ttl(Duration::from_secs(3_600));
        let lock = Waiter::new(async move { builder.join_workers().await }).wait().unwrap();
        let token = lock.token();
        self.workers.insert(token, Worker { process, phase: Phase::Waiting(lock) });
        self.catch_up(process);
        token
    }

    fn catch_up(&mut self, process: usize) {
        self.processes[process].1 = self.store.view();
    }

    fn tick(&mut self, process: usize) {
        let (matcher, view) = &mut self.processes[process];
        matcher.tick(&self.queue.shared.layout.view(view.root()));
    }

    fn key_of(&self, token: Index) -> String {
        format!("{}/{:020}", self.queue.shared.layout.workers, token.get())
    }

    fn is_alive(&self, token: Index) -> bool {
        self.store.get(self.key_of(token)).is_ok()
    }

    fn drop_worker(&mut self, token: Index) {
        let (Phase::Waiting(lock)
        | Phase::Claiming(Claim { lock, .. })
        | Phase::Working(Claim { lock, .. })
        | Phase::Finishing(Claim { lock, .. })) = self.workers.remove(&token).unwrap().phase;
        lock.release().wait().unwrap();
    }

    /// Lets a worker send its next write, if it has one.
    fn run_worker(&mut self, token: Index) {
        let Worker { process, phase } = self.workers.remove(&token).unwrap();
        let phase = match phase {
            Phase::Waiting(lock) => self.try_claim(process, lock),
            Phase::Working(claim) => self.try_finish(claim),
            phase => phase,
        };
        self.workers.insert(token, Worker { process, phase });
    }

    fn try_claim(&mut self, process: usize, lock: Lock) -> Phase {
        let layout = &self.queue.shared.layout;
        let (matcher, view) = &mut self.processes[process];
        while let Some(free) = matcher.task_for(&layout.view(view.root()), lock.token()) {
            let entry = free.entry.as_ref().unwrap();
            let task = self.queue.tasks.decode(entry).unwrap();
            if process == OLD_PROCESS && task.is_multiple_of(NEW_KIND) {
                matcher.note_unreadable(&free);
                continue;
            }
            let (write, record) = layout.claim(&free, lock.token(), lock.condition()).unwrap();
            self.in_flight.push(Write {
                token: lock.token(),
                task,
                is_finish: false,
                command: Command::Transaction(write),
            });
            let (entry, ticket) = (entry.key().clone(), free.ticket.key().clone());
            return Phase::Claiming(Claim {
                task,
                entry,
                ticket,
                record,
                from: super::ClaimedFrom {
                    queue: Arc::clone(&self.queue.shared),
                    worker: lock.key().clone(),
                },
                lock,
            });
        }
        Phase::Waiting(lock)
    }

    fn try_finish(&mut self, claim: Claim<u64>) -> Phase {
        let token = claim.lock.token();
        let finish = TableTransaction::blind(&self.store, |txn| {
            txn.finish(&claim)?;
            txn.insert(&self.results, &format!("{} by {token}", claim.task), &claim.attempts())
        });
        assert_eq!(finish.is_ok(), self.is_alive(token), "{finish:?}");
        self.in_flight.extend(finish.map(|command| Write {
            token,
            task: claim.task,
            is_finish: true,
            command,
        }));
        Phase::Finishing(claim)
    }

    fn apply(&mut self, position: usize) {
        let Write { token, task, is_finish, command } = self.in_flight.remove(position);
        let holders = Vec::from_iter(
            self.claims.get(&task).into_iter().flatten().copied().filter(|holder| self.is_alive(*holder)),
        );
        let is_applied = self.store.engine().write(command).is_ok();

        if is_finish {
            assert_eq!(is_applied, holders == [token], "only the holder of a task finishes it");
            assert!(!is_applied || self.finished.insert(task), "{task} is finished twice");
        } else if is_applied {
            assert!(holders.is_empty() && !self.finished.contains(&task), "{task} was not free");
            self.claims.entry(task).or_default().push(token);
        }

        let Some(Worker { process, phase }) = self.workers.remove(&token) else { return };
        let phase = match phase {
            Phase::Claiming(claim) if is_applied => {
                assert_eq!(claim.attempts() as usize, self.claims[&task].len());
                Phase::Working(claim)
            }
            Phase::Claiming(claim) => Phase::Waiting(claim.lock),
            phase => phase,
        };
        self.workers.insert(token, Worker { process, phase });
        self.catch_up(process);
    }

    fn step(&mut self, random: &mut Random) {
        let process = random.index(PROCESSES);
        let tokens = Vec::from_iter(self.workers.keys().copied());
        match random.below(100) {
            0..8 => self.push(),
            8..20 if tokens.len() < WORKERS_MAX => drop(self.add_worker(process)),
            20..32 => self.catch_up(process),
            32..36 => self.tick(process),
            36..60 if !self.in_flight.is_empty() => self.apply(random.index(self.in_flight.len())),
            60 if !self.in_flight.is_empty() => drop(self.in_flight.remove(0)),
            _ if tokens.is_empty() => {}
            61..68 => self.drop_worker(*random.pick(&tokens)),
            // The key of a killed, frozen or partitioned worker expires. The worker may go on afterwards.
            68..71 => drop(self.store.delete(self.key_of(*random.pick(&tokens)))),
            _ => self.run_worker(*random.pick(&tokens)),
        }
    }

    /// Ends the faults, except that the waiting workers are never polled again. One new worker at a time has to get a task.
    fn drain(&mut self, process: usize) {
        for token in Vec::from_iter(self.workers.keys().copied()) {
            if !matches!(self.workers[&token].phase, Phase::Waiting(_)) {
                self.drop_worker(token);
            }
        }
        while !self.in_flight.is_empty() {
            self.apply(0);
        }

        let is_readable = |task: &u64| process != OLD_PROCESS || !task.is_multiple_of(NEW_KIND);
        while (1..=self.pushed).filter(is_readable).any(|task| !self.finished.contains(&task)) {
            let finished = self.finished.len();
            let token = self.add_worker(process);
            for _ in 0..STEPS_PER_TASK_MAX {
                self.run_worker(token);
                if self.in_flight.is_empty() { self.tick(process) } else { self.apply(0) }
            }
            assert_eq!(self.finished.len(), finished + 1, "a task is stranded");
            self.drop_worker(token);
        }
    }
}

fn each_task_is_finished_exactly_once(seeds: u64) {
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let mut model = Model::new();
        (0..400).for_each(|_| model.step(&mut random));
        model.drain(OLD_PROCESS);
        model.drain(OLD_PROCESS + 1);

        assert_eq!(model.results.iter().unwrap().count() as u64, model.pushed);
        let layout = &model.queue.shared.layout;
        for dir in [&layout.tasks, &layout.order, &layout.claims] {
            assert!(model.store.list(dir).unwrap_or_default().is_empty(), "{dir} has leftovers");
        }
    }
}

quick_and_long!(each_task_is_finished_exactly_once, 30, 1_000);

#[test]
fn the_holder_of_a_removed_claim_keeps_no_task_from_the_next_worker() {
    let mut model = Model::new();
    (0..2).for_each(|_| model.push());
    let holder = model.add_worker(1);
    model.run_worker(holder);
    model.apply(0);
    model.processes[1].0.note_holder(holder);
    model.store.remove(&model.queue.shared.layout.claims).recursive().send().unwrap();

    let next = model.add_worker(1);
    model.run_worker(next);
    assert_eq!(model.in_flight[0].task, 1);
}

#[test]
fn without_faults_no_claim_conflicts_however_stale_the_views_are() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut model = Model::new();
        (0..WORKERS_MAX).for_each(|_| model.push());
        let tokens =
            Vec::from_iter((0..WORKERS_MAX).map(|_| model.add_worker(1 + random.index(PROCESSES - 1))));

        for token in random.shuffled(&tokens) {
            model.run_worker(token);
            if random.one_in(2) {
                model.apply(0);
            }
        }
        while !model.in_flight.is_empty() {
            model.apply(0);
        }
        assert!(model.claims.into_values().eq(tokens.into_iter().map(|token| vec![token])), "seed {seed}");
    }
}
