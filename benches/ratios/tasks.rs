//! Rows whose callers push tasks, or work through a backlog. A worker finishes each task together with a result.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::Error;
use spinney::queue::TaskBuilder;

use crate::Result;
use crate::callers::{Limit, Tally, Turn, WORK_DIR, complete};

const QUEUE: &str = "/work/orders";
const RESULTS: &str = "/work/results";

/// As many groups as 64 workers need, so that the order within a group keeps none of them idle.
const GROUPS: u64 = 100;

const DELAY_MAX: Duration = Duration::from_millis(20);
const LARGE_TASK_BYTES: usize = 16 << 10;

#[derive(PartialEq, Serialize, Deserialize)]
struct Order {
    customer: String,
    cents: u64,
}

/// Gives the task with this number its options.
type Configure = fn(TaskBuilder<'_, Order>, u64) -> TaskBuilder<'_, Order>;

impl Order {
    /// The name of the customer is padded to `bytes`.
    fn new(number: u64, bytes: usize) -> Self {
        Self { customer: format!("customer-{number:0bytes$}"), cents: number }
    }
}

pub(crate) fn pushes(turn: &Turn<'_>) -> Result<Tally> {
    let tally = turn
        .repeat(async |call| complete!(call, call.store.queue(QUEUE)?.push(&Order::new(call.number, 0))))?;
    let length = turn.callers.store().queue::<Order>(QUEUE)?.len();
    turn.callers.remove(WORK_DIR)?;
    tally.verify("the length of the queue", length as u64)
}

pub(crate) fn plain(turn: &Turn<'_>) -> Result<Tally> {
    drain(turn, push_backlog(turn, 0, |task, _| task)?)
}

pub(crate) fn grouped(turn: &Turn<'_>) -> Result<Tally> {
    drain(turn, push_backlog(turn, 0, |task, number| task.group((number % GROUPS).to_string()))?)
}

/// The tasks become due in another order than that of their pushes. The workers start when all are due.
pub(crate) fn delayed(turn: &Turn<'_>) -> Result<Tally> {
    let backlog = push_backlog(turn, 0, |task, number| task.after(DELAY_MAX / (1 + (number % 10) as u32)))?;
    std::thread::sleep(DELAY_MAX);
    drain(turn, backlog)
}

pub(crate) fn large(turn: &Turn<'_>) -> Result<Tally> {
    drain(turn, push_backlog(turn, LARGE_TASK_BYTES, |task, _| task)?)
}

/// Pushes about as many tasks as the workers finish in a turn, and returns their number.
fn push_backlog(turn: &Turn<'_>, bytes: usize, configure: Configure) -> Result<u64> {
    let store = turn.callers.store();
    let queue = store.queue::<Order>(QUEUE)?;
    let backlog = ((turn.last_rate * turn.slice.as_secs_f64()) as u64).max(2 * turn.callers.count() as u64);
    for batch in Vec::from_iter(0..backlog).chunks(100) {
        let push_all = store.transact(|txn| {
            batch.iter().try_for_each(|&number| {
                txn.push_task(configure(queue.task(&Order::new(number, bytes)), number)).map(drop)
            })
        });
        push_all.wait()?;
    }
    Ok(backlog)
}

fn drain(turn: &Turn<'_>, backlog: u64) -> Result<Tally> {
    let open = |store: &spinney::Store| Ok((store.queue::<Order>(QUEUE)?, store.table::<u64>(RESULTS)?));
    let handles = turn.callers.stores().iter().map(open).collect::<std::result::Result<Vec<_>, Error>>()?;
    let (queue, results) = handles[0].clone();
    let tally = turn.callers.repeat(Limit::Calls(backlog), move |call| {
        let (queue, results) = handles[call.store_number].clone();
        async move {
            let claim = complete!(call, queue.claim())?;
            let cents = claim.task().cents;
            let finish = call.store.transact(|txn| {
                txn.finish(&claim)?;
                txn.insert(&results, &cents.to_string(), &cents)
            });
            complete!(call, finish)
        }
    })?;

    let (left, finished) = (queue.len() as u64, results.iter()?.count() as u64);
    drop(queue);
    turn.callers.remove(WORK_DIR)?;
    if left + finished != backlog {
        return Err(format!("of {backlog} tasks, {left} are left and {finished} have a result").into());
    }
    tally.verify("the number of results", finished)
}
