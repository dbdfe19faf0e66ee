//! Rows about thousands of mirrors of one member. It is a follower among three `spinney serve`.

pub(crate) mod broadcast;
mod crowd;
mod passwords;
mod verdict;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use spinney::internals::mirror::HEARTBEAT_IDLE;

use crate::processes::{Kind, Trio};
use crate::shared::load::{Connection, request};
use crate::shared::servers::{own_bytes, processor_time, threads};
use crate::table::{Reach, Row, Table, Unit};
use crate::turns::{Series, in_turns};
use crate::{Options, Result};
use broadcast::Broadcast;
use crowd::{Crowd, SETTINGS};
use verdict::PendingVerdict;

const MIRRORS: [usize; 2] = [1_000, 10_000];

/// Number of keys in the settings.
const SETTINGS_KEYS: usize = 20;

/// Number of edits in a turn, whose median counts.
const EDITS: usize = 3;

/// Interval between the renewals of a key with a TTL of 30 seconds.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which renewals are sent at their usual pace.
const RENEWING: Duration = Duration::from_secs(2);

/// Time in which a member handles the reports of its mirrors, and writes their summary.
const REST: Duration = Duration::from_millis(300);

/// Number of file descriptors that a process needs besides those for mirrors.
const OWN_DESCRIPTORS: usize = 500;

pub(crate) fn measure(options: &Options, scratch: &Path, table: &mut Table) -> Result<()> {
    for count in MIRRORS.into_iter().filter(|count| options.wants(&format!("{count} mirrors"))) {
        allow_descriptors(count + OWN_DESCRIPTORS)?;
        let mut cluster = Mirrored::start(count, &scratch.join(format!("mirrors-{count}")))?;
        let frame = cluster.resources(table)?;
        cluster.times(options.rounds, &frame, table)?;
    }
    if options.wants(passwords::NAME) {
        allow_descriptors(4 * OWN_DESCRIPTORS)?;
        passwords::measure(options.rounds, &scratch.join("passwords"), table)?;
    }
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
        let needed = count / RENEWAL_INTERVAL.as_secs_f64();

        let mut add = |what, unit, (value, other): (f64, Option<f64>), reach| {
            table.add(self.row(
                what,
                unit,
                Series::of([value]),
                other.map(|other| Series::of([other])),
                reach,
            ));
        };
        // One thread writes the summaries of all mirrors that follow settings.
        add("further threads", Unit::Plain, (threads, None), Reach::AtMost(1.0));
        add("memory per mirror", Unit::Bytes, (bytes / count, None), Reach::AtMost(30e3));
        let idle_reach = Reach::MoreAtMost(count / 2e3);
        add("idle, % of a core; the other follower", Unit::Plain, (idle[0], Some(idle[1])), idle_reach);
        let renewing = (renewing[0], Some(renewing[1]));
        add(
            "renewing a TTL of 30 s, % of a core; the other follower",
            Unit::Plain,
            renewing,
            Reach::ToCompare,
        );
        add("renewals, all at once", Unit::PerSecond, (rate, None), Reach::AtLeast(needed));
        self.editor.call(&edit_request(0))?;
        crowd.wait_for_edit()
    }

    /// Returns the share of a core that the member takes during `work`, and that of the bystander.
    fn core_percent(&self, work: impl FnOnce() -> Result<()>) -> Result<[f64; 2]> {
        let used = |member| processor_time(self.trio.process(member)?);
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
            Ok([f64::NAN, edit, f64::NAN, f64::NAN, f64::NAN])
        };
        let [[start, edit, applied, verdict, moved], [_, bare, ..]] =
            in_turns(rounds, [Box::new(|| self.turn()), Box::new(bare)])?;
        let mut add = |what, spinney, limit, reach| {
            table.add(self.row(what, Unit::Milliseconds, spinney, limit, reach));
        };
        add("all start at once, until the last has its image", start, None, Reach::ToCompare);
        add("an edit, until the last has it; a bare loop", edit.clone(), Some(bare), Reach::TimesAtMost(2.0));
        add("an edit, until `applied` returns", applied, None, Reach::ToCompare);
        add(
            "an edit, until its verdict; until the last has it",
            verdict,
            Some(edit),
            Reach::TimesAtMost(3.0),
        );
        add("the member is killed, until all have moved", moved, None, Reach::AtMost(count as f64));
        Ok(())
    }

    fn turn(&mut self) -> Result<[f64; 5]> {
        let began = Instant::now();
        let mut crowd = self.connect()?;
        let start = began.elapsed().as_secs_f64() * 1e3;
        let edit = median_of_edits(|| self.edit(|| crowd.wait_for_edit().map(drop)))?;
        let applied = self.edit(|| crowd.wait_for_edit().and_then(|_| crowd.report_edit()))?;
        let verdict = median_of_edits(|| self.edit_with_verdict(&mut crowd))?;
        let moved = milliseconds(|| self.trio.kill(self.member).and_then(|()| crowd.wait_for_move()))?;
        drop(crowd);
        self.trio.restart(self.member)?;
        Ok([start, edit, applied, verdict, moved])
    }

    /// Returns the milliseconds from the request of an edit until `wait` returns.
    fn edit(&mut self, wait: impl FnOnce() -> Result<()>) -> Result<f64> {
        let took = milliseconds(|| self.editor.send(&edit_request(0)).and_then(|()| wait()))?;
        self.editor.answer()?;
        Ok(took)
    }

    /// Returns the milliseconds from the request of an edit until the leader answers that all mirrors have applied it.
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

    fn row(&self, what: &str, unit: Unit, spinney: Series, limit: Option<Series>, reach: Reach) -> Row {
        Row { what: format!("{} mirrors: {what}", self.count), unit, spinney, limit, reach }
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
