//! Callers that repeat a call, as tasks or as threads, and the tally of their calls.
//!
//! A row writes its call once, as a future that passes each wait through [`complete!`]. For a blocking caller, that
//! future never yields.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use spinney::error::ErrorKind;
use spinney::{Error, Store};
use tokio::runtime::Runtime;

use crate::Result;

/// The directory for the data of a row. It is removed after the row.
pub(crate) const WORK_DIR: &str = "/work";

/// The styles, by their names on the command line.
pub(crate) const STYLES: [(&str, Style); 2] = [("awaited", Style::Awaited), ("blocking", Style::Blocking)];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Style {
    Awaited,
    Blocking,
}

/// Waits for a `Waiter` or a `Transact` in the style of a [`Call`].
macro_rules! complete {
    ($call:expr, $waiter:expr) => {{
        let waiter = $waiter;
        match $call.style {
            $crate::callers::Style::Awaited => waiter.await,
            $crate::callers::Style::Blocking => waiter.wait(),
        }
    }};
}
pub(crate) use complete;

/// The result of one call.
pub(crate) type Outcome = std::result::Result<(), Error>;

/// A number of callers, who are spread evenly over some stores.
pub(crate) struct Callers {
    stores: Vec<Store>,
    count: usize,
    style: Style,
    runtime: Runtime,
}

/// One call of one caller.
pub(crate) struct Call {
    pub(crate) store: Store,
    /// The position of `store` in [`Callers::stores`].
    pub(crate) store_number: usize,
    pub(crate) caller: usize,
    /// Counts the calls of all callers in this turn.
    pub(crate) number: u64,
    pub(crate) style: Style,
}

/// One measurement of a row.
pub(crate) struct Turn<'a> {
    pub(crate) callers: &'a Callers,
    pub(crate) slice: Duration,
    /// The calls per second in the row's previous turn, or 0.
    pub(crate) last_rate: f64,
}

/// When the callers begin no more calls.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    Time(Duration),
    Calls(u64),
}

/// The calls of a turn.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) succeeded: u64,
    pub(crate) errors: Vec<Error>,
    /// For each store, the calls that succeeded within the limit. Even a starved caller ends a call once the others stop.
    in_time: Vec<u64>,
    elapsed: Duration,
}

impl Callers {
    pub(crate) fn new(stores: &[Store], count: usize, style: Style) -> Result<Self> {
        let stores = stores.iter().take(count).cloned().collect();
        Ok(Self { stores, count, style, runtime: Runtime::new()? })
    }

    /// The stores that have a caller.
    pub(crate) fn stores(&self) -> &[Store] {
        &self.stores
    }

    /// The store through which rows prepare and check their data.
    pub(crate) fn store(&self) -> &Store {
        &self.stores[0]
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn style(&self) -> Style {
        self.style
    }

    /// Removes a directory, if it exists.
    pub(crate) fn remove(&self, dir: &str) -> Result<()> {
        match self.store().remove(dir).recursive().send() {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Lets all callers repeat `call`. Before and afterwards, all stores have applied all writes.
    pub(crate) fn repeat<F: Future<Output = Outcome> + Send + 'static>(
        &self,
        limit: Limit,
        call: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Result<Tally> {
        self.catch_up()?;
        let (call, begun, start) = (Arc::new(call), Arc::new(AtomicU64::new(0)), Instant::now());
        let callers = (0..self.count).map(|caller| {
            let (store_number, style) = (caller % self.stores.len(), self.style);
            let (store, call, begun) =
                (self.stores[store_number].clone(), Arc::clone(&call), Arc::clone(&begun));
            async move {
                let (mut succeeded, mut in_time, mut errors) = (0, 0, Vec::new());
                let mut number = begun.fetch_add(1, Ordering::Relaxed);
                let mut goes_on = limit.allows(start, number);
                while goes_on {
                    let outcome =
                        call(Call { store: store.clone(), store_number, caller, number, style }).await;
                    number = begun.fetch_add(1, Ordering::Relaxed);
                    goes_on = limit.allows(start, number);
                    match outcome {
                        Ok(()) => {
                            succeeded += 1;
                            in_time += u64::from(goes_on);
                        }
                        Err(error) => errors.push(error),
                    }
                }
                (succeeded, in_time, errors)
            }
        });
        let results = self.run_all(callers)?;

        let mut tally =
            Tally { in_time: vec![0; self.stores.len()], elapsed: start.elapsed(), ..Tally::default() };
        for (caller, (succeeded, in_time, errors)) in results.into_iter().enumerate() {
            tally.succeeded += succeeded;
            tally.in_time[caller % self.stores.len()] += in_time;
            tally.errors.extend(errors);
        }
        self.catch_up()?;
        Ok(tally)
    }

    /// Runs each future in a task or a thread of its own, and returns the outputs in their order.
    fn run_all<T: Send + 'static>(
        &self,
        callers: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
    ) -> Result<Vec<T>> {
        match self.style {
            Style::Awaited => {
                let tasks = Vec::from_iter(callers.map(|caller| self.runtime.spawn(caller)));
                tasks.into_iter().map(|task| Ok(self.runtime.block_on(task)?)).collect()
            }
            Style::Blocking => {
                let run =
                    |caller| move || FutureExt::now_or_never(caller).expect("a blocking caller never yields");
                let threads = Vec::from_iter(callers.map(|caller| thread::spawn(run(caller))));
                threads
                    .into_iter()
                    .map(|thread| Ok(thread.join().map_err(|_| "a caller panicked")?))
                    .collect()
            }
        }
    }

    fn catch_up(&self) -> Outcome {
        self.stores.iter().try_for_each(|store| store.latest().wait().map(drop))
    }
}

impl Turn<'_> {
    /// Lets all callers repeat `call` for the duration of this turn.
    pub(crate) fn repeat<F: Future<Output = Outcome> + Send + 'static>(
        &self,
        call: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Result<Tally> {
        self.callers.repeat(Limit::Time(self.slice), call)
    }
}

impl Limit {
    /// Whether the call with this number may begin now. The first always may, so that no turn is empty.
    fn allows(self, start: Instant, number: u64) -> bool {
        match self {
            Self::Time(slice) => number == 0 || start.elapsed() < slice,
            Self::Calls(calls) => number < calls,
        }
    }
}

impl Tally {
    /// Counts only the calls that succeeded.
    pub(crate) fn per_second(&self) -> f64 {
        self.succeeded as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns the share of the calls that the least successful store has made.
    pub(crate) fn least_share(&self) -> f64 {
        let least = self.in_time.iter().min().copied().unwrap_or(0);
        least as f64 / self.in_time.iter().sum::<u64>().max(1) as f64
    }

    /// Checks that each call has taken effect once. A call that failed may have taken effect or not.
    pub(crate) fn verify(self, what: &str, effects: u64) -> Result<Self> {
        let (succeeded, failed) = (self.succeeded, self.errors.len() as u64);
        if !(succeeded..=succeeded + failed).contains(&effects) {
            return Err(
                format!("{what} is {effects}, but {succeeded} calls succeeded and {failed} failed").into()
            );
        }
        Ok(self)
    }
}
