//! [`Watch`]: the subscriber's side of a watch.

use std::future::poll_fn;
use std::iter::FusedIterator;
use std::sync::{Arc, Once, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use crossbeam_channel::{Iter, Receiver, RecvError, RecvTimeoutError, TryIter, TryRecvError};

use super::callback_pool::CallbackPool;
use super::filter::Filter;
use super::hub::Hub;
use super::subscription::Subscription;
use super::watcher::{WatchWaker, WatcherId};
use crate::base::model::event::Event;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::os::calls::Process;

/// A stream of the changes to a key. Each change is delivered once, in the order of the indexes.
///
/// You can iterate over a watch, poll it from an async task, use it in a `select!`, or attach a callback with
/// [`Watch::on_event`]. A watch does not keep the store open. When the store closes, the watch delivers the
/// events that are already queued, and then ends. Drop the watch to end it earlier.
///
/// A slow subscriber never blocks a writer. Events wait in a channel (see
/// [`WatchBuilder::buffer`](crate::WatchBuilder::buffer)). If it is full, later events come from the store's
/// history. If the history does not reach back far enough, the subscriber gets an [`Event::Resync`] with the
/// current content, and then the changes that follow.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let watch = store.watch("/jobs").recursive().start()?;
/// store.set("/jobs/7", "queued")?;
/// store.set("/jobs/7", "done")?;
///
/// let values = watch.iter().take(2).map(|event| event.change().unwrap().node.text().unwrap().to_owned());
/// assert_eq!(values.collect::<Vec<_>>(), ["queued", "done"]);
/// # Ok::<(), spinney::Error>(())
/// ```
///
/// A watch can also start in the past. This one resumes right after a change that the application has already
/// seen:
///
/// ```
/// let store = spinney::Store::in_memory();
/// let seen = store.set("/a", "1")?.index();
/// store.set("/a", "2")?;
///
/// let watch = store.watch("/a").since(seen.next()).start()?;
/// assert_eq!(watch.try_recv().unwrap().change().unwrap().node.text(), Some("2"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping it ends the watch"]
pub struct Watch {
    // Declared first, so that the hub removes the watcher while its channel is still open.
    registration: Registration,
    receiver: Receiver<Event>,
    /// Waker of the task that polls this watch.
    waker: Arc<WatchWaker>,
    /// Ensures that the hub is told only once, on the first poll that has to wait, that an async task needs
    /// to be woken.
    polled: Once,
}

impl Watch {
    pub(super) fn new(registration: Registration, receiver: Receiver<Event>, waker: Arc<WatchWaker>) -> Self {
        Self { registration, receiver, waker, polled: Once::new() }
    }

    /// Key that is watched.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.registration.filter.key
    }

    /// Returns the index up to which all matching changes have been put into the channel, or `None` if the
    /// store is closed. Changes to other keys advance this position, too.
    ///
    /// To be sure that you have seen every event up to the position, read the position first and drain the
    /// channel afterwards. In the opposite order, an event could arrive in between.
    pub(crate) fn position(&self) -> Option<Index> {
        let Registration { hub, id, filter, .. } = &self.registration;
        hub.upgrade()?.position(*id, filter)
    }

    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// [`RecvError`] if the store is closed and all events were received.
    pub fn recv(&self) -> Result<Event, RecvError> {
        self.receiver.recv()
    }

    /// Waits for the next event, but no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// [`RecvTimeoutError::Timeout`] after `timeout`; [`RecvTimeoutError::Disconnected`] if the store is
    /// closed and all events were received.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<Event, RecvTimeoutError> {
        self.receiver.recv_timeout(timeout)
    }

    /// Returns the next event without waiting.
    ///
    /// # Errors
    ///
    /// [`TryRecvError::Empty`] if there is no event now; [`TryRecvError::Disconnected`] if the store is
    /// closed and all events were received.
    pub fn try_recv(&self) -> Result<Event, TryRecvError> {
        self.receiver.try_recv()
    }

    /// Like [`Watch::recv`], but can be awaited on any runtime. It is cancel-safe: if you drop the future, as
    /// `select!` does, no event is lost.
    ///
    /// Only one task can wait for a watch: the last one that has polled it.
    ///
    /// # Errors
    ///
    /// [`RecvError`] when the store is closed and all events were received.
    ///
    /// ```
    /// async fn follow(store: &spinney::Store) -> Result<(), spinney::Error> {
    ///     let watch = store.watch("/services").recursive().start()?;
    ///     while let Ok(event) = watch.recv_async().await {
    ///         println!("the services have changed at index {}", event.index());
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn recv_async(&self) -> Result<Event, RecvError> {
        poll_fn(|context| self.poll_recv(context)).await.ok_or(RecvError)
    }

    /// Polls for the next event, for a future or stream of your own. If no event is ready, returns `Pending` and
    /// wakes the task when one arrives. Returns `Ready(None)` when the store is closed and all events were
    /// received.
    ///
    /// Only one task can wait for a watch: the last one that called this function.
    pub fn poll_recv(&self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        if let Ok(event) = self.receiver.try_recv() {
            return Poll::Ready(Some(event));
        }

        self.polled.call_once(|| self.registration.mark_polled());
        let ended = self.waker.listen(context.waker());

        // Check again: an event that was sent before the waker was stored has not woken the task.
        match self.receiver.try_recv() {
            Ok(event) => Poll::Ready(Some(event)),
            Err(TryRecvError::Empty) if !ended => Poll::Pending,
            Err(_) => Poll::Ready(None),
        }
    }

    /// Iterates over the events, and waits for each, until the store is closed.
    pub fn iter(&self) -> Iter<'_, Event> {
        self.receiver.iter()
    }

    /// Iterates over the events that are available now, without waiting.
    pub fn try_iter(&self) -> TryIter<'_, Event> {
        self.receiver.try_iter()
    }

    /// Returns the watch's channel, for use in [`crossbeam_channel::select!`]. If you clone the receiver and
    /// drop the watch, the clone delivers the queued events and then disconnects.
    ///
    /// ```
    /// use std::time::Duration;
    /// use crossbeam_channel::{after, select};
    ///
    /// let store = spinney::Store::in_memory();
    /// let (orders, stock) = (store.watch("/orders").start()?, store.watch("/stock").start()?);
    /// store.set("/stock", 5)?;
    /// select! {
    ///     recv(orders.receiver()) -> event => panic!("nothing was ordered: {event:?}"),
    ///     recv(stock.receiver()) -> event => assert_eq!(event?.index(), store.get("/stock")?.modified()),
    ///     recv(after(Duration::from_secs(5))) -> _ => panic!("the stock did change"),
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn receiver(&self) -> &Receiver<Event> {
        &self.receiver
    }

    /// Calls `callback` with each event on a background thread, until the returned [`Subscription`] is dropped
    /// or the store is closed.
    ///
    /// The calls come one at a time and in order, but not always on the same thread, because the
    /// subscriptions of a store share their threads. A callback that blocks does not delay the others.
    ///
    /// If the callback panics, only its own subscription ends. If the callback owns a handle of the store, it
    /// keeps the store open.
    ///
    /// # Errors
    ///
    /// An error of the operating system if it cannot start a thread.
    ///
    /// ```
    /// use std::sync::mpsc;
    ///
    /// let store = spinney::Store::in_memory();
    /// let (sender, changed) = mpsc::channel();
    /// let subscription = store.watch("/config").start()?.on_event(move |event| {
    ///     sender.send(event.index()).ok();
    /// })?;
    /// let index = store.set("/config", "new")?.index();
    /// assert_eq!(changed.recv()?, index);
    /// drop(subscription);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn on_event(self, callback: impl FnMut(Event) + Send + 'static) -> io::Result<Subscription> {
        // If the store is gone, or this is a forked child, a new pool delivers the events that are still queued.
        let pool = match self.registration.hub.upgrade() {
            Some(hub) if hub.callback_pool.process.is_current() => Arc::clone(&hub.callback_pool),
            _ => CallbackPool::new(),
        };
        Subscription::start(pool, self, Box::new(callback))
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("key", self.key())
            .field("recursive", &self.registration.filter.recursive)
            .field("queued", &self.receiver.len())
            .finish_non_exhaustive()
    }
}

impl<'a> IntoIterator for &'a Watch {
    type Item = Event;
    type IntoIter = Iter<'a, Event>;

    fn into_iter(self) -> Iter<'a, Event> {
        self.iter()
    }
}

impl IntoIterator for Watch {
    type Item = Event;
    type IntoIter = WatchIter;

    fn into_iter(self) -> WatchIter {
        WatchIter { watch: self }
    }
}

/// A blocking iterator over the events of a watch. It ends when the store is closed. Dropping it ends the
/// watch.
#[derive(Debug)]
pub struct WatchIter {
    watch: Watch,
}

impl Iterator for WatchIter {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        self.watch.recv().ok()
    }
}

impl FusedIterator for WatchIter {}

/// Links a [`Watch`] to its sending end in the hub. Dropping it removes that watcher from the hub.
pub(super) struct Registration {
    /// Weak, so that a watch does not keep the hub alive.
    hub: Weak<Hub>,
    id: WatcherId,
    filter: Filter,
    /// The process that started the watch, recorded to detect a drop in a forked child.
    process: Process,
}

impl Registration {
    pub(super) fn new(hub: &Arc<Hub>, id: WatcherId, filter: Filter) -> Self {
        Self { hub: Arc::downgrade(hub), id, filter, process: Process::current() }
    }

    fn mark_polled(&self) {
        if let Some(hub) = self.hub.upgrade() {
            hub.mark_polled(self.id, &self.filter);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // In a forked child process, the hub's lock may be held forever by a thread that no longer exists.
        // The hub delivers nothing there, so leave it alone.
        if let Some(hub) = self.hub.upgrade()
            && self.process.is_current()
        {
            hub.unregister(self.id, &self.filter);
        }
    }
}
