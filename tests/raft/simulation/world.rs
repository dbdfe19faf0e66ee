//! World: machines, network, clients, and one clock that jumps from event to event.

use std::collections::{BTreeMap, BTreeSet};

use spinney::internals::entry::Membership;
use spinney::internals::lineage::DataSummary;
use spinney::internals::raft::Envelope;
use spinney::internals::replica::{BackgroundJob, ReplicaConfig, StartMode, SyncJob};
use spinney::internals::wal::SimulatedDisk;
use spinney::{ClusterId, MemberId, Term};

use super::clients::Clients;
use super::coverage::Coverage;
use super::machine::Machine;
use super::network::{Frame, Network, Place};
use super::options;
use super::plan::{Fault, MS, Plan, SECOND, Time};
use super::promise_checker::Statements;
use super::random::{Random, mix};
use super::reference_log::ReferenceLog;
use super::report::Report;
use super::voter_changes::FreshAnswers;

/// Cluster id of every world.
pub const CLUSTER: ClusterId = ClusterId::new(0x5eed);

/// Number of events after which a run counts as stuck.
const EVENTS_MAX: u64 = 5_000_000;

/// Maximum number of frames in flight. More are a storm: answers that cause more answers.
const FRAMES_MAX: u64 = 50_000;

/// Event.
pub(super) enum Event {
    /// A machine's clock ticks.
    Tick { place: Place, process: u64 },
    /// A frame arrives.
    Arrive(Frame),
    /// A busy process shows that it is alive.
    Keepalives { place: Place, process: u64, envelopes: Vec<Envelope> },
    /// A sync ends. `began` is the number of writes at its start.
    Sync { place: Place, process: u64, job: SyncJob, began: u64 },
    /// A background job ends.
    Job { place: Place, process: u64, job: BackgroundJob },
    /// A process starts.
    Start(Place),
    /// A member runs a round of its bootstrap check.
    BootstrapRound { place: Place, process: u64 },
    /// A process dies.
    Die { place: Place, process: u64, power: bool },
    /// A process notices that a connection is open or broken.
    Link { place: Place, process: u64, peer: Place, is_open: bool },
    /// A client makes its next call.
    Client(usize),
    /// A client stops waiting.
    GiveUp(u64),
    /// Watchers receive events.
    Watch,
    /// A fault of this class happens.
    Fault(Fault),
    /// Faults stop for a while.
    Lull,
    /// The administrator sends a request.
    Admin,
    /// The administrator sends a request to a new leader.
    AskLeader(Place),
    /// Deadline to notice a disk with an old copy, if the leader that can notice it still leads.
    OldCopyDeadline { place: Place, leader: Place, term: Term },
    /// Deadline of a leadership transfer.
    TransferDeadline { place: Place, term: Term },
    /// A lasting fault ends.
    Relief { place: Place, fault: Fault },
}

/// State of a run.
pub struct World {
    /// Plan of the run.
    pub plan: Plan,
    /// Virtual time.
    pub now: Time,
    pub(super) events: BTreeMap<(Time, u64), Event>,
    /// Number of scheduled events. It orders events at the same time.
    scheduled: u64,
    /// Number of frames in flight.
    under_way: u64,
    /// Number of events so far.
    pub happened: u64,
    pub(super) network: Network,
    pub(super) machines: Vec<Machine>,
    pub(super) places: BTreeMap<MemberId, Place>,
    pub(super) reference_log: ReferenceLog,
    pub(super) clients: Clients,
    pub(super) coverage: Coverage,
    pub(super) report: Report,
    pub(super) leaders: BTreeMap<Term, MemberId>,
    /// Log time of the newest leader.
    pub(super) log_time: super::log_time::Seen,
    pub(super) statements: Statements,
    pub(super) fresh_answers: FreshAnswers,
    /// Summaries of the data that members had at earlier times.
    pub(super) summaries: Vec<DataSummary>,
    /// Random numbers for optional checks.
    pub(super) checks: Random,
    /// One commit in this number is looked for on the disks.
    pub(super) check_every: u64,
    /// One step in this number, of those that send messages during a sync, is followed by a loss of power.
    pub(super) power_loss_odds: u64,
    pub(super) disks: Random,
    pub(super) faults: Random,
    pub(super) admin: super::admin::Admin,
    pub(super) options: ReplicaConfig,
    /// Broken connections, with the time at which each opens again.
    pub(super) broken: BTreeMap<(Place, Place), Time>,
    /// Old copies of disks.
    pub(super) images: BTreeMap<Place, SimulatedDisk>,
    /// For each disk with an old copy, the leader that can notice it, and its term.
    pub(super) noticing_leaders: BTreeMap<Place, (Place, Term)>,
    /// Time until which no fault happens.
    pub(super) lull_until: Time,
    /// Whether the phase with faults is over.
    pub(super) is_healed: bool,
    /// Time at which the last slow job ends.
    pub(super) slow_jobs_until: Time,
    /// Messages between members since the last check.
    pub(super) message_counts: super::final_checks::MessageCounts,
    /// Whether a lease was granted in the present step.
    pub(super) has_granted_lease: bool,
    trace: u64,
}

impl World {
    /// Creates the world of `plan`.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let options = options::of(&plan);
        let initial_members: BTreeSet<MemberId> = (1..=plan.initial_members).map(MemberId::new).collect();
        let membership =
            Membership::initial(initial_members.iter().map(|member| (*member, options::contact(*member))));
        let mut world = Self {
            now: SECOND,
            events: BTreeMap::new(),
            scheduled: 0,
            under_way: 0,
            happened: 0,
            network: Network::new(&plan),
            machines: Vec::new(),
            places: BTreeMap::new(),
            reference_log: ReferenceLog::new(super::v3::is_enabled_by(plan.seed)),
            clients: Clients::new(&plan, options::value_bytes_max(&options)),
            coverage: Coverage::default(),
            report: Report::default(),
            leaders: BTreeMap::new(),
            log_time: super::log_time::Seen::default(),
            statements: Statements::default(),
            fresh_answers: FreshAnswers::default(),
            summaries: Vec::new(),
            checks: Random::stream(plan.seed, "checks"),
            check_every: 8,
            power_loss_odds: [20, 100, 1_000][(plan.seed % 3) as usize],
            disks: Random::stream(plan.seed, "disks"),
            faults: Random::stream(plan.seed, "faults"),
            admin: super::admin::Admin::new(&plan),
            options,
            broken: BTreeMap::new(),
            images: BTreeMap::new(),
            noticing_leaders: BTreeMap::new(),
            lull_until: 0,
            is_healed: false,
            slow_jobs_until: 0,
            message_counts: super::final_checks::MessageCounts::default(),
            has_granted_lease: false,
            trace: mix(plan.seed),
            plan,
        };
        for member in initial_members {
            world.add_machine(member, StartMode::Bootstrap(membership.clone()));
        }
        world.schedule_all();
        world
    }

    fn schedule_all(&mut self) {
        for client in 0..self.plan.clients as usize {
            self.after(client as u64 * MS, Event::Client(client));
        }
        self.after(5 * MS, Event::Watch);
        self.after(SECOND, Event::Admin);
        for fault in self.plan.faults.0.clone().into_iter().filter(|fault| fault.comes_by_itself()) {
            let first = self.faults.exponential(self.plan.pace_of(fault));
            self.after(first, Event::Fault(fault));
        }
        let lull = SECOND + self.faults.exponential(2 * SECOND);
        self.after(lull, Event::Lull);
    }

    pub(super) fn after(&mut self, delay: Time, event: Event) {
        self.scheduled += 1;
        if let Event::Arrive(_) = event {
            self.under_way += 1;
            self.report.under_way_max = self.report.under_way_max.max(self.under_way);
            self.require(self.under_way < FRAMES_MAX, || "too many messages in flight".to_owned());
        }
        self.events.insert((self.now + delay, self.scheduled), event);
    }

    /// Lets all syncs and background jobs end at once.
    pub(super) fn finish_disk_work_now(&mut self) {
        for ((time, number), event) in std::mem::take(&mut self.events) {
            let is_disk_work = matches!(event, Event::Sync { .. } | Event::Job { .. });
            self.events.insert((if is_disk_work { self.now } else { time }, number), event);
        }
    }

    /// Runs all events up to `until`.
    pub fn run_until(&mut self, until: Time) {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= until) {
            let ((time, number), event) = entry.remove_entry();
            self.now = time.max(self.now);
            self.happened += 1;
            if let Event::Arrive(_) = event {
                self.under_way -= 1;
            }
            self.require(self.happened < EVENTS_MAX, || "too many events".to_owned());
            self.note(time ^ number.rotate_left(32));
            self.happen(event);
        }
        self.now = self.now.max(until);
    }

    /// Mixes `what` into the trace, which is equal for two runs of one seed.
    pub(super) fn note(&mut self, what: u64) {
        self.trace = mix(self.trace ^ what);
    }

    /// Returns the hash of all events.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.trace
    }

    /// Fails the run with the reason `why` unless `holds`.
    ///
    /// # Panics
    ///
    /// If `holds` is false.
    #[track_caller]
    pub(super) fn require(&self, holds: bool, why: impl FnOnce() -> String) {
        assert!(holds, "event {} at {} ms: {}", self.happened, self.now / MS, why());
    }

    /// Fails the run with the error of a check.
    ///
    /// # Panics
    ///
    /// If `checked` is an error.
    #[track_caller]
    pub(super) fn require_ok(&self, checked: Result<(), String>) {
        if let Err(what) = checked {
            self.require(false, || what);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Tick { place, process } => self.tick(place, process),
            Event::Arrive(frame) => self.arrive(frame),
            Event::Keepalives { place, process, envelopes } => {
                if self.is_running(place, process) {
                    envelopes.iter().for_each(|envelope| self.send(place, process, envelope, None));
                }
            }
            Event::Sync { place, process, job, began } => self.end_sync(place, process, job, began),
            Event::Job { place, process, job } => self.end_job(place, process, job),
            Event::Start(place) => self.start(place),
            Event::BootstrapRound { place, process } => self.run_bootstrap_round(place, process),
            Event::Die { place, process, power } => {
                if self.machines[place.0].process == process && self.machines[place.0].replica.is_some() {
                    self.die(place, power);
                }
            }
            Event::Link { place, process, peer, is_open } => self.link(place, process, peer, is_open),
            Event::Client(client) => self.client(client),
            Event::GiveUp(token) => self.give_up(token),
            Event::Watch => self.watch(),
            Event::Fault(fault) => self.fault(fault),
            Event::Lull => self.lull(),
            Event::Admin => self.administer(),
            Event::AskLeader(place) => self.send_request(place),
            Event::OldCopyDeadline { place, leader, term } => self.check_old_copy(place, leader, term),
            Event::TransferDeadline { place, term } => self.check_transfer(place, term),
            Event::Relief { place, fault } => self.relieve(place, fault),
        }
    }
}
