//! Full disks: leadership moves to a member with space. If too few members have room, deletes continue.

use spinney::Error;

use super::trio::Trio;
use crate::support::wait_until;

impl Trio {
    /// Writes through `member` until a write is refused for want of space. Returns the reason.
    fn fill(&self, member: usize) -> String {
        let mut refusal = None;
        let mut round = 0;
        wait_until("a write is refused", || {
            round += 1;
            refusal = self.write(member, round).err();
            refusal.is_some()
        });
        no_space(&refusal.unwrap())
    }

    fn leads(&self, member: usize) -> bool {
        self.stores[member].cluster().unwrap().is_leader()
    }
}

/// Returns the reason of [`Error::NoSpace`], which may be the cause of a write with an unknown outcome.
fn no_space(error: &Error) -> String {
    match error {
        Error::NoSpace { what } => what.clone(),
        Error::Unavailable { cause, .. } => no_space(cause),
        error => panic!("{error:?}"),
    }
}

#[test]
#[ignore = "long"]
fn a_leader_with_a_full_disk_is_replaced_and_no_write_fails() {
    let trio = Trio::with_small_logs();
    let (leader, name) = (trio.leader(), trio.leader() + 1);
    trio.disks[leader].set_full(true);
    let mut round = 0;
    wait_until("another member leads", || {
        round += 1;
        for member in 0..3 {
            let written = trio.write(member, round);
            // Once another member leads, this one soon lacks space to follow.
            assert!(written.is_ok() || member == leader && !trio.leads(leader), "{written:?}");
        }
        !trio.leads(leader)
    });
    let next = trio.leader();
    trio.wait_for_problem(leader, "the log is full: cannot allocate ");
    trio.wait_for_problem(next, &format!("the log of member n{name} is full: cannot allocate "));

    // The member with the full disk follows until its reserve is used up. Then only its own clients get errors.
    let why = trio.fill(leader);
    assert!(why.contains("cannot allocate"), "{why}");
    (0..3).filter(|member| *member != leader).for_each(|member| trio.write(member, 0).unwrap());
    assert!(trio.leads(next));

    trio.disks[leader].set_full(false);
    trio.wait_until_healthy();
    trio.write(leader, 0).unwrap();
    assert!(trio.leads(next), "leadership does not return with the space");
}

#[test]
#[ignore = "long"]
fn if_too_few_members_have_space_only_deletes_are_accepted() {
    let trio = Trio::with_small_logs();
    trio.write(0, 0).unwrap();
    trio.disks.iter().for_each(|disk| disk.set_full(true));
    (0..3).for_each(|member| drop(trio.fill(member)));
    (0..3).for_each(|member| trio.wait_for_problem(member, "the log is full: "));
    // Leadership may have moved while one member still had some space.
    let leader = trio.leader();
    for member in 0..3 {
        let why = trio.fill(member);
        assert!(why.contains("cannot allocate"), "{why}");
        trio.stores[member].delete(format!("/n/{member}")).unwrap();
        trio.wait_for_problem(member, "only deletes are accepted: ");
    }
    assert!(trio.leads(leader), "no other member has space");

    // The leader alone is no majority.
    trio.disks[leader].set_full(false);
    for member in 0..3 {
        trio.wait_for_problem(member, "only deletes are accepted: too few members have space");
        trio.stores[member].delete(format!("/n/{}", 3 + member)).unwrap();
    }
    trio.disks[(leader + 1) % 3].set_full(false);
    wait_until("a majority has space again", || trio.write(leader, 1).is_ok());
    trio.disks.iter().for_each(|disk| disk.set_full(false));
    trio.wait_until_healthy();
    (0..3).for_each(|member| trio.write(member, 2).unwrap());
    assert!(trio.leads(leader));
}
