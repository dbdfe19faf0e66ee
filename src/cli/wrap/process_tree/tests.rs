//! Tests of [`ProcessTree`] on a simulated machine. Its processes fork, exit and change their groups at
//! random, even in the middle of a scan, and it has so few process IDs that they are reused all the time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use signal_hook::consts::{SIGKILL, SIGTERM};

use super::{ProcessIdentity, ProcessInfo, ProcessTable, ProcessTree};
use crate::base::model::random::Random;

const WRAPPER: i32 = 2;
const SUPERVISOR: i32 = 3;
/// An unrelated program in the wrapper's session, with a process group of its own.
const NEIGHBOUR: i32 = 4;
const MAIN: i32 = 5;
const REUSED_IDS: Range<i32> = MAIN..16;

#[derive(Clone, Default)]
struct SimulatedProcess {
    info: ProcessInfo,
    is_descendant: bool,
    /// True if the supervisor is not permitted to signal the process.
    is_protected: bool,
    sigterms: u32,
}

struct Machine {
    seed: u64,
    random: Random,
    processes: BTreeMap<i32, SimulatedProcess>,
    clock: u64,
    adopts_orphans: bool,
    /// Whether processes fork and exit while the supervisor lists them.
    is_busy: bool,
}

impl Machine {
    fn new(seed: u64, adopts_orphans: bool) -> RefCell<Self> {
        let mut processes = BTreeMap::new();
        for (id, parent) in [(WRAPPER, 1), (SUPERVISOR, WRAPPER), (NEIGHBOUR, 1), (MAIN, SUPERVISOR)] {
            let identity = ProcessIdentity { started: 0, id };
            let info = ProcessInfo { identity, parent, group: id, session: 1, ..ProcessInfo::default() };
            processes.insert(id, SimulatedProcess { info, is_descendant: id == MAIN, ..Default::default() });
        }
        RefCell::new(Self {
            seed,
            random: Random::new(seed),
            processes,
            clock: 0,
            adopts_orphans,
            is_busy: false,
        })
    }

    /// Starts a child of `parent`. As in a real kernel, an ID is not free while a group or session uses it.
    fn fork(&mut self, parent: i32) -> Option<&mut ProcessInfo> {
        let uses = |info: &ProcessInfo, id| [info.identity.id, info.group, info.session].contains(&id);
        let id =
            REUSED_IDS.into_iter().find(|id| !self.processes.values().any(|other| uses(&other.info, *id)))?;

        self.clock += 1;
        let mut child = SimulatedProcess { sigterms: 0, ..self.processes[&parent].clone() };
        child.info.identity = ProcessIdentity { started: self.clock, id };
        child.info.parent = parent;
        Some(&mut self.processes.entry(id).or_insert(child).info)
    }

    fn fork_into_new_session(&mut self, parent: i32) -> Option<i32> {
        let child = self.fork(parent)?;
        child.group = child.identity.id;
        child.session = child.identity.id;
        Some(child.identity.id)
    }

    /// Terminates a process. Only the supervisor's children stay as zombies, because other parents reap at
    /// once.
    fn exit(&mut self, id: i32) {
        let mut process = self.processes.remove(&id).unwrap();
        for child in self.processes.values_mut().filter(|child| child.info.parent == id) {
            child.info.parent = if child.is_descendant && self.adopts_orphans { SUPERVISOR } else { 1 };
        }

        if process.info.parent == SUPERVISOR {
            process.info.is_zombie = true;
            self.processes.insert(id, process);
        }
    }

    /// Lets a random process fork or exit.
    fn step(&mut self) {
        let id = self.random.between(NEIGHBOUR as u32, REUSED_IDS.end as u32) as i32;
        if self.processes.get(&id).is_none_or(|process| process.info.is_zombie) {
            return;
        }

        let action = self.random.between(0, 8);
        if action >= 5 && id != NEIGHBOUR {
            self.exit(id);
        } else if action == 0 {
            self.fork_into_new_session(id);
        } else if let Some(child) = self.fork(id) {
            match action {
                1 => child.group = child.identity.id,
                2 if child.session == 1 => child.group = WRAPPER,
                3 if child.session == 1 => child.group = NEIGHBOUR,
                _ => {}
            }
        }
    }

    fn deliver(&mut self, id: i32, signal: i32) -> bool {
        let process = self.processes.get_mut(&id).unwrap();
        assert!(
            process.is_descendant,
            "seed {}: an unrelated process has received signal {signal}",
            self.seed
        );
        if process.is_protected {
            return false;
        }

        if signal == SIGTERM {
            process.sigterms += 1;
            assert_eq!(process.sigterms, 1, "seed {}: a second SIGTERM", self.seed);
        } else if signal == SIGKILL {
            self.exit(id);
        }
        true
    }

    fn ids(&self, accepts: impl Fn(&SimulatedProcess) -> bool) -> Vec<i32> {
        self.processes
            .values()
            .filter(|process| accepts(process))
            .map(|process| process.info.identity.id)
            .collect()
    }
}

impl ProcessTable for &RefCell<Machine> {
    fn own_id_and_session(&self) -> (i32, i32) {
        (SUPERVISOR, 1)
    }

    fn adopts_orphans(&self) -> bool {
        self.borrow().adopts_orphans
    }

    fn has_children(&self) -> bool {
        self.borrow().processes.values().any(|process| process.info.parent == SUPERVISOR)
    }

    fn has_group(&self, group: i32) -> bool {
        self.borrow().processes.values().any(|process| process.info.group == group)
    }

    fn list(&self) -> Vec<ProcessInfo> {
        let mut list = Vec::new();
        for id in WRAPPER..REUSED_IDS.end {
            list.extend(self.find(id));
            if self.borrow().is_busy {
                self.borrow_mut().step();
                self.borrow_mut().step();
            }
        }
        list
    }

    fn find(&self, id: i32) -> Option<ProcessInfo> {
        self.borrow().processes.get(&id).map(|process| process.info.clone())
    }

    fn signal_process(&self, process: ProcessIdentity, signal: i32) -> bool {
        !self.exists(process) || self.borrow_mut().deliver(process.id, signal)
    }

    fn signal_group(&self, group: i32, signal: i32) {
        let mut machine = self.borrow_mut();
        for id in machine.ids(|process| process.info.group == group) {
            machine.deliver(id, signal);
        }
    }
}

fn tree_on(machine: &RefCell<Machine>) -> ProcessTree<&RefCell<Machine>> {
    let mut tree = ProcessTree::new(machine, WRAPPER);
    tree.set_main(MAIN);
    tree
}

/// Reaps zombies and scans, as the supervisor does in each iteration. Returns true if any process of the tree
/// is left.
fn reap_and_scan(tree: &mut ProcessTree<&RefCell<Machine>>) -> bool {
    if tree.table.find(MAIN).is_some_and(|main| main.is_zombie) {
        tree.mark_main_reaped();
    }
    tree.table.borrow_mut().processes.retain(|_, process| !process.info.is_zombie);
    tree.scan()
}

#[test]
fn all_descendants_exit_and_no_unrelated_process_is_signalled() {
    let first = std::env::var("SPINNEY_SEED").map_or(0, |seed| seed.parse().unwrap());
    let count = std::env::var("SPINNEY_SEEDS").map_or(1_000, |count| count.parse().unwrap());
    for seed in first..first + count {
        let machine = Machine::new(seed, true);
        let mut tree = tree_on(&machine);
        for _ in 0..40 {
            machine.borrow_mut().step();
        }
        machine.borrow_mut().is_busy = true;

        tree.terminate_main_group(SIGTERM);
        for iteration in 0.. {
            assert!(iteration < 50, "seed {seed}: the process tree does not exit");
            if !reap_and_scan(&mut tree) {
                break;
            }
            if iteration < 3 {
                tree.terminate(SIGTERM, false);
            } else {
                tree.kill();
            }
        }
        assert!(machine.borrow().ids(|process| process.is_descendant).is_empty(), "seed {seed}: one is left");
    }
}

#[test]
fn a_daemon_is_spared_but_not_a_process_that_our_own_signal_has_orphaned() {
    let machine = Machine::new(0, true);
    let mut tree = tree_on(&machine);
    let daemon = machine.borrow_mut().fork_into_new_session(MAIN).unwrap();
    let su = machine.borrow_mut().fork(MAIN).unwrap().identity.id;
    machine.borrow_mut().fork_into_new_session(su);
    machine.borrow_mut().exit(MAIN);

    tree.spare_daemons();
    assert!(reap_and_scan(&mut tree));
    tree.terminate(SIGTERM, false);
    assert_eq!(machine.borrow().ids(|process| process.sigterms > 0), [su]);

    machine.borrow_mut().exit(su);
    assert!(reap_and_scan(&mut tree));
    tree.kill();
    assert!(!reap_and_scan(&mut tree));
    assert_eq!(machine.borrow().ids(|process| process.is_descendant), [daemon]);
}

#[test]
fn a_child_of_a_daemon_in_the_group_of_the_command_is_not_waited_for() {
    let machine = Machine::new(0, true);
    let mut tree = tree_on(&machine);
    let daemon = machine.borrow_mut().fork_into_new_session(MAIN).unwrap();
    machine.borrow_mut().fork(MAIN).unwrap().parent = daemon;
    machine.borrow_mut().exit(MAIN);

    tree.spare_daemons();
    assert!(!reap_and_scan(&mut tree));
}

#[test]
fn a_process_that_may_not_be_signalled_is_named_and_waited_for() {
    let machine = Machine::new(0, true);
    let mut tree = tree_on(&machine);
    let sudo = machine.borrow_mut().fork_into_new_session(MAIN).unwrap();
    machine.borrow_mut().fork_into_new_session(sudo);
    machine.borrow_mut().processes.get_mut(&sudo).unwrap().is_protected = true;

    assert!(reap_and_scan(&mut tree));
    assert_eq!(tree.kill().iter().map(|process| process.identity.id).collect::<Vec<_>>(), [sudo]);
    assert!(reap_and_scan(&mut tree));
    assert_eq!(machine.borrow().ids(|process| process.is_descendant), [sudo]);

    machine.borrow_mut().exit(sudo);
    assert!(!reap_and_scan(&mut tree));
}

#[test]
fn without_adoption_an_orphan_is_remembered_but_not_confused_with_a_reused_pid() {
    let machine = Machine::new(0, false);
    let mut tree = tree_on(&machine);
    let [orphan, replaced] = [(); 2].map(|()| machine.borrow_mut().fork_into_new_session(MAIN).unwrap());
    assert!(reap_and_scan(&mut tree));

    machine.borrow_mut().exit(MAIN);
    machine.borrow_mut().exit(replaced);
    assert_eq!(machine.borrow_mut().fork_into_new_session(NEIGHBOUR), Some(replaced));
    assert!(reap_and_scan(&mut tree));
    tree.terminate(SIGTERM, false);
    assert_eq!(machine.borrow().ids(|process| process.sigterms > 0), [orphan]);

    tree.kill();
    assert!(!reap_and_scan(&mut tree));
}
