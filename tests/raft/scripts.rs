//! Scripts for clusters of Raft cores. Members are called 1, 2, 3, and an entry is written as index@term.
//!
//! The scripts are in groups: `a` elections, `b` replication, `c` disks and bootstrap, `d` snapshots, `e`
//! membership changes and transfers, `f` reads and proposals, `g` time.
//!
//! ```text
//!   cluster N             start initial members 1 to N; options: heartbeat=5 election=30 inflight=8
//!                         message=BYTES cache=BYTES uncommitted=BYTES chunk=BYTES lease=PERCENT
//!   show messages|changes|all   print messages, neither messages nor writes (the default), or everything
//!   elect M               member M campaigns, and all messages are delivered
//!   campaign M            member M campaigns
//!   propose M TEXT… [within=MS]   callers of M propose together, with a deadline in log time
//!   read M TOKEN          a caller of M starts a linearizable read
//!   add M NAME, promote M ID…, demote M ID…, remove M ID…    a caller of M requests a change; expect=INDEX
//!   replace M NEW OLD     promote NEW and remove OLD in one change
//!   check_voters          from now on, the heartbeats before a change of voters are messages like all others;
//!                         by default, all voters respond at once, also across cuts
//!   transfer M [ID]       a caller of M requests a leadership transfer
//!   tick M… [for=N]       N ticks for these members, or for all
//!   run N                 N times: a tick for all members, then deliver all messages
//!   timeout M             ticks for M until it requests pre-votes or votes
//!   settle                deliver all messages, until there are none
//!   deliver [to=M] [from=M] [count=N]     deliver the oldest messages, or with newest=true the newest one
//!   drop [to=M] [from=M], duplicate       lose or duplicate messages in flight
//!   cut A B, heal         lose all messages between A and B (one_way=true: from A to B); end all cuts
//!   disconnect A B        close the connection between A and B
//!   connect A B           open it again
//!   slow M, sync M, quick M    M fsyncs on request only; fsync now, or the oldest count=N; fsync at once
//!   fail M                the disk of M fails
//!   full M…, space M…      the logs of these members have no space for data, or have it again; all members know
//!   stalled M             all other members learn that the disk of M stalls, or that it cannot commit
//!   crash M [kept=N], start M   M stops, and keeps N of its unsynced appends; M starts again
//!   forget M              M stops, and its disk is replaced by a copy from before its first start
//!   lose M                M stops, and its disk is lost; after the next start it runs the bootstrap check
//!   bootstrap M ID…       one round of the bootstrap check of M, which queries these members
//!   clock back=MS, on=MS  move the clock of all members back or forward
//!   time M                print the log time of a new entry
//!   join M                start a member with an empty disk that joins the cluster
//!   lease PERCENT         members that start from now on use leases, with this clock drift
//!   snapshot M [full=true]     M saves a snapshot and drops the log before it; full=true as for a full log
//!   status                print the state of all members
//!   tree M                print the commands that M has applied
//! ```

use goldenscript::ArgumentConsumer;
use spinney::Timestamp;
use spinney::cluster::{LogIndex, MemberId};
use spinney::internals::raft::{Change, Input, Lease, LogSpace, Message, Proposal, RaftConfig, Request};

use crate::cores::{Cluster, Event, contact};
use crate::support::scripts::{Outcome, key, number, run_scripts};

#[test]
fn all_scripts_play_as_written() {
    run_scripts("raft/scripts", Runner::new);
}

/// Plays one script on a cluster.
pub(crate) struct Runner {
    cluster: Cluster,
    shows_messages: bool,
    shows_writes: bool,
    checks_voters: bool,
    token: u64,
}

impl Runner {
    pub(crate) fn new() -> Self {
        Self {
            cluster: Cluster::initial(0, RaftConfig::default()),
            shows_messages: false,
            shows_writes: false,
            checks_voters: false,
            token: 0,
        }
    }

    fn output_of(&self, events: &[Event]) -> String {
        let is_shown = |event: &&Event| match event {
            Event::Sent(_) | Event::Lost(_) => self.shows_messages,
            Event::Wrote(..) | Event::Synced(..) => self.shows_writes,
            _ => true,
        };
        events.iter().filter(is_shown).map(|event| format!("{event}\n")).collect()
    }

    fn step(&mut self, member: MemberId, input: Input) -> Vec<Event> {
        let mut events = Vec::new();
        self.cluster.step(member, input, &mut events);
        events
    }

    fn change(&mut self, member: MemberId, changes: Vec<Change>, expected: Option<u64>) -> Vec<Event> {
        self.token += 1;
        let request = Request::Change { changes, expected: expected.map(LogIndex::new) };
        if self.checks_voters {
            return self.step(member, Input::LeaderRequest { token: self.token, request });
        }
        let mut events = Vec::new();
        self.cluster.request_with_instant_check(member, self.token, request, &mut events);
        events
    }

    /// Gives each of these members `count` ticks.
    fn tick(&mut self, members: &[MemberId], count: u64, events: &mut Vec<Event>) {
        for _ in 0..count {
            self.cluster.now += 10;
            for &member in members {
                self.cluster.step(member, Input::Tick, events);
            }
        }
    }

    /// Gives one member ticks until it campaigns.
    fn time_out(&mut self, member: MemberId) -> Outcome<Vec<Event>> {
        let mut events = Vec::new();
        for _ in 0..200 {
            self.tick(&[member], 1, &mut events);
            let is_pre_vote = |message: &Message| matches!(message, Message::PreVote { .. });
            let has_campaigned = |event: &Event| match event {
                Event::Role(..) => true,
                Event::Sent(envelope) | Event::Lost(envelope) => is_pre_vote(&envelope.message),
                _ => false,
            };
            if events.iter().any(has_campaigned) {
                return Ok(events);
            }
        }
        Err(format!("m{member} does not campaign").into())
    }

    fn tree(&self, member: MemberId) -> String {
        let line = |(index, text): &(LogIndex, std::sync::Arc<[u8]>)| {
            format!("{index} {}\n", String::from_utf8_lossy(text))
        };
        self.cluster.members[&member].tree.iter().map(line).collect()
    }

    /// Returns the positions in `wire` of the messages that the arguments select.
    fn positions(&self, args: &mut ArgumentConsumer<'_>) -> Outcome<Vec<usize>> {
        let mut end = |name| args.take_key(name).map(parse).transpose();
        let (from, to) = (end("from")?, end("to")?);
        let is_meant = |position: &usize| {
            let envelope = &self.cluster.wire[*position];
            from.is_none_or(|from| envelope.from == from) && to.is_none_or(|to| envelope.to == to)
        };
        Ok((0..self.cluster.wire.len()).filter(is_meant).collect())
    }

    fn machine(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome<&mut crate::cores::Machine> {
        self.cluster.find_machine(member(args)?).ok_or_else(|| "there is no such member".into())
    }
}

fn lease(percent: u64) -> Lease {
    Lease { tick_ms: 10, drift_percent: percent as u8 }
}

fn options(args: &mut ArgumentConsumer<'_>) -> Outcome<RaftConfig> {
    let default = RaftConfig::default();
    let election = key(args, "election")?.unwrap_or(30) as u32;
    Ok(RaftConfig {
        heartbeat_ticks: key(args, "heartbeat")?.unwrap_or(5) as u32,
        election_ticks_min: election,
        election_ticks_max: 2 * election,
        inflight_messages: key(args, "inflight")?.unwrap_or(8) as usize,
        message_bytes: key(args, "message")?.unwrap_or(default.message_bytes),
        cache_bytes: key(args, "cache")?.unwrap_or(default.cache_bytes),
        uncommitted_bytes: key(args, "uncommitted")?.unwrap_or(default.uncommitted_bytes),
        chunk_bytes: key(args, "chunk")?.unwrap_or(default.chunk_bytes),
        lease: key(args, "lease")?.map(lease),
        noop_command: b"withdrawn".as_slice().into(),
        ..default
    })
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &goldenscript::Context) -> Outcome {
        let mut args = command.consume_args();
        let mut events = Vec::new();
        let mut out = String::new();
        match command.name.as_str() {
            "cluster" => {
                let count = number(&mut args, "count")?;
                self.cluster = Cluster::initial(count, options(&mut args)?);
            }
            "show" => {
                let what = args.next_pos().ok_or("show which output?")?;
                self.shows_messages = what != "changes";
                self.shows_writes = what == "all";
            }
            "elect" => {
                events = self.step(member(&mut args)?, Input::Campaign);
                self.cluster.settle(&mut events);
            }
            "campaign" => events = self.step(member(&mut args)?, Input::Campaign),
            "propose" => {
                let member = member(&mut args)?;
                // A deadline this many milliseconds of log time from now.
                let within = key(&mut args, "within")?;
                let now = self.cluster.raft(member).log_time(Timestamp::new(self.cluster.now)).get();
                let deadline = within.map(|within| Timestamp::new(now + within));
                let texts = std::iter::from_fn(|| args.next_pos());
                let proposals = texts.map(|text| Proposal { command: text.as_bytes().into(), deadline });
                let proposals = proposals.collect();
                events = self.step(member, Input::Propose(proposals));
            }
            "read" => {
                let (member, token) = (member(&mut args)?, number(&mut args, "token")?);
                events = self.step(member, Input::Read { token });
            }
            "add" => {
                let via = member(&mut args)?;
                let mut contact = contact(MemberId::new(0));
                contact.name = args.next_pos().ok_or("which name?")?.to_string();
                contact.peer_addresses = vec![contact.name.clone()];
                let expected = key(&mut args, "expect")?;
                events = self.change(via, vec![Change::Add(contact)], expected);
            }
            "promote" | "demote" | "remove" => {
                let via = member(&mut args)?;
                let change = match command.name.as_str() {
                    "promote" => Change::Promote,
                    "demote" => Change::Demote,
                    _ => Change::Remove,
                };
                let mut changes = vec![change(member(&mut args)?)];
                while let Some(member) = args.next_pos() {
                    changes.push(change(parse(member)?));
                }
                let expected = key(&mut args, "expect")?;
                events = self.change(via, changes, expected);
            }
            "check_voters" => self.checks_voters = true,
            "replace" => {
                let (via, new, old) = (member(&mut args)?, member(&mut args)?, member(&mut args)?);
                events = self.change(via, vec![Change::Promote(new), Change::Remove(old)], None);
            }
            "transfer" => {
                let via = member(&mut args)?;
                let to = args.next_pos().map(|arg| parse(arg)).transpose()?;
                self.token += 1;
                let request = Request::Transfer(to);
                events = self.step(via, Input::LeaderRequest { token: self.token, request });
            }
            "tick" => {
                let count = key(&mut args, "for")?.unwrap_or(1);
                let mut members = Vec::new();
                while let Some(arg) = args.next_pos() {
                    members.push(parse(arg)?);
                }
                if members.is_empty() {
                    members.extend(self.cluster.members.keys());
                }
                self.tick(&members, count, &mut events);
            }
            "run" => {
                for _ in 0..number(&mut args, "count")? {
                    let members: Vec<MemberId> = self.cluster.members.keys().copied().collect();
                    self.tick(&members, 1, &mut events);
                    self.cluster.settle(&mut events);
                }
            }
            "timeout" => events = self.time_out(member(&mut args)?)?,
            "settle" => self.cluster.settle(&mut events),
            "deliver" => {
                let mut positions = self.positions(&mut args)?;
                if args.take_key("newest").is_some() {
                    positions = positions.split_off(positions.len().saturating_sub(1));
                }
                let count = key(&mut args, "count")?.unwrap_or(u64::MAX) as usize;
                for (taken, position) in positions.into_iter().take(count).enumerate() {
                    self.cluster.deliver(position - taken, &mut events);
                }
            }
            "drop" => {
                for position in self.positions(&mut args)?.into_iter().rev() {
                    self.cluster.wire.remove(position);
                }
            }
            "duplicate" => self.cluster.wire = [&self.cluster.wire[..], &self.cluster.wire[..]].concat(),
            "cut" => {
                let (a, b) = (member(&mut args)?, member(&mut args)?);
                self.cluster.cuts.insert((a, b));
                if args.take_key("one_way").is_none() {
                    self.cluster.cuts.insert((b, a));
                }
            }
            "heal" => self.cluster.cuts.clear(),
            "disconnect" => {
                let (a, b) = (member(&mut args)?, member(&mut args)?);
                self.cluster.step(a, Input::Disconnected(b), &mut events);
                self.cluster.step(b, Input::Disconnected(a), &mut events);
            }
            "connect" => {
                let (a, b) = (member(&mut args)?, member(&mut args)?);
                self.cluster.step(a, Input::Connected(b), &mut events);
                self.cluster.step(b, Input::Connected(a), &mut events);
            }
            "slow" => self.machine(&mut args)?.syncs_at_once = false,
            "quick" => {
                let member = member(&mut args)?;
                self.cluster.find_machine(member).ok_or("there is no such member")?.syncs_at_once = true;
                self.cluster.sync(member, usize::MAX, &mut events);
            }
            "sync" => {
                let member = member(&mut args)?;
                let count = key(&mut args, "count")?.map_or(usize::MAX, |count| count as usize);
                self.cluster.sync(member, count, &mut events);
            }
            "fail" => events = self.step(member(&mut args)?, Input::PersistFailed),
            "full" | "space" => {
                let space = if command.name == "full" { LogSpace::Full } else { LogSpace::Enough };
                while let Some(arg) = args.next_pos() {
                    let member = parse(arg)?;
                    for other in self.cluster.members.keys().copied().collect::<Vec<_>>() {
                        self.cluster.step(other, Input::Space { member, space }, &mut events);
                    }
                }
            }
            "stalled" => {
                let member = member(&mut args)?;
                for other in
                    self.cluster.members.keys().copied().filter(|other| *other != member).collect::<Vec<_>>()
                {
                    self.cluster.step(other, Input::Stalled { member, is_stalled: true }, &mut events);
                }
            }
            "crash" => {
                let member = member(&mut args)?;
                let kept = key(&mut args, "kept")?.unwrap_or(0) as usize;
                self.cluster.crash(member, kept);
            }
            "forget" => {
                let member = member(&mut args)?;
                self.cluster.crash(member, 0);
                self.cluster.find_machine(member).ok_or("there is no such member")?.disk.forget();
            }
            "lose" => self.cluster.lose_disk(member(&mut args)?),
            "bootstrap" => {
                let (member, mut events) = (member(&mut args)?, Vec::new());
                let mut peers = Vec::new();
                while let Some(peer) = args.next_pos() {
                    peers.push(parse(peer)?);
                }
                self.cluster.bootstrap_round(member, &peers, &mut events);
                out = self.output_of(&events);
            }
            "clock" => {
                let (back, on) = (key(&mut args, "back")?, key(&mut args, "on")?);
                self.cluster.now = self.cluster.now.saturating_sub(back.unwrap_or(0)) + on.unwrap_or(0);
            }
            "time" => {
                let member = member(&mut args)?;
                let time = self.cluster.raft(member).log_time(Timestamp::new(self.cluster.now));
                out = format!("{} ms\n", time.get());
            }
            "start" => self.cluster.start(member(&mut args)?),
            "join" => self.cluster.join(member(&mut args)?),
            "lease" => self.cluster.options.lease = Some(lease(number(&mut args, "percentage")?)),
            "snapshot" => {
                let member = member(&mut args)?;
                let is_full = args.take_key("full").is_some();
                let upto = self.cluster.snapshot(member, is_full, &mut events);
                out = format!("m{member} compacts the log up to {upto}\n");
            }
            "status" => out = self.cluster.status(),
            "tree" => out = self.tree(member(&mut args)?),
            name => return Err(format!("no command is called {name}").into()),
        }
        args.reject_next()?;
        Ok(self.output_of(&events) + &out)
    }
}

/// Parses a member id, which is in hexadecimal as in all output.
fn parse(text: &str) -> Outcome<MemberId> {
    Ok(MemberId::new(u64::from_str_radix(text, 16)?))
}

fn member(args: &mut ArgumentConsumer<'_>) -> Outcome<MemberId> {
    parse(args.next_pos().ok_or("which member?")?)
}
