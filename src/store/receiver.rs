//! The calls that all typed receivers share: `Entries`, `Changes`, `Updates`, `Problems` and `Leaders`.
//!
//! A receiver implements one private method, which never waits:
//!
//! ```text
//! fn next_item(&mut self, waker: Option<&Waker>) -> Result<Item, NoItem>
//! ```
//!
//! [`receiver!`] builds the public calls on that method. It is a macro instead of a trait, so that applications need no import,
//! and find the calls on the page of each type. An item is taken only by the poll that returns it, so `recv_async` is cancel-safe.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, TryRecvError};

use super::waiter::block_for;
use crate::state::watch::Watch;

/// Why a receiver has no item.
#[derive(Clone, Copy)]
pub(crate) enum NoItem {
    /// Nothing has changed. If the caller has passed a waker, the next change wakes it.
    Idle,
    /// Something has changed that makes no item. The waker is not stored, so the caller has to ask again.
    Skipped,
    /// No item will follow.
    Ended,
}

/// Takes the signal of `watch`, and returns what the receiver has to report if it then finds no item.
///
/// Call this before reading the tree, so that any later change sends a new signal.
pub(crate) fn take_signal(watch: &Watch, waker: Option<&Waker>) -> NoItem {
    match waker {
        Some(waker) => match watch.poll_recv(&mut Context::from_waker(waker)) {
            Poll::Pending => NoItem::Idle,
            Poll::Ready(Some(_)) => NoItem::Skipped,
            Poll::Ready(None) => NoItem::Ended,
        },
        None => match watch.try_recv() {
            Err(TryRecvError::Empty) => NoItem::Idle,
            Ok(_) => NoItem::Skipped,
            Err(TryRecvError::Disconnected) => NoItem::Ended,
        },
    }
}

pub(crate) fn poll_recv<I>(
    waker: &Waker,
    next_item: impl FnOnce(Option<&Waker>) -> Result<I, NoItem>,
) -> Poll<Option<I>> {
    match next_item(Some(waker)) {
        Ok(item) => Poll::Ready(Some(item)),
        Err(NoItem::Ended) => Poll::Ready(None),
        Err(NoItem::Idle) => Poll::Pending,
        Err(NoItem::Skipped) => {
            // Ask to be polled again. A loop here could outlast the caller's timeout while changes keep coming.
            waker.wake_by_ref();
            Poll::Pending
        }
    }
}

pub(crate) fn try_recv<I>(
    mut next_item: impl FnMut(Option<&Waker>) -> Result<I, NoItem>,
) -> Result<I, TryRecvError> {
    let next = match next_item(None) {
        // The end can be hidden behind the last change.
        Err(NoItem::Skipped) => next_item(None),
        next => next,
    };
    next.map_err(|reason| match reason {
        NoItem::Idle | NoItem::Skipped => TryRecvError::Empty,
        NoItem::Ended => TryRecvError::Disconnected,
    })
}

pub(crate) fn recv_timeout<I>(
    timeout: Duration,
    mut next_item: impl FnMut(Option<&Waker>) -> Result<I, NoItem>,
) -> Result<I, RecvTimeoutError> {
    match block_for(timeout, |context| poll_recv(context.waker(), &mut next_item)) {
        Some(item) => item.ok_or(RecvTimeoutError::Disconnected),
        // The last poll may have skipped a change, and not yet have seen the end.
        None => try_recv(next_item).map_err(|error| match error {
            TryRecvError::Empty => RecvTimeoutError::Timeout,
            TryRecvError::Disconnected => RecvTimeoutError::Disconnected,
        }),
    }
}

/// Gives a type with a method `next_item` its public calls, a blocking iterator, and `Stream`.
///
/// The brackets contain the generic parameters. The comment of `recv` says what an item is and when the receiver ends, and
/// that of `try_recv` says which writes it is sure to see.
macro_rules! receiver {
    (
        impl[$($generics:tt)*] $receiver:ident $(<$type:ident>)? {
            type Item = $item:ty;
            type IntoIter = $iterator:ident;
            $(#[$recv_doc:meta])*
            fn recv;
            $(#[$try_recv_doc:meta])*
            fn try_recv;
        }
    ) => {
        impl<$($generics)*> $receiver $(<$type>)? {
            $(#[$recv_doc])*
            pub fn recv(&mut self) -> Option<$item> {
                $crate::store::block_on(|context| self.poll_recv(context))
            }

            /// Like [`recv`](Self::recv), but waits no longer than `timeout`.
            ///
            /// # Errors
            ///
            /// [`Timeout`](crossbeam_channel::RecvTimeoutError::Timeout) after `timeout`, and
            /// [`Disconnected`](crossbeam_channel::RecvTimeoutError::Disconnected) where `recv` returns `None`.
            pub fn recv_timeout(
                &mut self,
                timeout: std::time::Duration,
            ) -> Result<$item, crossbeam_channel::RecvTimeoutError> {
                $crate::store::receiver::recv_timeout(timeout, |waker| self.next_item(waker))
            }

            /// Like [`recv`](Self::recv), but does not wait.
            ///
            $(#[$try_recv_doc])*
            ///
            /// # Errors
            ///
            /// [`Empty`](crossbeam_channel::TryRecvError::Empty) where `recv` would wait, and
            /// [`Disconnected`](crossbeam_channel::TryRecvError::Disconnected) where it returns `None`.
            pub fn try_recv(&mut self) -> Result<$item, crossbeam_channel::TryRecvError> {
                $crate::store::receiver::try_recv(|waker| self.next_item(waker))
            }

            /// Like [`recv`](Self::recv), but can be awaited on any runtime. It is cancel-safe: if you drop the future, as
            /// `select!` does, the next call still reports the change.
            pub async fn recv_async(&mut self) -> Option<$item> {
                std::future::poll_fn(|context| self.poll_recv(context)).await
            }

            /// Polls for the result of [`recv`](Self::recv), for a future or stream of your own. Only the last task that
            /// has polled is woken.
            pub fn poll_recv(&mut self, context: &mut std::task::Context<'_>) -> std::task::Poll<Option<$item>> {
                $crate::store::receiver::poll_recv(context.waker(), |waker| self.next_item(waker))
            }
        }

        // The receiver does not implement `Iterator` itself, because calls of `StreamExt::next` would be ambiguous.
        #[doc = concat!("The blocking iterator over [`", stringify!($receiver), "`]. Each step calls `recv`.")]
        pub struct $iterator $(<$type>)? ($receiver $(<$type>)?);

        impl<$($generics)*> IntoIterator for $receiver $(<$type>)? {
            type Item = $item;
            type IntoIter = $iterator $(<$type>)?;

            fn into_iter(self) -> Self::IntoIter {
                $iterator(self)
            }
        }

        impl<$($generics)*> Iterator for $iterator $(<$type>)? {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                self.0.recv()
            }
        }

        impl $(<$type>)? std::fmt::Debug for $iterator $(<$type>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple(stringify!($iterator)).field(&self.0).finish()
            }
        }

        /// The stream ends when the store is closed.
        #[cfg(feature = "stream")]
        impl<$($generics)*> futures_core::Stream for $receiver $(<$type>)? {
            type Item = $item;

            fn poll_next(
                self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<$item>> {
                self.get_mut().poll_recv(context)
            }
        }
    };
}

pub(crate) use receiver;
