//! Workers of this version and of the previous release share a queue, during a rolling upgrade and after it.

use super::crew::{self, Crew};
use super::plain_worker::Role;
use crate::processes::cluster::{Cluster, url};
use crate::processes::upgrades::{OldRelease, records_facts, upgrade};
use crate::support::addresses::free_addresses;
use crate::support::{seeds, wait_until};

const NEW_WORKERS: [&str; 3] = ["new-member", "new-mirror-0", "new-mirror-2"];

/// The first and the last server to be upgraded have a mirror of each version. Each version also has a member of its own.
#[test]
#[ignore = "long"]
fn old_workers_run_only_plain_tasks_and_each_task_ends_once() {
    let Some(old) = OldRelease::from_env() else { return };
    for seed in seeds(0..1) {
        println!("seed {seed}");
        let mut cluster = Cluster::of_version(&old.cli);
        let mut crew = Crew::new(seed);
        let addresses = free_addresses(2);
        let [old_member, new_member] = [0, 1].map(|number| Role::Learner {
            data: crew.path(&format!("member-{number}")),
            listen: addresses[number].to_string(),
            join: cluster.members[0].peers.to_string(),
        });
        crew.start(Some(&old), "old-member", &old_member);
        crew.wait_for_pushes();
        crew.start(None, "new-member", &new_member);
        for member in [0, 2] {
            let mirror = Role::Mirror { urls: vec![url(cluster.members[member].clients)] };
            crew.start(Some(&old), &format!("old-mirror-{member}"), &mirror);
            crew.start(None, &format!("new-mirror-{member}"), &mirror);
        }
        let_both_versions_work(&mut crew);

        for member in 0..3 {
            crew.note(format!("upgrade member {member}"));
            upgrade(&mut cluster, member);
            let_both_versions_work(&mut crew);
        }

        crew.note("upgrade the last member, so that only mirrors are old".to_owned());
        crew.kill("old-member");
        crew.start(None, "old-member", &old_member);
        wait_until("facts are recorded", || records_facts(&cluster, 0));
        let_both_versions_work(&mut crew);

        let store = crew::connect([url(cluster.members[0].clients)]);
        crew.drain(&store);
        crew.check(&store);
    }
}

/// The new workers could win each plain task. So they are frozen for a while, and the old ones face all that they have left.
fn let_both_versions_work(crew: &mut Crew) {
    crew.wait_for_pushes();
    crew.wait_for_finishes("new-");
    NEW_WORKERS.iter().for_each(|name| crew.signal(name, "STOP"));
    crew.wait_for_finishes("old-mirror");
    NEW_WORKERS.iter().for_each(|name| crew.signal(name, "CONT"));
    crew.wait_for_finishes("new-");
}
