//! The two threads of a mirror. One connects, reads and applies. The other writes and keeps the deadlines, so that
//! no attempt to connect delays a timeout.

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::connection::Connection;
use super::members::Setback;
use super::{Attempt, Inner, MirrorEngine, content_bytes_max};
use crate::mirror::{Changes, FRAME_BYTES_MAX, Image, ImageLoader, ImagePart, ToMirror, Welcome};
use crate::model::event::Change;
use crate::model::ids::{Index, millis};
use crate::tree::Tree;
use crate::watch::History;

/// Maximum size of one write to the socket. Deadlines are checked in between.
const WRITE_BYTES_MAX: usize = 64 << 10;

/// Content that has come since the last position.
struct Incoming {
    changes: Vec<Arc<Change>>,
    image: ImageLoader,
    /// Size of the changes, or of the nodes of the image. Its history has limits of its own.
    bytes: usize,
}

impl MirrorEngine {
    /// Connects to one member after the other, until the mirror ends.
    pub(super) fn run_reader(self: &Arc<Self>) {
        while let Some(attempt) = self.next_attempt() {
            let (connection, welcome) = match self.dial(&attempt) {
                Ok((connection, welcome)) => (Some(connection), Ok(welcome)),
                Err(setback) => (None, Err(setback)),
            };
            let accepted = self.step(|inner, now| {
                let is_accepted = inner.session.attempted(now, attempt, welcome);
                let connection = connection.filter(|_| is_accepted)?;
                if connection.is_old_member {
                    inner.session.mark_member_as_old();
                }
                inner.socket = Some(connection.socket.clone());
                Some(connection)
            });
            let Some(mut connection) = accepted else {
                self.trace_problems();
                continue;
            };
            let result = self.follow(&mut connection);
            connection.socket.shut_down(Shutdown::Both);
            self.step(|inner, now| {
                inner.socket = None;
                result.unwrap_or_else(|setback| inner.session.broke(now, setback));
            });
        }
    }

    /// Waits for the end of the pause. Returns `None` if the mirror has ended.
    fn next_attempt(&self) -> Option<Attempt> {
        let mut inner = self.inner.lock();
        while !inner.session.has_ended() {
            let now = self.running();
            match inner.session.attempt(now) {
                Ok(attempt) => return Some(attempt),
                Err(end) => _ = self.changed.wait_for(&mut inner, end - now),
            }
        }
        None
    }

    fn dial(&self, attempt: &Attempt) -> Result<(Connection, Welcome), Setback> {
        self.step(|inner, _| {
            inner.is_dialing = !inner.session.has_ended();
            inner.is_dialing.then_some(()).ok_or_else(|| Setback::from(None))
        })?;
        // A member without a leader must answer before `connect` gives up.
        let mut attempt = attempt.clone();
        attempt.hello.timeout_ms = attempt.hello.timeout_ms.min(millis(self.config.request_timeout / 2));
        let result = Connection::open(&attempt, &self.config.credentials);
        self.inner.lock().is_dialing = false;
        result
    }

    /// Reads and applies frames until the session has left the member, or the connection fails.
    fn follow(self: &Arc<Self>, connection: &mut Connection) -> Result<(), Setback> {
        let image = ImageLoader::within(self.shared.config.history);
        let mut incoming = Incoming { changes: Vec::new(), image, bytes: 0 };
        loop {
            self.inner.lock().session.listen(None);
            while let Some(frame) = connection.next_frame(FRAME_BYTES_MAX)? {
                match frame {
                    ToMirror::Changes(changes) => self.take_changes(changes, &mut incoming)?,
                    ToMirror::Image(part) => self.take_image_part(part, &mut incoming)?,
                    ToMirror::Answer(answer) => {
                        self.step(|inner, now| inner.session.answered(now, answer))?
                    }
                    ToMirror::Goodbye(reason) => {
                        self.step(|inner, now| inner.session.goodbye(now, reason));
                        return Ok(());
                    }
                    ToMirror::Welcome(_) => {
                        return Err(Setback::Invalid("it has sent a second welcome".to_owned()));
                    }
                }
            }
            let (has_left, probe) =
                self.step(|inner, now| (inner.session.moves(now), inner.session.probe(now)));
            if has_left {
                return Ok(());
            }
            if let Some(probe) = probe {
                let welcome = self.dial(&probe).ok().map(|(_, welcome)| welcome);
                self.step(|inner, now| inner.session.probed(now, probe, welcome));
            }
            self.step(|inner, now| inner.session.listen(Some(now)));
            connection.receive()?;
        }
    }

    fn take_changes(self: &Arc<Self>, mut frame: Changes, incoming: &mut Incoming) -> Result<(), Setback> {
        // Connections share the frame of a large change, so its state of the member may be old.
        if frame.position.is_none() && !frame.changes.is_empty() {
            if incoming.bytes > content_bytes_max(&self.shared.config) {
                // The next connection asks for an image, which may be far smaller.
                return Err(Setback::Invalid("its changes do not fit (setting `history_bytes`)".to_owned()));
            }
            incoming.bytes += frame.changes.iter().map(|change| change.bytes()).sum::<usize>();
            incoming.changes.append(&mut frame.changes);
            return Ok(());
        }
        if let Some(position) = frame.position {
            let _content = self.content.lock();
            let mut changes = std::mem::take(&mut incoming.changes);
            changes.append(&mut frame.changes);
            incoming.bytes = 0;
            self.inner.lock().session.check_position(position, false)?;
            let are_mirrored = changes.iter().all(|change| self.config.prefixes.matches(change));
            let followed =
                are_mirrored.then(|| self.shared.state.follow(&changes, position.index, frame.time));
            let misfit = || Setback::Invalid("it has sent a change that does not fit".to_owned());
            self.start_catch_up(followed.flatten().ok_or_else(misfit)?);
            self.inner.lock().session.reached(position);
            if !changes.is_empty() {
                self.cache_changed();
            }
        }
        self.step(|inner, now| inner.session.heard(now, &frame));
        if frame.position.is_some() {
            self.trace_problems();
        }
        Ok(())
    }

    fn take_image_part(self: &Arc<Self>, part: ImagePart, incoming: &mut Incoming) -> Result<(), Setback> {
        if !std::mem::take(&mut incoming.changes).is_empty() {
            incoming.bytes = 0;
        }
        if let ImagePart::Nodes(chunk) = &part {
            incoming.bytes += chunk.len();
        }
        if incoming.bytes > content_bytes_max(&self.shared.config) {
            let why = "its content does not fit (setting `tree_bytes`): raise it, or mirror less";
            return Err(Setback::Unfit(why.to_owned()));
        }
        let invalid = |error| Setback::Invalid(format!("its image is invalid: {error}"));
        let Some(image) = incoming.image.add(part).map_err(invalid)? else { return Ok(()) };
        incoming.bytes = 0;
        let _content = self.content.lock();
        let own = self.step(|inner, _| {
            inner.session.check_position(image.position, true).map(|()| inner.session.position())
        })?;
        self.install(image, own.map(|own| own.index));
        self.cache_changed();
        Ok(())
    }

    /// Replaces the content, which is at the index `own`. The caller has the lock `content`.
    pub(super) fn install(self: &Arc<Self>, image: Image, own: Option<Index>) {
        let Image { root, history: changes, history_from, position, time } = image;
        // The member could not continue the old content, so its history may not lead there. Watchers need a resync.
        let before = own.map_or(0, |own| own.get() + 1).max(history_from.get().saturating_sub(1));
        let mut history = History::new(self.shared.config.history, Index::new(before).min(position.index));
        for change in changes.into_iter().filter(|change| change.index().get() > before) {
            history.pass_to(Index::new(change.index().get() - 1));
            history.push(change);
        }
        history.pass_to(position.index);
        let tree = Tree::from_root(self.config.prefixes.select(&root), 0, position.index, time);
        // Leases end by the new id of a cluster, before they can see its content.
        self.step(|inner, _| {
            inner.session.reached(position);
            inner.settings.forget_foreign(position);
        });
        self.start_catch_up(self.shared.state.replace(tree, history));
    }

    /// Writes requests, fails those that time out, and closes a silent connection, until the mirror ends.
    pub(super) fn run_writer(&self) {
        let mut inner = self.inner.lock();
        loop {
            let now = self.running();
            inner.wake_at = inner.session.tick(now);
            if inner.session.is_silent()
                && let Some(socket) = inner.socket.take()
            {
                socket.shut_down(Shutdown::Both);
            }
            let (done, bytes) = (inner.session.take_done(), inner.session.take_outbox());
            if !done.is_empty() || !bytes.is_empty() {
                let socket = inner.socket.clone();
                MutexGuard::unlocked(&mut inner, || {
                    self.deliver(done);
                    if let Some(mut socket) = socket
                        && self.write(&mut socket, &bytes).is_err()
                    {
                        // The reader may still find the member's `Goodbye`.
                        socket.shut_down(Shutdown::Write);
                    }
                });
            } else if inner.session.has_ended() {
                return;
            } else if let Some(wake_at) = inner.wake_at {
                self.wake_writer.wait_for(&mut inner, wake_at - now);
            } else {
                self.wake_writer.wait(&mut inner);
            }
        }
    }

    /// Writes in steps, so that a member that reads nothing counts as silent.
    fn write(&self, socket: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = match socket.write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
                written => written?,
            };
            bytes = &bytes[count..];
            let is_silent = |inner: &mut Inner, now| {
                if count == WRITE_BYTES_MAX {
                    inner.session.is_sending(now);
                }
                inner.session.tick(now);
                inner.session.is_silent()
            };
            if !bytes.is_empty() && self.step(is_silent) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }
}
