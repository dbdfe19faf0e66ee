//! Operators wipe servers, restore backups, boot old copies, and leave stray servers at a mirror's addresses.
//!
//! The mirror never takes a foreign cluster's data or goes back, and it stays with its own timeline while an
//! address serves that timeline. It reports what it skips, and it resumes as soon as one address has data that
//! continues its own. The model judges by what has happened, and not by comparing lineages.

use spinney::cluster::ClusterId;
use spinney::internals::lineage::Lineage;
use spinney::internals::mirror::{Attempt, Changes, ConnectError, Position, Prefixes, Session};
use spinney::{Index, Timestamp};

use super::{greeting, port_of, time};
use crate::support::{Random, quick_and_long, seeds};

/// Milliseconds between two actions of the operator. They exceed the longest backoff of a mirror.
const SETTLING_TIME: u64 = 6_000;
const STEP: u64 = 100;

/// The content of a data directory.
#[derive(Clone, Debug)]
struct Data {
    lineage: Lineage,
    /// Time at which the data was created on an empty disk.
    founded_at: u64,
    /// Time of its last restore, or 0.
    restored_at: u64,
    index: u64,
}

impl Data {
    fn empty(now: u64) -> Self {
        Self {
            lineage: Lineage::with_incarnation(ClusterId::new(0), now, Timestamp::new(now)),
            founded_at: now,
            restored_at: 0,
            index: 1,
        }
    }

    fn restored(&self, now: u64) -> Self {
        Self {
            lineage: self.lineage.descendant(ClusterId::new(now.into()), Timestamp::new(now)),
            founded_at: self.founded_at,
            restored_at: now,
            index: self.index + 100,
        }
    }

    fn continues(&self, seen: &Self) -> bool {
        let is_same = self.restored_at == seen.restored_at && self.index >= seen.index;
        let is_restored_later = self.restored_at > seen.restored_at && self.index > seen.index;
        self.founded_at == seen.founded_at && (is_same || is_restored_later)
    }

    /// A cluster that is wiped keeps its id, which is a hash of its flags.
    fn position(&self) -> Position {
        Position {
            cluster: ClusterId::new(self.restored_at.into()),
            index: Index::new(self.index),
            newest: None,
        }
    }
}

struct World {
    random: Random,
    now: u64,
    /// `None` while the server is down.
    servers: Vec<Option<Data>>,
    copies: Vec<Data>,
    session: Session<()>,
    /// The data that the mirror has, or has in its cache.
    content: Data,
}

fn new_session(seed: u64) -> Session<()> {
    let addresses = (1..=3).map(|port| format!("member:{port}").parse().unwrap()).collect();
    Session::new(String::new(), Prefixes::all(), addresses, Timestamp::new(0), seed)
}

impl World {
    /// Changes one server, and closes the mirror's connection or restarts its application.
    fn operate(&mut self) {
        self.copies.extend(self.servers.iter().flatten().cloned());
        let copy = self.copies[self.random.below(self.copies.len() as u64) as usize].clone();
        let server = self.random.below(3) as usize;
        self.servers[server] = match self.random.below(5) {
            0 => None,
            1 => Some(Data::empty(self.now)),
            2 => Some(copy.restored(self.now)),
            3 => Some(copy),
            _ => Some(self.content.clone()),
        };
        // A busy store passes any index sooner or later.
        if let Some(data) = &mut self.servers[server]
            && self.random.one_in(2)
        {
            data.index += self.random.below(500);
        }

        self.session.handle_disconnect(time(self.now), ConnectError::Transient(String::new()));
        if self.session.position().is_some() && self.servers[server].is_some() && self.random.one_in(8) {
            let lineage = self.session.lineage().cloned();
            self.session = new_session(self.now);
            self.session.set_cache_position(self.content.position(), lineage);
        }
    }

    fn has_successor(&self) -> bool {
        self.servers.iter().flatten().any(|data| data.continues(&self.content))
    }

    fn settle(&mut self) {
        for _ in 0..SETTLING_TIME / STEP {
            self.now += STEP;
            while let Some(attempt) = self.session.next_attempt(time(self.now)) {
                self.respond(attempt);
            }
        }
        let problem = self.session.problem();
        assert_eq!(problem.is_none(), self.has_successor(), "{problem:?}");
    }

    fn respond(&mut self, attempt: Attempt) {
        let now = time(self.now);
        let Some(data) = self.servers[usize::from(port_of(&attempt) - 1)].clone() else {
            self.session.finish_attempt(now, attempt, Err(ConnectError::Transient(String::new())));
            return;
        };
        let position = data.position();
        let mut greeting = greeting(data.index, true);
        greeting.welcome.cluster = position.cluster;
        greeting.lineage = Some(data.lineage.clone());
        if !self.session.finish_attempt(now, attempt, Ok(greeting)) {
            return;
        }

        assert!(data.continues(&self.content), "{data:?} replaces {:?}", self.content);
        let is_own_served = self
            .servers
            .iter()
            .flatten()
            .any(|own| own.restored_at == self.content.restored_at && own.continues(&self.content));
        assert!(
            !is_own_served || data.restored_at == self.content.restored_at,
            "{:?} is left for {data:?}",
            self.content
        );
        self.content = data;
        self.session.accept_position(position, true).unwrap();
        self.session.set_position(now, position);
        let time = Timestamp::new(self.now);
        let frame =
            Changes { changes: Vec::new(), position: Some(position), time, has_leader: true, version: 3 };
        self.session.handle_status(now, &frame);
    }
}

fn a_mirror_follows_only_the_successors_of_its_data(count: u64) {
    for seed in seeds(0..count) {
        println!("seed {seed}");
        let first = Data::empty(1);
        let mut world = World {
            random: Random::new(seed),
            now: 1,
            servers: vec![Some(first.clone()); 3],
            copies: Vec::new(),
            session: new_session(seed),
            content: first,
        };
        world.settle();
        for _ in 0..30 {
            world.operate();
            world.settle();
        }
    }
}

quick_and_long!(a_mirror_follows_only_the_successors_of_its_data, 50, 2_000);

/// Returns whether a mirror ends up at the restored server on port 1. It reaches no server during the first minute, and
/// then its own members send the given number of responses without a leader.
fn follows_restored_server(seed: u64, mut leaderless_responses: u32) -> bool {
    let own = Data::empty(1);
    let restored = own.restored(2);
    let mut session = new_session(seed);
    session.set_cache_position(own.position(), Some(own.lineage.clone()));
    session.set_position(time(0), own.position());

    let mut has_met_restored = false;
    for now in (0..120_000).step_by(STEP as usize) {
        while let Some(attempt) = session.next_attempt(time(now)) {
            let is_restored = port_of(&attempt) == 1;
            has_met_restored |= is_restored && now > 60_000;
            if !has_met_restored {
                session.finish_attempt(time(now), attempt, Err(ConnectError::Transient(String::new())));
                continue;
            }

            let data = if is_restored { &restored } else { &own };
            let mut greeting = greeting(data.index, is_restored || leaderless_responses == 0);
            greeting.welcome.cluster = data.position().cluster;
            greeting.lineage = Some(data.lineage.clone());
            if session.finish_attempt(time(now), attempt, Ok(greeting)) {
                return is_restored;
            }
            if !is_restored {
                leaderless_responses -= 1;
            }
        }
    }
    panic!("seed {seed}: the mirror follows nobody");
}

#[test]
fn a_mirror_waits_for_an_election_but_not_for_a_lost_quorum() {
    for seed in seeds(0..20) {
        assert!(!follows_restored_server(seed, 3), "seed {seed}");
        assert!(follows_restored_server(seed, u32::MAX), "seed {seed}");
    }
}
