//! Random power losses on a simulated disk that may lose any unsynced data.

use super::*;
use crate::test_sizes::quick_and_long;

/// One seeded test run. It performs random operations on a log, and tracks which appends were acknowledged
/// and must therefore survive.
struct PowerLossRun {
    seed: u64,
    /// Factor for the sizes of segments, entries and the disk. With a large one, the log has to grow.
    scale: u32,
    random: Random,
    disk: SimulatedDisk,
    /// The state of the log when it was last opened, all of which is durable.
    base: Model,
    /// The appends since the log was last opened, whether or not an fsync has acknowledged them.
    pending: Vec<LogAppend>,
    /// Number of pending appends that were acknowledged.
    acknowledged: usize,
    released: LogIndex,
    /// Counter that makes every entry unique, so that an old one in place of a new one is detected.
    entry_counter: u64,
    crashes: u64,
    /// True if the disk was told to fail all operations soon, so that appends may be lost.
    stopping: bool,
}

impl PowerLossRun {
    fn new(seed: u64, scale: u32) -> Self {
        Self {
            seed,
            scale,
            random: Random::new(seed),
            disk: SimulatedDisk::new(),
            base: Model::default(),
            pending: Vec::new(),
            acknowledged: 0,
            released: LogIndex::default(),
            entry_counter: 0,
            crashes: 0,
            stopping: false,
        }
    }

    fn config(&mut self) -> WalConfig {
        WalConfig { segment_bytes: (16 << 10) * self.scale, salt_seed: self.random.below(3) }
    }

    /// Returns the expected state of the log if all appends so far survive.
    fn current(&self) -> Model {
        let mut model = self.base.clone();
        for batch in &self.pending {
            model.apply(batch);
        }
        model
    }

    /// Returns the expected state of the log if only the acknowledged appends survive.
    fn certain(&self) -> Model {
        let mut model = self.base.clone();
        for batch in &self.pending[..self.acknowledged] {
            model.apply(batch);
        }
        model
    }

    fn play(&mut self, lives: usize) {
        let mut wal = None;
        for _ in 0..lives {
            let mut opened = wal.take().unwrap_or_else(|| self.open());
            for _ in 0..self.random.below(40) {
                self.act(&mut opened);
            }
            match self.random.below(8) {
                0 => wal = Some(opened),
                1 => {
                    drop(opened);
                    // A process crash without a power loss loses no append, even an unsynced one.
                    assert!(self.stopping || self.check() == self.pending.len(), "seed {}", self.seed);
                }
                2 => {
                    if opened.close().is_ok() {
                        self.acknowledged = self.pending.len();
                    }
                }
                _ => {
                    let image = self.disk.power_loss(self.random.next_u64());
                    drop(opened);
                    self.disk = image;
                    self.crashes += 1;
                }
            }
        }
    }

    /// Recovers and opens the log. Some recoveries are interrupted and retried.
    fn open(&mut self) -> Wal {
        self.disk.restart();
        self.stopping = false;
        self.check();

        if self.random.one_in(3) {
            self.disk.stop_after(self.random.below(12));
            let config = self.config();
            if let Ok(recovery) = scan(&self.disk) {
                let _ = recovery.into_wal(config);
            }
            let interrupted = self.disk.power_loss(self.random.next_u64());
            self.disk = interrupted;
        }

        let config = self.config();
        let recovery = scan(&self.disk).unwrap();
        let begun = recovery.identity().is_some();
        let kept = self.check();
        let opened = if begun {
            recovery.into_wal(config)
        } else {
            Wal::create(arc(&self.disk), config, IDENTITY, None)
        };
        let wal = opened.unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));

        // What was recovered is durable now, and the rest is lost for good.
        self.pending.truncate(kept);
        self.base = self.current();
        self.pending.clear();
        self.acknowledged = 0;
        wal
    }

    /// Scans the disk, and returns how many of the pending appends have survived. Panics unless the survivors
    /// are a prefix of the pending appends that includes all acknowledged ones.
    fn check(&self) -> usize {
        let recovery = scan(&self.disk).unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));
        let found = Model::of(&recovery);
        let mut model = self.base.clone();
        let mut kept = None;
        for count in 0..=self.pending.len() {
            if count > 0 {
                model.apply(&self.pending[count - 1]);
            }
            if count >= self.acknowledged && model.allows(&found, recovery.first_index(), self.released) {
                kept = Some(count);
            }
        }
        kept.unwrap_or_else(|| {
            panic!(
                "seed {}: no prefix from {} of {} on matches {:?}",
                self.seed,
                self.acknowledged,
                self.pending.len(),
                found.last,
            )
        })
    }

    fn act(&mut self, wal: &mut Wal) {
        match self.random.below(20) {
            0..=10 => {
                let batch = self.random_append();
                self.append(wal, batch);
            }
            11..=13 => {
                if wal.sync().is_ok() {
                    self.acknowledged = self.pending.len();
                }
            }
            14 => {
                if wal.syncer().run().is_ok() {
                    self.acknowledged = self.pending.len();
                }
            }
            15..=16 => {
                if let Some(job) = wal.next_spare_job()
                    && !self.random.one_in(4)
                {
                    let _ = job.run();
                }
            }
            17 => self.snapshot(wal),
            18 => match self.random.below(12) {
                0..=2 => self.disk.fail_sync(self.random.below(4)),
                3 => self
                    .disk
                    .set_capacity(Some((1 + self.random.below(5)) * u64::from(self.scale.div_ceil(2) << 14))),
                4..=6 => self.disk.set_capacity(None),
                7 => self.disk.fail_write(self.random.below(6)),
                8 => self.disk.set_copies_on_write(self.random.one_in(2)),
                _ => {}
            },
            _ => {
                if self.random.one_in(8) {
                    self.disk.stop_after(self.random.below(10));
                    self.stopping = true;
                }
            }
        }
    }

    fn append(&mut self, wal: &mut Wal, batch: LogAppend) {
        if wal.append(&batch).is_ok() {
            self.pending.push(batch);
        }
    }

    fn random_append(&mut self) -> LogAppend {
        let current = self.current();
        let mut batch = LogAppend::default();
        let mut term = current.last.term.get().max(1);
        let mut index = current.last.index.get();
        if self.random.one_in(10) {
            batch.hard_state = Some(HardState {
                term: Term::new(self.random.below(1 << 40)),
                vote: None,
                ..HardState::default()
            });
        }

        let certain = current.snapshot.unwrap_or_default().index.get();
        if self.random.one_in(8) && index > certain && current.entries.len() > 1 {
            let lowest =
                current.entries.first_key_value().map_or(0, |(first, _)| first.get()).max(certain) + 1;
            index = lowest.min(index) + self.random.below(index - lowest.min(index) + 1);
            batch.truncate_from = Some(LogIndex::new(index));
            index -= 1;
            term += 1;
        }

        for _ in 0..self.random.below(4) {
            index += 1;
            self.entry_counter += 1;
            let bytes = if self.random.one_in(6) { self.random.below(5_000) } else { self.random.below(300) };
            let mut payload = self.entry_counter.to_le_bytes().to_vec();
            payload.resize(8 + bytes as usize * self.scale as usize, self.entry_counter as u8);
            batch.entries.push(entry(term, index, &payload));
        }
        batch
    }

    /// Appends a record that announces a snapshot. The snapshot ends either at an acknowledged entry, or
    /// beyond the end of the log, as one received from a peer would.
    fn snapshot(&mut self, wal: &mut Wal) {
        let mut batch = LogAppend::default();
        let certain = self.certain();
        let current = self.current();
        let marked = current.snapshot.unwrap_or_default().index;
        if self.random.one_in(6) {
            let ahead = id(current.last.term.get() + 1, current.last.index.get() + 1 + self.random.below(50));
            batch.snapshot = Some(ahead);
        } else {
            let held = |index: &LogIndex| *index > marked && current.entries[index] == certain.entries[index];
            let common = certain.entries.keys().filter(|index| current.entries.contains_key(index));
            let held: Vec<_> = common.filter(|index| held(index)).collect();
            if held.is_empty() {
                return;
            }
            let index = held[self.random.below(held.len() as u64) as usize];
            batch.snapshot = Some(current.entries[index].id);
        }

        self.append(wal, batch);
        if self.random.one_in(2) && wal.sync().is_ok() {
            self.acknowledged = self.pending.len();
        }
        if let Some(snapshot) = self.current().snapshot
            && self.random.one_in(2)
        {
            wal.release(snapshot.index);
            self.released = self.released.max(snapshot.index);
        }
    }
}

fn play_seeds(count: u64, scale: u32) {
    let seeds = crate::test_sizes::seeds(0..count);
    let count = seeds.end - seeds.start;
    let mut crashes = 0;
    for seed in seeds {
        let mut run = PowerLossRun::new(seed, scale);
        run.play(12);
        crashes += run.crashes;
    }
    assert!(crashes > 3 * count, "{crashes}");
}

fn acknowledged_appends_survive_power_loss(seeds: u64) {
    play_seeds(seeds, 1);
}

quick_and_long!(acknowledged_appends_survive_power_loss, 8, 500);

#[test]
#[ignore = "long"]
fn acknowledged_appends_survive_power_loss_while_the_log_grows() {
    play_seeds(12, 128);
}
