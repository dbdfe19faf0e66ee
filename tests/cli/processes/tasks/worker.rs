//! A process that pushes tasks of each kind, and ends its claims in each way.

use std::thread;
use std::time::Duration;

use spinney::{Claim, Error};

use super::plain_worker::{self, Ending, Event, Kind, OPTIONS_VARIABLE, Task, Worker, note, unless_outage};
use crate::support::Random;

/// A table with the number of tasks that each group has had. They are named `GROUP-0`, `GROUP-1`, and so on.
pub(super) const GROUP_SIZES: &str = "/groups";

/// The names of the tasks of a backlog begin with this. They take no time, so that the stores race for them.
pub(super) const BACKLOG: &str = "backlog";

/// A table with the time before which a retried task must not start again.
const RETRY_TIMES: &str = "/retries";

const GROUPS: u64 = 4;

const DELAY_MAX_MS: u64 = 1_500;

/// Long enough that most faults hit a claim.
const WORK_MAX_MS: u64 = 80;

/// Runs the worker, if a [`Crew`](super::crew::Crew) has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if std::env::var_os(OPTIONS_VARIABLE).is_some() {
        plain_worker::run(push, work);
    }
}

fn push(worker: &Worker, number: u64) {
    let Worker { store, queue, options, .. } = worker;
    let mut random = Random::new(options.seed.wrapping_add(number));
    let task = |kind| Task { name: worker.task_name(number), kind };

    match random.below(10) {
        0..3 => worker.note_push(worker.task_name(number), queue.push(&task(Kind::Plain)).wait()),
        3..5 => {
            let delay = Duration::from_millis(random.below(DELAY_MAX_MS));
            let time = store.now() + delay;
            let task = task(Kind::Delayed(time.get()));
            let push =
                if random.one_in(2) { queue.task(&task).at(time) } else { queue.task(&task).after(delay) };
            worker.note_push(task.name.clone(), push.push().wait().map(drop));
        }
        5 => {
            let task = task(Kind::Named);
            worker.note_push(task.name.clone(), queue.task(&task).id(&task.name).push().wait().map(drop));
        }
        6 => {
            // All processes arrive at the same id within a second.
            let task = Task { name: format!("hopeless-{}", store.now().get() / 1_000), kind: Kind::Hopeless };
            if let Some(task) = unless_outage(queue.task(&task).id(&task.name).push().wait()) {
                note(&Event::Pushed { by: options.name.clone(), task });
            }
        }
        _ => {
            if let Some(task) = unless_outage(push_grouped(worker, &format!("group{}", random.below(GROUPS))))
            {
                note(&Event::Pushed { by: options.name.clone(), task });
            }
        }
    }
}

/// Pushes the next task of `group`, and returns its name.
fn push_grouped(Worker { store, queue, .. }: &Worker, group: &str) -> Result<String, Error> {
    let sizes = store.table::<u32>(GROUP_SIZES)?;
    let push = store.transact(|txn| {
        let size = txn.get(&sizes, group)?.unwrap_or(0);
        let task = Task { name: format!("{group}-{size}"), kind: Kind::Grouped(group.to_owned()) };
        txn.insert(&sizes, group, &(size + 1))?;
        txn.push_task(queue.task(&task).group(group))?;
        Ok(task.name)
    });
    push.wait()
}

fn work(worker: &Worker, claim: Claim<Task>) -> Result<(), Error> {
    let (started, token) = (worker.store.now().get(), claim.lock().token().get());
    let Task { name, kind } = claim.task();
    let retry_times = worker.store.table::<u64>(RETRY_TIMES)?;
    let first_time = if let Kind::Delayed(time) = kind { *time } else { 0 };
    let time = retry_times.get(name)?.unwrap_or(0).max(first_time);
    assert!(started >= time, "{name} has started {} ms early", time - started);

    let previous = worker.begin(&claim)?;
    assert!(previous < Some(token), "{name} has the token {token} after {previous:?}");
    if name.starts_with(BACKLOG) {
        return worker.end(&claim, Ending::Finished, |txn| txn.finish(&claim));
    }

    let mut random = Random::new(worker.options.seed.wrapping_add(token));
    thread::sleep(Duration::from_millis(random.below(WORK_MAX_MS)));
    match random.below(20) {
        0..2 => {
            let delay = Duration::from_millis(random.below(DELAY_MAX_MS / 5));
            worker.end(&claim, Ending::Retried, |txn| {
                txn.insert(&retry_times, name, &(worker.store.now() + delay).get())?;
                txn.retry(&claim, delay)
            })
        }
        2..4 => {
            note(&worker.ended(&claim, Ending::Dropped));
            Ok(())
        }
        4 => {
            let released = worker.ended(&claim, Ending::Released);
            claim.release().wait().map(|()| note(&released))
        }
        roll if roll == 5 || *kind == Kind::Hopeless => {
            worker.end(&claim, Ending::Failed, |txn| txn.fail(&claim, name))
        }
        _ => worker.end(&claim, Ending::Finished, |txn| txn.finish(&claim)),
    }
}
