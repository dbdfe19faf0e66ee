//! Three members with the Raft core of raft-rs, in this process, over TCP on loopback.
//!
//! raft-rs only has the protocol: its user adds threads, sockets, a log and a state machine. Here these are
//! as small as possible. A member has one thread that owns everything, and one thread for each connection
//! that reads it; see [`member`]. The log is the fastest one that we know, that of the replicated log without
//! Raft. It does not record its end, so it could not be recovered. Input from sockets is not checked, and a
//! member that was offline for too long never catches up. So the result is an upper limit for a store with
//! raft-rs.
//!
//! The state of a member is a `HashMap`, or a store of Spinney in memory. The second one shows how much of the
//! difference is the tree with its indexes, history and events.
//!
//! The options are those of Spinney, where raft-rs has them: ticks of 10 ms, a heartbeat every 5 ticks,
//! election timeouts from 30 to 60 ticks, pre-vote, check quorum, and immediate messages about commits.

mod inbox;
mod member;
mod wire;

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use inbox::{Caller, Proposal};
pub(super) use member::State;
use member::{Member, Shared};

use crate::Result;
use crate::members::VALUE;
use crate::shared::raw_log::RawLog;

const IDS: [u64; 3] = [1, 2, 3];

/// Maximum time for each operation.
const PATIENCE: Duration = Duration::from_secs(30);

/// The members.
pub(super) struct Group {
    members: Vec<Running>,
    readers: Vec<JoinHandle<()>>,
}

struct Running {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<State>>,
}

impl Group {
    /// Starts members with logs in `directory`, elects a leader, and writes all `keys`. `state` creates the
    /// state of a member.
    pub(super) fn start(directory: &Path, keys: &[String], state: fn() -> State) -> Result<Self> {
        let shared = IDS.map(|_| Arc::new(Shared::default()));
        let mut streams: [Vec<(u64, TcpStream)>; 3] = Default::default();
        let mut readers = Vec::new();
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            let (stream_of_one, stream_of_other) = connect()?;
            readers.push(read(&stream_of_one, &shared[one])?);
            readers.push(read(&stream_of_other, &shared[other])?);
            streams[one].push((IDS[other], stream_of_one));
            streams[other].push((IDS[one], stream_of_other));
        }
        let mut members = Vec::new();
        for ((id, shared), streams) in IDS.into_iter().zip(shared).zip(streams) {
            let log = RawLog::create(&directory.join(format!("raft-rs-{id}")))?;
            let mut member = Member::new(Arc::clone(&shared), id, &IDS, log, streams, state())?;
            if id == IDS[0] {
                member.campaign()?;
            }
            let thread = thread::Builder::new().name(format!("raft-rs {id}")).spawn(move || member.run())?;
            members.push(Running { shared, thread });
        }
        let group = Self { members, readers };
        let mut set = group.setter()?;
        keys.iter().try_for_each(|key| set(key))?;
        drop(set);
        Ok(group)
    }

    /// Returns a function for the calling thread. It writes a key through the leader, and returns when the
    /// leader has applied the write.
    pub(super) fn setter(&self) -> Result<impl FnMut(&str) -> Result<()>> {
        let leader = wait_for("there is no leader", || {
            let mut shared = self.members.iter().map(|member| &member.shared);
            shared.find(|shared| shared.is_leader.load(Ordering::Acquire)).map(Arc::clone)
        })?;
        let caller = Arc::new(Caller::new());
        Ok(move |key: &str| {
            caller.begin();
            let data = member::encode(key, &VALUE);
            leader.inbox.propose(Proposal { data, caller: Arc::clone(&caller) });
            if caller.wait() { Ok(()) } else { Err("the member does not lead any more".into()) }
        })
    }

    /// Waits until all members have applied the same entries, then stops them.
    pub(super) fn close(self) -> Result<()> {
        wait_for("a member has not applied what the others have", || {
            let applied = |member: &Running| member.shared.applied.load(Ordering::Acquire);
            let first = self.members.first().map(applied);
            self.members.iter().all(|member| Some(applied(member)) == first).then_some(())
        })?;
        self.members.iter().for_each(|member| member.shared.inbox.close());
        let join = |member: Running| member.thread.join().map_err(|_| "a member panicked")?;
        let states: Vec<State> = self.members.into_iter().map(join).collect::<Result<_>>()?;
        for reader in self.readers {
            reader.join().map_err(|_| "a reader panicked")?;
        }
        if states.windows(2).all(|pair| pair[0].is_equal(&pair[1])) {
            Ok(())
        } else {
            Err("members differ".into())
        }
    }
}

/// Returns both ends of a new connection over loopback.
fn connect() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let dialed = TcpStream::connect(listener.local_addr()?)?;
    let (accepted, _) = listener.accept()?;
    dialed.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    Ok((dialed, accepted))
}

fn read(stream: &TcpStream, shared: &Arc<Shared>) -> Result<JoinHandle<()>> {
    let (stream, shared) = (stream.try_clone()?, Arc::clone(shared));
    Ok(thread::Builder::new().name("raft-rs reads".into()).spawn(move || {
        // The thread exits when its connection closes.
        let _ = wire::read(stream, &shared.inbox);
    })?)
}

fn wait_for<T>(what: &str, mut is_there: impl FnMut() -> Option<T>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(it) = is_there() {
            return Ok(it);
        }
        if Instant::now() >= deadline {
            return Err(what.into());
        }
        thread::sleep(Duration::from_millis(5));
    }
}
