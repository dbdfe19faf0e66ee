//! Commands of the log scripts.
//!
//! ```text
//!   create                create a log on an empty simulated disk
//!   append TEXT…          append one record with an entry for each text; term=N vote=N truncate=N
//!   fill N                append N records with one entry of 1,000 bytes each
//!   sync, close           fsync or close the log
//!   mark N, release N     mark a snapshot up to entry N; release the segments before it
//!   power_loss            lose any of the unsynced data; seed=N selects it
//!   flip FILE OFFSET      flip one bit of a file
//!   capacity FREE         limit the free space in bytes; without a number, remove the limit
//!   fail_sync             let the next fsync fail
//!   scan                  show the result of a scan, which changes nothing
//!   open                  recover and open the log
//!   files                 list the files
//! ```

use std::sync::Arc;

use spinney::Timestamp;
use spinney::cluster::{ClusterId, Identity, LogIndex, MemberId, Term};
use spinney::error::WalError;
use spinney::internals::entry::{Entry, EntryId, HardState, LogAppend, Payload};
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk, Wal, WalConfig, WriteClass};

use crate::support::scripts::{Outcome, key, number, run_scripts};

#[test]
fn all_scripts_play_as_written() {
    run_scripts("storage/scripts", Runner::new);
}

const OPTIONS: WalConfig = WalConfig { segment_bytes: 16 << 10, salt_seed: 1 };

/// Simulated disk, with its log while that is open.
pub(crate) struct Runner {
    disk: SimulatedDisk,
    wal: Option<Wal>,
    term: Term,
}

impl Runner {
    pub(crate) fn new() -> Self {
        Self { disk: SimulatedDisk::new(), wal: None, term: Term::new(1) }
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    fn wal(&mut self) -> Outcome<&mut Wal> {
        self.wal.as_mut().ok_or_else(|| "no log is open".into())
    }

    fn append(&mut self, texts: Vec<Vec<u8>>, mut write: LogAppend) -> Outcome {
        let term = self.term;
        let wal = self.wal()?;
        let mut index = write.truncate_from.map_or(wal.last().index, LogIndex::previous);
        for text in texts {
            index = index.next();
            let payload = Payload::Command(text.into());
            write.entries.push(Entry {
                id: EntryId { term, index },
                time: Timestamp::new(0),
                proposal_id: None,
                payload,
            });
        }
        Ok(output(wal.append(&write)))
    }

    fn fill(&mut self, records: usize) -> Outcome {
        for _ in 0..records {
            let space = self.wal()?.ensure_space(1010, WriteClass::Ordinary);
            if space.is_err() {
                return Ok(output(space));
            }
            let output = self.append(vec![vec![b'x'; 1000]], LogAppend::default())?;
            if !output.is_empty() {
                return Ok(output);
            }
        }
        Ok(String::new())
    }

    fn scan(&self) -> Outcome {
        let recovery = match Recovery::scan(self.disk()) {
            Ok(recovery) => recovery,
            Err(error) => return Ok(refused(&error)),
        };
        let mut out = String::new();
        let Some(identity) = recovery.identity() else { return Ok("there is no log yet\n".to_owned()) };
        out += &format!("log of member {} in cluster {}\n", identity.member, identity.cluster);
        if let Some(hard_state) = recovery.hard_state() {
            let vote = hard_state.vote.map_or("no vote".to_owned(), |member| format!("voted for {member}"));
            out += &format!("term {}, {vote}\n", hard_state.term);
        }
        if let Some(mark) = recovery.snapshot_mark() {
            out += &format!("a snapshot covers entries up to {}\n", mark.index);
        }
        if let Some((path, offset)) = recovery.torn_write() {
            out += &format!("torn at {}:{offset}\n", path.display());
        }
        let first = recovery.first_index();
        recovery.replay(first, |entry| -> Result<(), WalError> {
            let Payload::Command(bytes) = &entry.payload else { return Ok(()) };
            let text = String::from_utf8_lossy(bytes);
            let text = if text.len() > 20 { format!("{} bytes", text.len()) } else { text.into_owned() };
            out += &format!("{}@{} {text}\n", entry.id.index, entry.id.term);
            Ok(())
        })?;
        Ok(shortened(&out))
    }

    fn open(&mut self) -> Outcome {
        self.wal = None;
        self.disk.restart();
        Ok(match Recovery::scan(self.disk()).and_then(|recovery| recovery.into_wal(OPTIONS)) {
            Ok(wal) => {
                let last = wal.last();
                self.wal = Some(wal);
                format!("open, the last entry is {}@{}\n", last.index, last.term)
            }
            Err(error) => refused(&error),
        })
    }

    /// Runs the jobs that other threads would run.
    fn run_jobs(&mut self) {
        if let Some(wal) = &mut self.wal {
            for _ in 0..8 {
                match wal.next_spare_job() {
                    Some(job) => drop(job.run()),
                    None => return,
                }
            }
        }
    }
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &goldenscript::Context) -> Outcome {
        let mut args = command.consume_args();
        let out = match command.name.as_str() {
            "create" => {
                let identity = Identity { cluster: ClusterId::new(0xc1), member: MemberId::new(7) };
                self.wal = Some(Wal::create(self.disk(), OPTIONS, identity, None)?);
                String::new()
            }
            "append" => {
                let mut write = LogAppend::default();
                if let Some(term) = key(&mut args, "term")? {
                    self.term = Term::new(term);
                    let vote = key(&mut args, "vote")?.map(MemberId::new);
                    write.hard_state = Some(HardState { term: self.term, vote, ..HardState::default() });
                }
                write.truncate_from = key(&mut args, "truncate")?.map(LogIndex::new);
                let texts =
                    std::iter::from_fn(|| args.next_pos()).map(|text| text.as_bytes().to_vec()).collect();
                self.append(texts, write)?
            }
            "fill" => {
                let records = number(&mut args, "records")?;
                self.fill(records as usize)?
            }
            "sync" => output(self.wal()?.sync()),
            "close" => output(self.wal.take().ok_or("no log is open")?.close()),
            "mark" => {
                let index = LogIndex::new(number(&mut args, "index")?);
                let snapshot = Some(EntryId { term: self.term, index });
                output(self.wal()?.append(&LogAppend { snapshot, ..LogAppend::default() }))
            }
            "release" => {
                let index = LogIndex::new(number(&mut args, "index")?);
                self.wal()?.release(index);
                String::new()
            }
            "power_loss" => {
                let seed = key(&mut args, "seed")?.unwrap_or(1);
                self.wal = None;
                self.disk = self.disk.power_loss(seed);
                String::new()
            }
            "flip" => {
                let file = args.next_pos().ok_or("the file name is missing")?;
                let offset = number(&mut args, "offset")?;
                self.disk.flip_bit(file, offset as usize * 8);
                String::new()
            }
            "capacity" => {
                let free = args.next_pos().map(str::parse::<u64>).transpose()?;
                let used =
                    self.disk.names()?.iter().map(|name| self.disk.content(name).len() as u64).sum::<u64>();
                self.disk.set_capacity(free.map(|free| used + free));
                String::new()
            }
            "fail_sync" => {
                self.disk.fail_sync(0);
                String::new()
            }
            "scan" => self.scan()?,
            "open" => self.open()?,
            "files" => {
                let length = |name: &String| format!("{name} {} bytes\n", self.disk.content(name).len());
                self.disk.names()?.iter().map(length).collect()
            }
            name => return Err(format!("unknown command {name}").into()),
        };
        args.reject_next()?;
        self.run_jobs();
        Ok(out)
    }
}

fn output(outcome: Result<(), WalError>) -> String {
    outcome.map_or_else(|error| refused(&error), |()| String::new())
}

fn refused(error: &WalError) -> String {
    format!("refused: {error}\n")
}

/// Shortens many similar lines to the first and the last.
fn shortened(out: &str) -> String {
    let lines: Vec<&str> = out.lines().collect();
    let entries = lines.iter().filter(|line| line.ends_with(" bytes")).count();
    if entries < 6 {
        return out.to_owned();
    }
    let first = lines.iter().position(|line| line.ends_with(" bytes")).unwrap_or_default();
    let kept = [&lines[..=first], &["…"], &lines[first + entries - 1..]].concat();
    kept.join("\n") + "\n"
}
