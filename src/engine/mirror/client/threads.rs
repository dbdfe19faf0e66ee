//! The two permanent threads of a mirror. One reads and applies frames. The other writes, keeps the deadlines, and
//! starts the [attempts to connect](super::dialing).

use std::io::{self, Write};
use std::net::Shutdown;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::connection::Connection;
use super::{MirrorEngine, Setback, content_bytes_max};
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::engine::mirror::protocol::{
    Changes, ConnectionId, FRAME_BYTES_MAX, Image, ImageLoader, ImagePart, ToMirror,
};
use crate::state::tree::Tree;
use crate::state::watch::History;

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
    /// Follows one connection after the other, until the mirror ends.
    pub(super) fn run_reader(self: &Arc<Self>) {
        while let Some((id, mut connection)) = self.next_connection() {
            if let Err(setback) = self.follow(id, &mut connection) {
                self.step(|inner, now| {
                    if inner.session.connection() == Some(id) {
                        inner.session.broke(now, setback);
                    }
                });
            }
        }
    }

    /// Waits until the session has accepted a member. Returns `None` if the mirror has ended.
    fn next_connection(&self) -> Option<(ConnectionId, Connection)> {
        let mut inner = self.inner.lock();
        self.changed.wait_while(&mut inner, |inner| inner.accepted.is_none() && !inner.session.has_ended());
        inner.accepted.take()
    }

    /// Reads and applies frames until the session has left the member, or the connection fails.
    fn follow(self: &Arc<Self>, id: ConnectionId, connection: &mut Connection) -> Result<(), Setback> {
        let image = ImageLoader::within(self.shared.config.history);
        let mut incoming = Incoming { changes: Vec::new(), image, bytes: 0 };
        loop {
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
                    ToMirror::Lineage(lineage) => {
                        self.inner.lock().session.set_member_lineage(lineage);
                    }
                    ToMirror::Welcome(_) => {
                        return Err(Setback::Invalid("it has sent a second welcome".to_owned()));
                    }
                }
            }

            let is_in_transfer = connection.has_partial_frame() || !incoming.changes.is_empty();
            self.step(|inner, now| inner.session.mark_listening(now));
            connection.receive()?;

            // The session may have left the member while this thread was waiting.
            let mut inner = self.inner.lock();
            if inner.session.connection() != Some(id) {
                return Ok(());
            }
            inner.session.mark_received(self.running(), is_in_transfer);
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
            let has_new_lineage = {
                let mut inner = self.inner.lock();
                let had_none = inner.session.lineage().is_none();
                inner.session.accept_position(position, false)?;
                had_none && inner.session.lineage().is_some()
            };
            let are_mirrored = changes.iter().all(|change| self.config.prefixes.matches(change));
            let followed =
                are_mirrored.then(|| self.shared.state.follow(&changes, position.index, frame.time));
            let misfit = || Setback::Invalid("it has sent a change that does not fit".to_owned());
            self.start_catch_up(followed.flatten().ok_or_else(misfit)?);
            self.inner.lock().session.reached(self.running(), position);
            if !changes.is_empty() || has_new_lineage {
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
        self.inner.lock().session.mark_image_part(self.running());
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
            inner.session.accept_position(image.position, true).map(|()| inner.session.position())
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
        self.step(|inner, now| {
            inner.session.reached(now, position);
            inner.settings.forget_foreign(position, inner.session.lineage());
        });
        self.start_catch_up(self.shared.state.replace(tree, history));
    }

    /// Writes requests, fails those that time out, and starts attempts to connect, until the mirror ends.
    pub(super) fn run_writer(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        loop {
            let now = self.running();
            self.start_attempts(&mut inner, now);
            inner.wake_at = inner.session.tick(now);
            inner.close_unwanted_sockets();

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
                self.wake_writer.wait_for(&mut inner, wake_at.saturating_sub(now));
            } else {
                self.wake_writer.wait(&mut inner);
            }
        }
    }

    /// Writes in steps, so that the session can leave a member that reads slowly. The next step then fails.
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
}
