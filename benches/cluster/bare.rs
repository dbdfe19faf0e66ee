//! Replication without Raft, as a baseline. A thread sends the queued records of all callers to two copies,
//! and fsyncs them at the same time. It wakes the callers when it and one copy have fsynced.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;

use crate::Result;
use crate::shared::raw_log::{RECORD, RawLog};

/// A replicated log without Raft.
pub(crate) struct Bare {
    queue: Arc<Mutex<Queue>>,
    thread: JoinHandle<()>,
}

/// Queued records.
#[derive(Default)]
struct Queue {
    records: Vec<u8>,
    callers: Vec<Arc<Caller>>,
    is_closed: bool,
}

struct Caller {
    thread: Thread,
    is_durable: AtomicBool,
}

impl Bare {
    pub(crate) fn start(directory: &Path) -> Result<Self> {
        let log = RawLog::create(&directory.join("bare-0"))?;
        let (ack_sender, acks) = unbounded();
        let mut copies = Vec::new();
        for copy in 1..3 {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let stream = TcpStream::connect(listener.local_addr()?)?;
            stream.set_nodelay(true)?;
            let copy_log = RawLog::create(&directory.join(format!("bare-{copy}")))?;
            thread::spawn(move || follow(&listener, copy_log));
            let (ack_sender, reader) = (ack_sender.clone(), stream.try_clone()?);
            thread::spawn(move || read_acks(reader, &ack_sender));
            copies.push(stream);
        }
        let queue = Arc::new(Mutex::new(Queue::default()));
        let thread = thread::spawn({
            let queue = Arc::clone(&queue);
            move || lead(log, &queue, copies, &acks)
        });
        Ok(Self { queue, thread })
    }

    /// Returns a function for the calling thread. It appends one record, and returns when a quorum has
    /// fsynced it.
    pub(crate) fn committer(&self) -> impl FnMut() {
        let caller = Arc::new(Caller { thread: thread::current(), is_durable: AtomicBool::new(false) });
        move || {
            caller.is_durable.store(false, Ordering::Relaxed);
            let is_first = {
                let mut queue = self.queue.lock();
                queue.records.extend_from_slice(&[1; RECORD]);
                queue.callers.push(Arc::clone(&caller));
                queue.callers.len() == 1
            };
            if is_first {
                self.thread.thread().unpark();
            }
            while !caller.is_durable.load(Ordering::Acquire) {
                thread::park();
            }
        }
    }
}

impl Drop for Bare {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        self.thread.thread().unpark();
    }
}

fn lead(mut log: RawLog, queue: &Mutex<Queue>, mut copies: Vec<TcpStream>, acks: &Receiver<u64>) {
    let (mut records, mut callers, mut message, mut batch) = (Vec::new(), Vec::new(), Vec::new(), 0u64);
    loop {
        {
            let mut queue = queue.lock();
            if queue.is_closed {
                return;
            }
            std::mem::swap(&mut queue.records, &mut records);
            std::mem::swap(&mut queue.callers, &mut callers);
        }
        if callers.is_empty() {
            thread::park();
            continue;
        }
        batch += 1;
        message.clear();
        message.extend_from_slice(&(records.len() as u32).to_le_bytes());
        message.extend_from_slice(&records);
        for copy in &mut copies {
            copy.write_all(&message).expect("the copy listens");
        }
        log.write(&records).and_then(|()| log.sync()).expect("the scratch disk takes writes");
        // The response of the faster copy counts. That of the slower one has an older number, and is skipped
        // later.
        while acks.recv().expect("the copies answer") < batch {}
        records.clear();
        for caller in callers.drain(..) {
            caller.is_durable.store(true, Ordering::Release);
            caller.thread.unpark();
        }
    }
}

/// Runs a copy. It writes and fsyncs all received records at once, and responds with the number of batches.
fn follow(listener: &TcpListener, mut log: RawLog) {
    let Ok((mut stream, _)) = listener.accept() else { return };
    let _ = stream.set_nodelay(true);
    let (mut length, mut records, mut batch) = ([0; 4], Vec::new(), 0u64);
    while stream.read_exact(&mut length).is_ok() {
        records.resize(u32::from_le_bytes(length) as usize, 0);
        if stream.read_exact(&mut records).is_err() {
            return;
        }
        log.write(&records).and_then(|()| log.sync()).expect("the scratch disk takes writes");
        batch += 1;
        if stream.write_all(&batch.to_le_bytes()).is_err() {
            return;
        }
    }
}

fn read_acks(mut stream: TcpStream, ack_sender: &Sender<u64>) {
    let mut batch = [0; 8];
    while stream.read_exact(&mut batch).is_ok() {
        if ack_sender.send(u64::from_le_bytes(batch)).is_err() {
            return;
        }
    }
}
