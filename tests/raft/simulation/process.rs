//! Processes and connections: start, pause and end.

use std::sync::Arc;

use spinney::internals::replica::{Input, OpenError, Output, StartMode};
use spinney::internals::wal::{Recovery, Wal, WalConfig};
use spinney::{Identity, MemberId, WalError};

use super::machine::{Condition, Machine};
use super::network::Place;
use super::options;
use super::plan::{Fault, MS, SECOND, Time};
use super::random::Random;
use super::rare_events::InputKind;
use super::world::{CLUSTER, Event, World};

/// Maximum time until both ends notice that their connection is broken.
const NOTICED_MAX: Time = 2 * MS;

impl World {
    /// Adds a machine for `member`, and starts its process soon.
    pub(super) fn add_machine(&mut self, member: MemberId, start_mode: StartMode) {
        let place = Place(self.machines.len());
        let identity = Identity { cluster: CLUSTER, member };
        let options = options::of_one(&self.options, &self.plan, place);
        let mut machine = Machine::new(place, identity, start_mode, options);
        if self.plan.has(Fault::Drift) {
            machine.speed = 1_000 + self.faults.between(0, 2 * self.plan.drift) - self.plan.drift;
        }
        machine.wall_ms = self.faults.below(200) as i64 - 100;
        if self.plan.has(Fault::WallStep) {
            // The wall clocks differ by up to two hours.
            let hour = 3_600_000;
            machine.wall_ms +=
                Random::stream(self.plan.seed + place.0 as u64, "wall clock").below(2 * hour) as i64;
        }
        if self.faults.one_in(2) || self.plan.is_young {
            // The log begins small and has to grow, like that of a standalone store, or of a member of 0.5.
            let config = WalConfig { segment_bytes: options::SEGMENT_BYTES_MIN, ..machine.options.wal };
            let created =
                Wal::create(Arc::new(machine.disk.clone()), config, identity, None).and_then(Wal::close);
            self.require_ok(created.map_err(|error| error.to_string()));
        }
        self.machines.push(machine);
        self.places.insert(member, place);
        let soon = self.faults.below(50 * MS);
        self.after(soon, Event::Start(place));
    }

    /// Returns `event`, or postpones it if the process is paused.
    pub(super) fn unless_paused(&mut self, place: Place, event: Event) -> Option<Event> {
        let until = self.machines[place.0].paused_until;
        if until <= self.now {
            return Some(event);
        }
        self.after(until - self.now, event);
        None
    }

    pub(super) fn is_running(&self, place: Place, process: u64) -> bool {
        let machine = &self.machines[place.0];
        machine.replica.is_some() && machine.process == process
    }

    pub(super) fn tick(&mut self, place: Place, process: u64) {
        if !self.is_running(place, process) {
            return;
        }
        let Some(event) = self.unless_paused(place, Event::Tick { place, process }) else { return };
        let machine = &mut self.machines[place.0];
        let (tick, ticks) = (machine.tick(), 1 + std::mem::take(&mut machine.burst));
        self.after(tick, event);
        for _ in 0..ticks {
            if self.is_running(place, process) {
                self.machines[place.0].ticks += 1;
                self.record_commit_index(place);
                self.step(place, Input::Tick);
                self.begin_deferred_sync(place);
                self.check_no_false_alarm(place);
            }
        }
    }

    /// Syncs the log ten times a second, as the engine does if syncs are deferred.
    fn begin_deferred_sync(&mut self, place: Place) {
        let machine = &mut self.machines[place.0];
        if self.plan.defers_syncs
            && machine.ticks.is_multiple_of(10)
            && let Some(job) = machine.replica.as_mut().and_then(|replica| replica.begin_sync())
        {
            self.carry_out(place, InputKind::Other, Output::Sync(job));
        }
    }

    /// Sometimes writes a new commit index to the log, as the engine does when writes pause.
    fn record_commit_index(&mut self, place: Place) {
        let machine = &mut self.machines[place.0];
        let Some(replica) = &mut machine.replica else { return };
        if machine.ticks.is_multiple_of(8) && machine.recorded_commit != replica.raft().committed() {
            machine.recorded_commit = replica.raft().committed();
            replica.record_commit_index();
        }
    }

    /// Starts a process on the machine's disk.
    pub(super) fn start(&mut self, place: Place) {
        let machine = &mut self.machines[place.0];
        if machine.replica.is_some()
            || machine.condition == Condition::Lost
            || machine.stopped
            || machine.is_switched_off
        {
            return;
        }
        let seed = self.disks.next();
        let had_torn = Recovery::scan(Arc::new(machine.disk.clone()))
            .is_ok_and(|recovery| recovery.torn_write().is_some());
        match machine.start(seed) {
            Ok(()) => {}
            Err(OpenError::Log(error @ (WalError::NoSpace { .. } | WalError::Io { .. }))) => {
                machine.kill();
                if matches!(error, WalError::NoSpace { .. }) {
                    self.coverage.reach("a process could not start on a full disk");
                }
                return self.after(SECOND, Event::Start(place));
            }
            // Any error is fine here. The damage must only be noticed.
            Err(OpenError::Log(_)) if machine.condition == Condition::Damaged => {
                machine.condition = Condition::Lost;
                self.admin.lost_members.insert(machine.member());
                return self.coverage.reach("damage was refused");
            }
            Err(error) => {
                let member = machine.member();
                return self.require(false, || format!("{member} cannot be opened: {error:?}"));
            }
        }
        self.check_kept(place);
        if had_torn {
            self.coverage.reach("a torn write was cut");
        }
        let machine = &mut self.machines[place.0];
        if machine.condition == Condition::Damaged {
            machine.condition = Condition::Sound;
        }
        self.begin_process(place);
    }

    /// Gives a new process its connections and its first tick.
    fn begin_process(&mut self, place: Place) {
        let (process, tick) = (self.machines[place.0].process, self.machines[place.0].tick());
        self.after(tick, Event::Tick { place, process });
        let replica = self.machines[place.0].replica.as_ref();
        if replica.is_some_and(|replica| replica.raft().is_bootstrapping()) {
            let soon = self.faults.below(20 * MS);
            self.after(soon, Event::BootstrapRound { place, process });
        }
        self.open_links(place);
        self.machines[place.0].ticks += 1;
        self.step(place, Input::Tick);
    }

    /// Opens the connections between a new process and its peers.
    fn open_links(&mut self, place: Place) {
        let peers: Vec<(Place, u64)> = self
            .machines
            .iter()
            .filter(|peer| peer.place != place && peer.replica.is_some())
            .map(|peer| (peer.place, peer.process))
            .collect();
        let process = self.machines[place.0].process;
        for (peer, peer_process) in peers {
            let delay = self.faults.below(20 * MS);
            self.after(delay, Event::Link { place, process, peer, is_open: true });
            self.after(delay, Event::Link { place: peer, process: peer_process, peer: place, is_open: true });
        }
    }

    /// Breaks the connection between two machines, and opens it again later. There is no connection to break
    /// in between. On a new connection, members send everything again. If each damaged frame broke another
    /// connection, this would never end.
    pub(super) fn break_link(&mut self, one: Place, other: Place) {
        self.network.reset(one, other);
        let pair = (one.min(other), one.max(other));
        if self.broken.get(&pair).is_some_and(|until| self.now < *until) {
            return;
        }
        let again = NOTICED_MAX + MS + self.faults.below(50 * MS);
        self.broken.insert(pair, self.now + again);
        for (place, peer) in [(one, other), (other, one)] {
            let process = self.machines[place.0].process;
            let noticed = self.faults.below(NOTICED_MAX);
            self.after(noticed, Event::Link { place, process, peer, is_open: false });
            self.after(again, Event::Link { place, process, peer, is_open: true });
        }
    }

    pub(super) fn link(&mut self, place: Place, process: u64, peer: Place, is_open: bool) {
        if !self.is_running(place, process) {
            return;
        }
        let event = Event::Link { place, process, peer, is_open };
        if self.unless_paused(place, event).is_none() {
            return;
        }
        let member = self.machines[peer.0].member();
        if !is_open {
            self.note_disconnect(place, member);
        }
        let input = if is_open { Input::Connected(member) } else { Input::Disconnected(member) };
        self.step(place, input);
    }

    /// Ends a process.
    pub(super) fn die(&mut self, place: Place, power: bool) {
        let seed = self.disks.next();
        self.forget_calls(place);
        let machine = &mut self.machines[place.0];
        if power {
            machine.lose_power(seed);
        } else {
            machine.kill();
        }
        machine.last_old_connection = self.network.connections_made();
        self.give_up_old_copies(place);
        self.report.crashes += 1;
        let peers: Vec<(Place, u64)> = self
            .machines
            .iter()
            .filter(|peer| peer.place != place)
            .map(|peer| (peer.place, peer.process))
            .collect();
        for (peer, process) in peers {
            self.network.reset(place, peer);
            // A killed process closes its connections. A machine without power does not.
            if !power {
                let noticed = self.faults.below(2 * MS);
                self.after(noticed, Event::Link { place: peer, process, peer: place, is_open: false });
            }
        }
        // Some processes are back before others notice.
        let rest = match self.is_healed {
            true if self.machines[place.0].capacity.is_some() => SECOND,
            true => MS,
            false if self.faults.one_in(3) => self.faults.below(20 * MS),
            false => 5 * MS + self.faults.exponential(800 * MS),
        };
        self.after(rest, Event::Start(place));
    }
}
