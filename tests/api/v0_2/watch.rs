//! Watches.

use std::io;
use std::iter::FusedIterator;
use std::task::{Context, Poll};
use std::time::Duration;

use crossbeam_channel::Receiver;
use serde::Serialize;
use spinney::{
    Error, Event, Index, Key, RecvError, RecvTimeoutError, Subscription, TryRecvError, Watch, WatchBuilder,
    WatchIter, WatchStats,
};

use super::{Shared, SharedAndUnwindSafe};

#[rustfmt::skip]
mod watch_builder_items {
    use super::*;

    implements!(for['a] WatchBuilder<'a>: Shared);
    fn recursive<'a>(this: WatchBuilder<'a>) -> WatchBuilder<'a> { this.recursive() }
    fn hidden<'a>(this: WatchBuilder<'a>) -> WatchBuilder<'a> { this.hidden() }
    fn since<'a>(this: WatchBuilder<'a>, index: impl Into<Index>) -> WatchBuilder<'a> { this.since(index) }
    fn buffer<'a>(this: WatchBuilder<'a>, events: usize) -> WatchBuilder<'a> { this.buffer(events) }
    fn start<'a>(this: WatchBuilder<'a>) -> Result<Watch, Error> { this.start() }
}

#[rustfmt::skip]
mod subscription_items {
    use super::*;

    implements!(Subscription: Shared);
    fn is_finished(this: &Subscription) -> bool { this.is_finished() }
}

#[rustfmt::skip]
mod watch_items {
    use super::*;

    implements!(Watch: Shared + IntoIterator<Item = Event, IntoIter = WatchIter>);
    implements!(for['a] &'a Watch: IntoIterator<Item = Event, IntoIter = crossbeam_channel::Iter<'a, Event>>);
    fn key(this: &Watch) -> &Key { this.key() }
    fn recv(this: &Watch) -> Result<Event, RecvError> { this.recv() }
    fn recv_timeout(this: &Watch, timeout: Duration) -> Result<Event, RecvTimeoutError> { this.recv_timeout(timeout) }
    fn try_recv(this: &Watch) -> Result<Event, TryRecvError> { this.try_recv() }
    fn poll_recv(this: &Watch, context: &mut Context<'_>) -> Poll<Option<Event>> { this.poll_recv(context) }
    fn iter(this: &Watch) -> crossbeam_channel::Iter<'_, Event> { this.iter() }
    fn try_iter(this: &Watch) -> crossbeam_channel::TryIter<'_, Event> { this.try_iter() }
    fn receiver(this: &Watch) -> &Receiver<Event> { this.receiver() }
    fn on_event(this: Watch, callback: impl FnMut(Event) + Send + 'static) -> io::Result<Subscription> {
        this.on_event(callback)
    }
}

implements!(WatchIter: Shared + Iterator<Item = Event>);
implements!(WatchIter: FusedIterator);

implements!(WatchStats: SharedAndUnwindSafe + Copy + Default + Eq + Serialize);
fields!(WatchStats { watchers: usize, lagging: usize, resyncs: u64 });
