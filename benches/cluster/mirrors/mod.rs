//! Rows about thousands of mirrors of one member. It is a follower among three `spinney serve`.

pub(crate) mod broadcast;
mod crowd;
pub(crate) mod passwords;
mod verdict;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use spinney::internals::mirror::HEARTBEAT_IDLE;

use crate::processes::{Kind, Trio};
use crate::shared::load::{Connection, request};
use crate::shared::servers::{cpu_time, own_bytes, threads};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, in_turns};
use crate::{Bench, Result, thresholds};
use broadcast::Broadcast;
use crowd::{Crowd, SETTINGS};
use verdict::PendingVerdict;

/// Number of keys in the settings.
const SETTINGS_KEYS: usize = 20;

/// Number of edits in a turn, whose median counts. The first edits on new connections are slower than the others.
const EDITS: usize = 7;

/// Interval between the renewals of a key with a TTL of 30 seconds.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which renewals are sent at their usual pace.
const RENEWING: Duration = Duration::from_secs(2);

/// Time in which a member handles the reports of its mirrors, and writes their summary.
const REST: Duration = Duration::from_millis(300);

/// Number of file descriptors that a process needs besides those for mirrors.
const OWN_DESCRIPTORS: usize = 500;

pub(crate) fn measure<const MIRRORS: usize>(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let mut cluster = Mirrored::start(MIRRORS, bench.scratch)?;
    let frame = cluster.resources(table)?;
    cluster.times(bench.rounds, &frame, table)
}

/// Measures how long a writer waits for the verdict of all mirrors on its edit.
pub(crate) fn verdicts<const MIRRORS: usize>(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let mut cluster = Mirrored::start(MIRRORS, bench.scratch)?;
    let mut crowd = cluster.connect()?;
    let turn = || {
        let edit = median_of_edits(|| cluster.edit(|| crowd.wait_for_edit().map(drop)))?;
        let verdict = median_of_edits(|| cluster.edit_with_verdict(&mut crowd))?;
        Ok([edit, verdict])
    };
    let [[edit, verdict]] = in_turns(bench.slow_rounds(5), [Box::new(turn)])?;
    table
        .add(format!("{MIRRORS} mirrors: an edit, until its verdict"), Unit::Milliseconds, &verdict)
        .baseline("until the last has it", &edit)
        .threshold(thresholds::MIRRORS_VERDICT);
    Ok(())
}

/// Raises the limit of this process and its children.
fn allow_descriptors(count: usize) -> Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: current.map(|current| current.max(count as u64)), maximum };
    setrlimit(Resource::Nofile, raised)
        .map_err(|_| format!("the mirrors need {count} file descriptors: raise `ulimit -Hn`").into())
}

/// A cluster with settings, one of whose members gets all mirrors.
struct Mirrored {
    trio: Trio,
    count: usize,
    /// The member with the mirrors.
    member: usize,
    /// The other follower, which is the baseline.
    bystander: usize,
    /// Connection to the leader, for edits.
    editor: Connection,
}

impl Mirrored {
    fn start(count: usize, directory: &Path) -> Result<Self> {
        allow_descriptors(count + OWN_DESCRIPTORS)?;
        let trio = Trio::start(Kind::Spinney, directory)?.ok_or("no spinney")?;
        let leader = trio.leader()?;
        let editor = Connection::new(trio.addresses()[leader])?;
        let mut cluster = Self { trio, count, member: (leader + 1) % 3, bystander: (leader + 2) % 3, editor };
        for key in 0..SETTINGS_KEYS {
            cluster.editor.call(&edit_request(key))?;
        }
        Ok(cluster)
    }

    fn connect(&self) -> Result<Crowd> {
        let mut others: Vec<SocketAddr> = self.trio.addresses();
        Crowd::connect(self.count, others.remove(self.member), others)
    }

    /// Measures the resources that the mirrors take. Returns the frame of an edit.
    fn resources(&mut self, table: &mut Table) -> Result<Vec<u8>> {
        let (member, count) = (self.trio.process(self.member)?, self.count as f64);
        let (threads_before, bytes_before) = (threads(member)?, own_bytes(member)?);
        let mut crowd = self.connect()?;
        std::thread::sleep(REST);
        let idle = self.core_percent(|| {
            std::thread::sleep(HEARTBEAT_IDLE);
            Ok(())
        })?;
        let (threads, bytes) = (threads(member)? - threads_before, own_bytes(member)? - bytes_before);

        crowd.register()?;
        let interval = RENEWAL_INTERVAL.div_f64(count);
        let renewals = RENEWING.div_duration_f64(interval) as usize;
        let renewing = self.core_percent(|| crowd.renew(renewals, interval))?;
        let rate = count * 1e3 / milliseconds(|| crowd.renew(self.count, Duration::ZERO))?;

        table.add(format!("{count} mirrors: additional threads"), Unit::Plain, &Series::of([threads]));
        table.add(format!("{count} mirrors: memory per mirror"), Unit::Bytes, &Series::of([bytes / count]));
        let loads = [
            ("idle", idle, thresholds::MIRRORS_IDLE),
            ("renewing a TTL of 30 s", renewing, thresholds::MIRRORS_RENEWING),
        ];
        for (load, [member, bystander], threshold) in loads {
            table
                .add(format!("{count} mirrors: {load}, % of a core"), Unit::Plain, &Series::of([member]))
                .baseline("the other follower", &Series::of([bystander]))
                .threshold(threshold);
        }
        table.add(format!("{count} mirrors: renewals, all at once"), Unit::PerSecond, &Series::of([rate]));

        self.editor.call(&edit_request(0))?;
        crowd.wait_for_edit()
    }

    /// Returns the share of a core that the member takes during `work`, and that of the bystander.
    fn core_percent(&self, work: impl FnOnce() -> Result<()>) -> Result<[f64; 2]> {
        let used = |member| cpu_time(self.trio.process(member)?);
        let before = [used(self.member)?, used(self.bystander)?];
        let elapsed = milliseconds(work)? / 1e3;
        let after = [used(self.member)?, used(self.bystander)?];
        Ok([0, 1].map(|n| after[n].saturating_sub(before[n]).as_secs_f64() / elapsed * 100.0))
    }

    /// Measures a start, edits and a move, in turns with the baseline. Each turn has new connections, because those of
    /// both would need twice the file descriptors.
    fn times(&mut self, rounds: usize, frame: &[u8], table: &mut Table) -> Result<()> {
        let count = self.count;
        let bare = || {
            let mut broadcast = Broadcast::start(count, frame)?;
            let edit = median_of_edits(|| milliseconds(|| broadcast.send()))?;
            Ok([f64::NAN, edit, f64::NAN, f64::NAN])
        };
        let [[start, edit, applied, moved], [_, bare, ..]] =
            in_turns(rounds, [Box::new(|| self.turn()), Box::new(bare)])?;

        table
            .add(format!("{count} mirrors: all start at once"), Unit::Milliseconds, &start)
            .baseline("a write to each socket", &bare)
            .threshold(thresholds::MIRRORS_START);
        table
            .add(format!("{count} mirrors: an edit, until the last has it"), Unit::Milliseconds, &edit)
            .baseline("a write to each socket", &bare)
            .threshold(thresholds::MIRRORS_EDIT);
        table.add(format!("{count} mirrors: an edit, until `applied` returns"), Unit::Milliseconds, &applied);
        table
            .add(
                format!("{count} mirrors: the member is killed, until all have moved"),
                Unit::Milliseconds,
                &moved,
            )
            .baseline("their start", &start)
            .threshold(thresholds::MIRRORS_MOVE);
        Ok(())
    }

    fn turn(&mut self) -> Result<[f64; 4]> {
        let began = Instant::now();
        let mut crowd = self.connect()?;
        let start = began.elapsed().as_secs_f64() * 1e3;
        let edit = median_of_edits(|| self.edit(|| crowd.wait_for_edit().map(drop)))?;
        let applied = self.edit(|| crowd.wait_for_edit().and_then(|_| crowd.report_edit()))?;
        let moved = milliseconds(|| self.trio.kill(self.member).and_then(|()| crowd.wait_for_move()))?;
        drop(crowd);
        self.trio.restart(self.member)?;
        Ok([start, edit, applied, moved])
    }

    /// Returns the milliseconds from the request of an edit until `wait` returns.
    fn edit(&mut self, wait: impl FnOnce() -> Result<()>) -> Result<f64> {
        let took = milliseconds(|| self.editor.send(&edit_request(0)).and_then(|()| wait()))?;
        self.editor.read_response()?;
        Ok(took)
    }

    /// Returns the milliseconds from the request of an edit until the leader responds that all mirrors have applied it.
    fn edit_with_verdict(&mut self, crowd: &mut Crowd) -> Result<f64> {
        let leader = self.trio.addresses()[self.trio.leader()?];
        let count = self.count;
        // A person's edits are seconds apart, so the member has finished with the reports on the previous one.
        std::thread::sleep(REST);
        self.edit(|| {
            crowd.wait_for_edit()?;
            let verdict = PendingVerdict::request(leader, crowd.last_edit()?)?;
            crowd.report()?;
            verdict.expect_applied(count)
        })
    }
}

fn edit_request(key: usize) -> Vec<u8> {
    request("PUT", &format!("/v2/keys{SETTINGS}/setting-{key}"), "value=a+value+of+some+thirty+bytes+or+so")
}

fn median_of_edits(mut edit: impl FnMut() -> Result<f64>) -> Result<f64> {
    std::thread::sleep(REST);
    Ok(Series::of((0..EDITS).map(|_| edit()).collect::<Result<Vec<_>>>()?).median())
}

fn milliseconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}
