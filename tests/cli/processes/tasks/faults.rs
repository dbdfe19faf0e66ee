//! Three members and a mirror push and work tasks, while they are killed, frozen and cut off.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use spinney::testing::internals::{Links, Proxy};

use super::crew::{self, Crew};
use super::plain_worker::{Ending, Event, Kind, Role, TTL, Task};
use super::worker::BACKLOG;
use crate::processes::cluster::{call, json, url};
use crate::support::addresses::free_addresses;
use crate::support::{Random, seeds};

/// The names of the processes. The members come first.
const NAMES: [&str; 4] = ["n1", "n2", "n3", "mirror"];
const MEMBERS: [usize; 3] = [0, 1, 2];
const MIRROR: usize = 3;

const BACKLOG_TASKS: usize = 400;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// SIGKILL, and a restart.
    Kill,
    /// SIGSTOP, and SIGCONT.
    Freeze,
    /// The network loses all messages to and from the process.
    Partition,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Leader,
    Follower,
    Mirror,
}

struct Site {
    crew: Crew,
    roles: Vec<Role>,
    clients: Vec<SocketAddr>,
    links: Links,
    /// The mirror reaches the members through these.
    proxies: Vec<Proxy>,
}

impl Site {
    fn start(seed: u64) -> Self {
        let mut crew = Crew::new(seed);
        let mut listeners = free_addresses(2 * MEMBERS.len());
        let clients = listeners.split_off(MEMBERS.len());
        let (links, advertised) = Links::between(&listeners).unwrap();
        let proxies = Vec::from_iter(clients.iter().copied().map(Proxy::start));

        let peers = MEMBERS.map(|member| (NAMES[member].to_owned(), advertised[member].to_string()));
        let mut roles = Vec::from(MEMBERS.map(|member| Role::Member {
            data: crew.path(NAMES[member]),
            listen: listeners[member].to_string(),
            peers: peers.to_vec(),
            clients: clients[member],
        }));
        roles.push(Role::Mirror { urls: proxies.iter().map(|proxy| url(proxy.address())).collect() });
        NAMES.iter().zip(&roles).for_each(|(name, role)| crew.start(None, name, role));
        Self { crew, roles, clients, links, proxies }
    }

    fn leader(&mut self) -> usize {
        let mut leader = None;
        self.crew.wait_until("a leader", |_| {
            let told =
                call(self.clients[0], "GET", "/v2/members/leader", None).map(|response| json(&response));
            leader = told.ok().and_then(|told| NAMES.iter().position(|name| told["name"] == *name));
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Causes a fault for at least `duration`, checks that the other processes go on, and ends the fault.
    fn inject(&mut self, fault: Fault, victim: usize, duration: Duration) {
        let name = NAMES[victim];
        match fault {
            Fault::Kill => self.crew.kill(name),
            Fault::Freeze => self.crew.signal(name, "STOP"),
            Fault::Partition if victim == MIRROR => {
                let links = self.proxies.iter().flat_map(|proxy| [proxy.upstream(), proxy.downstream()]);
                links.for_each(|link| link.freeze());
            }
            Fault::Partition => {
                for other in MEMBERS.into_iter().filter(|other| *other != victim) {
                    self.links.link(victim, other).freeze();
                    self.links.link(other, victim).freeze();
                }
            }
        }
        thread::sleep(duration);
        self.crew.wait_for_finishes("");

        match fault {
            Fault::Kill => self.crew.start(None, name, &self.roles[victim]),
            Fault::Freeze => self.crew.signal(name, "CONT"),
            Fault::Partition => {
                self.links.heal();
                self.proxies.iter().for_each(Proxy::heal);
            }
        }
    }

    fn kill_and_restart_all(&mut self) {
        self.crew.note("Kill all".to_owned());
        NAMES.iter().for_each(|name| self.crew.kill(name));
        NAMES.iter().zip(&self.roles).for_each(|(name, role)| self.crew.start(None, name, role));
    }
}

#[test]
#[ignore = "long"]
fn each_task_ends_once_in_its_order_and_not_early() {
    for seed in seeds(0..1) {
        println!("seed {seed}");
        let mut site = Site::start(seed);
        inject_all_faults(&mut site, &mut Random::new(seed));

        let store = crew::connect(site.clients.iter().copied().map(url));
        site.crew.drain(&store);
        site.crew.check(&store);
        for expected in [Ending::Failed, Ending::Retried, Ending::Released, Ending::Dropped] {
            let is_expected =
                |event: &Event| matches!(event, Event::Ended { ending, .. } if *ending == expected);
            assert!(site.crew.events().iter().any(is_expected), "no claim was {expected:?}");
        }

        share_a_backlog(&mut site.crew, &store);
    }
}

fn inject_all_faults(site: &mut Site, random: &mut Random) {
    let faults = [Fault::Kill, Fault::Freeze, Fault::Partition]
        .map(|fault| [Victim::Leader, Victim::Follower, Victim::Mirror].map(|victim| (fault, victim)));
    let faults = random.shuffled(faults.as_flattened());
    let total_outage = random.index(faults.len());

    site.crew.wait_for_pushes();
    for (step, (fault, victim)) in faults.into_iter().enumerate() {
        // After a short fault, the victim still has its claims. A long one outlasts them.
        let duration = Duration::from_millis(random.below(1_000)) + TTL * u32::from(step % 3 == 0);
        let process = match victim {
            Victim::Leader => site.leader(),
            Victim::Follower => (site.leader() + 1 + random.index(2)) % MEMBERS.len(),
            Victim::Mirror => MIRROR,
        };
        site.crew.note(format!("{fault:?} the {victim:?} {} for {duration:?}", NAMES[process]));
        site.inject(fault, process, duration);
        if step == total_outage {
            site.kill_and_restart_all();
        }
        site.crew.wait_for_pushes();
        site.crew.wait_for_finishes(NAMES[process]);
    }
}

/// The leader is the first to see each change, and could therefore win each race for a task.
fn share_a_backlog(crew: &mut Crew, store: &spinney::Store) {
    let queue = crew::queue(store);
    let tasks =
        (0..BACKLOG_TASKS).map(|number| Task { name: format!("{BACKLOG}-{number}"), kind: Kind::Plain });
    store.transact(|txn| tasks.clone().try_for_each(|task| txn.push(&queue, &task))).wait().unwrap();
    crew.wait_until("the backlog is finished", |_| queue.is_empty());
    crew.check(store);

    let shares = NAMES.map(|name| {
        let is_own =
            |event: &&Event| matches!(event, Event::Ended { by, task, .. } if by == name && task.starts_with(BACKLOG));
        crew.events().iter().filter(is_own).count()
    });
    println!("{NAMES:?} have finished {shares:?} tasks of the backlog");
    assert!(!shares.contains(&0));
}
