//! The threads of a mirror.
//!
//! | thread | work |
//! | --- | --- |
//! | `spinney-mirror`, the reader | receives frames and applies them |
//! | `spinney-send`, the writer | sends requests, enforces their deadlines, and starts connection attempts |
//! | `spinney-dial` | runs one connection attempt and exits, because resolving a name and connecting are blocking calls |
//! | `spinney-cache` | rewrites the cache file, if there is one |

use std::io::{self, Write};
use std::net::Shutdown;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::MutexGuard;

use super::connection::Connection;
use super::search::URGENT_PARALLEL_DIALS_MAX;
use super::{
    Attempt, Cache, CacheHeader, ConnectError, Delivery, Dialer, MirrorEngine, MirrorState, content_bytes_max,
};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, millis};
use crate::base::options::{HISTORY_BYTES, TREE_BYTES, hint};
use crate::base::os::threads::spawn;
use crate::engine::mirror::protocol::{
    Changes, ConnectionId, FRAME_BYTES_MAX, Image, ImageLoader, ImagePart, ToMirror,
};
use crate::state::tree::Tree;
use crate::state::watch::History;

/// Maximum size of one write to the socket. Deadlines are checked in between.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of threads for connection attempts. It is higher than the number of parallel attempts,
/// because the thread of a cancelled attempt cannot be interrupted while it is still resolving or connecting.
const DIAL_THREADS_MAX: usize = 4 * URGENT_PARALLEL_DIALS_MAX;

/// Minimum interval between two writes of the cache file.
const CACHE_WRITE_INTERVAL: Duration = Duration::from_secs(1);

impl MirrorEngine {
    /// Runs the reader thread, which processes the frames of one connection after another until the mirror is
    /// closed.
    pub(super) fn run_reader(self: &Arc<Self>) {
        while let Some((id, mut connection)) = self.next_connection() {
            if let Err(error) = self.follow(id, &mut connection) {
                self.step(|inner, now| {
                    if inner.session.connection() == Some(id) {
                        inner.session.handle_disconnect(now, error);
                    }
                });
            }
        }
    }

    /// Waits for the next connection to a member that the mirror has decided to follow. Returns `None` if the
    /// mirror is closed.
    fn next_connection(&self) -> Option<(ConnectionId, Connection)> {
        let mut inner = self.inner.lock();
        self.changed.wait_while(&mut inner, |inner| inner.accepted.is_none() && !inner.session.is_closed());
        inner.accepted.take()
    }

    /// Reads and applies frames until the mirror has decided to leave this member, or the connection fails.
    fn follow(self: &Arc<Self>, id: ConnectionId, connection: &mut Connection) -> Result<(), ConnectError> {
        let image = ImageLoader::within(self.shared.config.history);
        let mut incoming = PartialTransfer { changes: Vec::new(), image, bytes: 0 };
        loop {
            // Deliver the results that have arrived even if a later frame ends the connection.
            let mut results = Vec::new();
            let handled = self.handle_frames(connection, &mut incoming, &mut results);
            self.deliver_batch(results);
            if handled?.is_break() {
                return Ok(());
            }

            let is_in_transfer = connection.has_partial_frame() || !incoming.changes.is_empty();
            self.step(|inner, now| inner.session.mark_listening(now));
            connection.receive()?;

            // Another thread may have given up this connection while this thread was waiting for bytes.
            let mut inner = self.inner.lock();
            if inner.session.connection() != Some(id) {
                return Ok(());
            }
            inner.session.mark_received(self.uptime(), is_in_transfer);
        }
    }

    /// Handles all complete frames that have arrived, and adds the results of requests to `results`. Returns
    /// `Break` if the member has sent `Goodbye`.
    fn handle_frames(
        self: &Arc<Self>,
        connection: &mut Connection,
        incoming: &mut PartialTransfer,
        results: &mut Vec<Delivery>,
    ) -> Result<ControlFlow<()>, ConnectError> {
        while let Some(frame) = connection.next_frame(FRAME_BYTES_MAX)? {
            match frame {
                ToMirror::Changes(changes) => self.handle_changes(changes, incoming)?,
                ToMirror::Image(part) => self.handle_image_part(part, incoming)?,
                ToMirror::Response(response) => {
                    let mut inner = self.inner.lock();
                    inner.session.handle_response(self.uptime(), response)?;
                    results.extend(inner.session.take_done());
                }
                ToMirror::Goodbye(reason) => {
                    self.step(|inner, now| inner.session.handle_goodbye(now, reason));
                    return Ok(ControlFlow::Break(()));
                }
                ToMirror::Lineage(lineage) => {
                    self.inner.lock().session.set_member_lineage(lineage);
                }
                ToMirror::Welcome(_) => {
                    return Err(ConnectError::Invalid("it has sent a second welcome".to_owned()));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Delivers results that have arrived together, and prepares to send their callers' next requests together.
    fn deliver_batch(&self, results: Vec<Delivery>) {
        let mut inner = self.inner.lock();
        let now = self.uptime();
        // Waiting for these callers' next requests holds back everything in the outbox. So do not start to wait
        // if the writer thread is just about to send other requests.
        let is_send_due = inner.session.needs_writer() && inner.next_batch.held_until(now).is_none();
        if !is_send_due {
            inner.next_batch.expect(now, results.len());
        }
        drop(inner);

        self.deliver(results);
    }

    fn handle_changes(
        self: &Arc<Self>,
        mut frame: Changes,
        incoming: &mut PartialTransfer,
    ) -> Result<(), ConnectError> {
        // Changes without a position are part of a larger batch, so only buffer them. Ignore the member's
        // status in such a frame. It may be stale, because the member reuses the frame of a large change for
        // several connections.
        if frame.position.is_none() && !frame.changes.is_empty() {
            if incoming.bytes > content_bytes_max(&self.shared.config) {
                // The batch of changes is too large to buffer. After this error, the next connection requests
                // an image instead, which may be far smaller.
                return Err(ConnectError::Invalid(format!(
                    "its changes do not fit{}",
                    hint(&[HISTORY_BYTES])
                )));
            }
            incoming.bytes += frame.changes.iter().map(|change| change.bytes()).sum::<usize>();
            incoming.changes.append(&mut frame.changes);
            return Ok(());
        }

        // Only the last frame of a batch of changes carries a position. Apply all its changes at once, so
        // that readers never see half a transaction.
        if let Some(position) = frame.position {
            let _content = self.content.lock();
            let mut changes = std::mem::take(&mut incoming.changes);
            changes.append(&mut frame.changes);
            incoming.bytes = 0;
            let has_new_lineage = {
                let mut inner = self.inner.lock();
                let had_none = inner.session.lineage().is_none();
                inner.session.accept_position(position, false)?;
                had_none && inner.session.lineage().is_some()
            };

            let inapplicable =
                || ConnectError::Invalid("it has sent a change that this mirror cannot apply".to_owned());
            let are_mirrored = changes.iter().all(|change| self.config.prefixes.matches(change));
            if !are_mirrored {
                return Err(inapplicable());
            }
            let catch_up =
                self.shared.state.follow(&changes, position.index, frame.time).ok_or_else(inapplicable)?;
            self.start_catch_up(catch_up);

            self.inner.lock().session.set_position(self.uptime(), position);
            if !changes.is_empty() || has_new_lineage {
                self.cache_changed();
            }
        }

        self.step(|inner, now| inner.session.handle_status(now, &frame));
        self.trace_problems();
        Ok(())
    }

    fn handle_image_part(
        self: &Arc<Self>,
        part: ImagePart,
        incoming: &mut PartialTransfer,
    ) -> Result<(), ConnectError> {
        self.inner.lock().session.mark_image_part(self.uptime());

        // An image is a complete copy of the mirrored data, so it supersedes any changes that are still
        // buffered.
        if !std::mem::take(&mut incoming.changes).is_empty() {
            incoming.bytes = 0;
        }
        if let ImagePart::Nodes(chunk) = &part {
            incoming.bytes += chunk.len();
        }
        if incoming.bytes > content_bytes_max(&self.shared.config) {
            let why = format!("its content does not fit into the tree{}: mirror less", hint(&[TREE_BYTES]));
            return Err(ConnectError::Permanent(why));
        }

        let invalid = |error| ConnectError::Invalid(format!("its image is invalid: {error}"));
        let Some(image) = incoming.image.add(part).map_err(invalid)? else { return Ok(()) };

        // That was the last part, so the image can now replace the mirror's data.
        incoming.bytes = 0;
        let _content = self.content.lock();
        let own = self.step(|inner, _| {
            inner.session.accept_position(image.position, true).map(|()| inner.session.position())
        })?;
        self.install(image, own.map(|own| own.index));
        self.cache_changed();
        Ok(())
    }

    /// Replaces the mirror's data with `image`, a complete copy from a member or from the cache file. `own`
    /// is the index of the old data, if there is any. The caller must hold the `content` lock.
    pub(super) fn install(self: &Arc<Self>, image: Image, own: Option<Index>) {
        let Image { root, history: changes, history_from, position, time } = image;
        // Close the old cache file, which is about to be replaced.
        *self.cache_file.lock() = None;

        // The member sent an image because it could not send just the changes since the mirror's old index.
        // So the image's history may not continue what watchers have seen. Leave a gap in the history after
        // the old index, which forces existing watchers to resync.
        let before = own.map_or(0, |own| own.get() + 1).max(history_from.get().saturating_sub(1));
        let mut history = History::new(self.shared.config.history, Index::new(before).min(position.index));
        for change in changes.into_iter().filter(|change| change.index().get() > before) {
            history.pass_to(Index::new(change.index().get() - 1));
            history.push(change);
        }
        history.pass_to(position.index);

        let tree = Tree::from_root(self.config.prefixes.select(&root), position.index, time);
        // Record the new cluster id and index before replacing the tree. If the new data comes from another
        // cluster, this process's locks and leases then notice the new id and end before they can see that
        // data.
        self.step(|inner, now| {
            inner.session.set_position(now, position);
            inner.settings.forget_foreign(position, inner.session.lineage());
        });
        self.start_catch_up(self.shared.state.replace(tree, history));
    }

    /// Runs the writer thread until the mirror is closed. It sends requests, fails those that time out, and
    /// starts connection attempts.
    pub(super) fn run_writer(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        loop {
            let now = self.uptime();
            self.start_attempts(&mut inner, now);
            inner.wake_at = inner.tick(now);
            inner.close_unwanted_sockets();

            let done = inner.session.take_done();
            let is_held = inner.next_batch.held_until(now).is_some();
            let bytes = if is_held { Vec::new() } else { inner.session.take_outbox() };
            if !done.is_empty() || !bytes.is_empty() {
                let socket = inner.socket.clone();
                MutexGuard::unlocked(&mut inner, || {
                    self.deliver(done);
                    if let Some(mut socket) = socket
                        && self.write(&mut socket, &bytes).is_err()
                    {
                        // Close only the sending side, because the reader thread may still receive the
                        // member's `Goodbye`.
                        socket.shut_down(Shutdown::Write);
                    }
                });
            } else if inner.session.is_closed() {
                return;
            } else if let Some(wake_at) = inner.wake_at {
                self.wake_writer.wait_for(&mut inner, wake_at.saturating_sub(now));
            } else {
                self.wake_writer.wait(&mut inner);
            }
        }
    }

    /// Writes `bytes` in chunks, and lets the session check its timeouts in between. If the member reads too
    /// slowly, the session closes the socket, and writing the next chunk fails.
    fn write(self: &Arc<Self>, socket: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = match socket.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                written => written?,
            };
            bytes = &bytes[count..];
            if !bytes.is_empty() {
                self.step(|inner, now| self.start_attempts(inner, now));
            }
        }
        Ok(())
    }

    /// Starts a thread for each connection attempt that the session wants to make now.
    fn start_attempts(self: &Arc<Self>, inner: &mut MirrorState, now: Duration) {
        while let Some(attempt) = inner.session.next_attempt(now) {
            let started = if inner.dialers.len() < DIAL_THREADS_MAX {
                let engine = Arc::clone(self);
                let attempt = attempt.clone();
                spawn("spinney-dial", move || engine.dial(attempt))
                    .map_err(|error| format!("cannot start a thread to connect: {error}"))
            } else {
                Err("earlier attempts to connect are still pending: check the name server".to_owned())
            };
            match started {
                Ok(thread) => {
                    let id = attempt.hello.connection;
                    inner.dialers.push(Dialer { id, socket: None, is_done: false, thread });
                }
                Err(why) => _ = inner.session.finish_attempt(now, attempt, Err(ConnectError::Transient(why))),
            }
        }
    }

    /// Runs one connection attempt. If the mirror decides to follow the member that responds, hands the
    /// connection to the reader thread.
    fn dial(&self, mut attempt: Attempt) {
        // A member without a leader responds only after `timeout_ms`. Keep the timeout short enough for the
        // response to arrive before `connect` gives up.
        attempt.hello.timeout_ms = attempt.hello.timeout_ms.min(millis(self.config.request_timeout / 2));

        let id = attempt.hello.connection;
        let mut result = Connection::open(&attempt, &self.config.credentials, |socket| {
            self.step(|inner, _| {
                if let Some(dialer) = inner.dialer_mut(id) {
                    dialer.socket = Some(socket.clone());
                }
            });
        });

        if let Ok((_, greeting)) = &mut result
            && !self.config.uses_advertised
        {
            greeting.welcome.client_urls.clear();
        }

        let has_failed = self.step(|inner, now| {
            if let Some(dialer) = inner.dialer_mut(id) {
                dialer.socket = None;
                dialer.is_done = true;
            }
            match result {
                Ok((connection, greeting)) => {
                    if inner.session.finish_attempt(now, attempt, Ok(greeting)) {
                        inner.socket = Some(connection.socket.clone());
                        inner.accepted = Some((id, connection));
                    }
                }
                Err(error) => _ = inner.session.finish_attempt(now, attempt, Err(error)),
            }
            inner.session.connection().is_none() && !inner.session.is_closed()
        });
        if has_failed {
            self.trace_problems();
        }
    }

    /// Runs the cache thread. Rewrites the file when `changes` signals new data, at most once per
    /// [`CACHE_WRITE_INTERVAL`]. When the mirror closes, unsaved data is written immediately.
    pub(super) fn run_cache(&self, path: &Path, changes: &Receiver<()>) {
        let mut is_stale = false;
        let mut is_closed = false;
        let mut next_write = Duration::ZERO;
        while !is_closed {
            // With unsaved data, wait only until the next write is allowed.
            let message = if is_stale {
                changes.recv_timeout(next_write.saturating_sub(self.uptime()))
            } else {
                changes.recv().map_err(RecvTimeoutError::from)
            };
            is_stale |= message.is_ok();
            is_closed = message == Err(RecvTimeoutError::Disconnected);

            let now = self.uptime();
            if !is_stale || (now < next_write && !is_closed) {
                continue;
            }

            next_write = now + CACHE_WRITE_INTERVAL;
            let Some(cache) = self.capture() else { continue };
            let saved = cache.save(path);
            is_stale = saved.is_err();
            self.inner.lock().cache_failure =
                saved.err().map(|error| format!("cannot write the cache {}: {error}", path.display()));
        }
    }

    /// Returns what the cache should contain now. Returns `None` before the mirror has any content.
    fn capture(&self) -> Option<Cache> {
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let position = inner.session.position()?;
        let states = inner.settings.clone();
        let lineage = inner.session.lineage().cloned();
        drop(inner);

        let recorded = self.shared.state.undoable_from(Index::default());
        let history = recorded.changes.into_iter().map(|effect| effect.change).collect();
        let tree = self.shared.state.tree();
        let image =
            Image::new(&self.config.prefixes, tree.root(), history, recorded.first, position, tree.time());
        let states = states.into_cached(&image);
        let settings = states.iter().map(|state| state.directory.clone()).collect();
        Some(Cache { header: CacheHeader { settings, ..self.config.cache_header() }, image, lineage, states })
    }
}

/// Parts of a batch of changes, or of an image, that have been received, but cannot be applied until the rest
/// arrives.
struct PartialTransfer {
    changes: Vec<Arc<Change>>,
    image: ImageLoader,
    /// The bytes buffered so far, either for a batch of changes or for the nodes of an image. The image's
    /// history is not counted, because it has its own limit.
    bytes: usize,
}
