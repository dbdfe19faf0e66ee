//! A stream with a write timeout, for clients that stop reading.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Maximum size in bytes of a vectored write whose slices are copied into one. For small slices, that is
/// faster than the vectored system call.
const COPIED_BYTES_MAX: usize = 1024;

/// A stream whose writes fail after they have been pending for `limit`.
pub(crate) struct WriteTimeout<S> {
    stream: S,
    limit: Duration,
    /// Deadline of the pending write; `None` while there is none.
    deadline: Option<Pin<Box<Sleep>>>,
    /// The sequence number of the response whose writes all share one deadline. `None` if each write gets its
    /// own deadline.
    shared_by: Option<u64>,
    has_timed_out: bool,
}

impl<S> WriteTimeout<S> {
    pub(super) fn new(stream: S, limit: Duration) -> Self {
        Self { stream, limit, deadline: None, shared_by: None, has_timed_out: false }
    }

    /// Lets all writes of the response with this number share one deadline. With `None`, each write has its
    /// own.
    pub(super) fn share_deadline(&mut self, response: Option<u64>) -> &mut Self {
        if self.shared_by != response {
            self.shared_by = response;
            self.deadline = None;
        }
        self
    }

    /// Calls `poll`. Returns an error if the write has been pending for longer than the limit.
    fn poll_with_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut S, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(outcome) = poll(&mut self.stream, context) {
            if self.shared_by.is_none() {
                self.deadline = None;
            }
            return Poll::Ready(outcome);
        }

        let limit = self.limit;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(deadline.as_mut().poll(context));
        self.has_timed_out = true;
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    /// Returns the wrapped stream.
    pub(super) fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_with_timeout(context, |stream, context| Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut copy = [0; COPIED_BYTES_MAX];
        let Some(mut free) = copy.get_mut(..length) else {
            return self.poll_with_timeout(context, |stream, context| {
                Pin::new(stream).poll_write_vectored(context, slices)
            });
        };

        for slice in slices {
            let (taken, rest) = free.split_at_mut(slice.len());
            taken.copy_from_slice(slice);
            free = rest;
        }
        self.poll_write(context, &copy[..length])
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with_timeout(context, |stream, context| Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_with_timeout(context, |stream, context| Pin::new(stream).poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::task::Waker;

    use super::*;

    /// Records each write. It accepts only three bytes of a vectored write, but all bytes of a plain write.
    #[derive(Default)]
    struct Recorder(Vec<Vec<u8>>);

    impl AsyncWrite for Recorder {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            self.0.push(slices[0][..3].to_vec());
            Poll::Ready(Ok(3))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn write(chunks: &[&[u8]]) -> (usize, Vec<Vec<u8>>) {
        let mut stream = WriteTimeout::new(Recorder::default(), Duration::ZERO);
        let slices: Vec<_> = chunks.iter().map(|chunk| IoSlice::new(chunk)).collect();
        let context = &mut Context::from_waker(Waker::noop());
        match Pin::new(&mut stream).poll_write_vectored(context, &slices) {
            Poll::Ready(Ok(written)) => (written, stream.stream.0),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn small_slices_are_copied_into_one_write() {
        let (written, wrote) = write(&[b"5\r\n", b"", b"event", b"\r\n"]);
        assert_eq!((written, wrote), (10, vec![b"5\r\nevent\r\n".to_vec()]));
        let rest = [7; COPIED_BYTES_MAX - 3];
        assert_eq!(write(&[b"abc", &rest]).0, COPIED_BYTES_MAX);
    }

    #[test]
    fn large_slices_are_not_copied() {
        let rest = [7; COPIED_BYTES_MAX - 2];
        assert_eq!(write(&[b"abc", &rest]), (3, vec![b"abc".to_vec()]));
    }
}
