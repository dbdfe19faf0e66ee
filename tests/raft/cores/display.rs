//! Text output of events and states, one line each.

use std::fmt;

use spinney::cluster::{MemberId, Term};
use spinney::internals::dedup::DedupResult;
use spinney::internals::entry::{Entry, EntryId, LogPosition, Membership, Payload, ProposalId};
use spinney::internals::raft::{AppendOutcome, Change, Envelope, LeaderResponse, Message, Request, Role};

use super::{Cluster, Event};

impl Cluster {
    /// Returns the state of each member.
    pub(crate) fn status(&self) -> String {
        let mut out = String::new();
        for (member, machine) in &self.members {
            let Some(raft) = &machine.raft else {
                out += &format!("m{member} is down\n");
                continue;
            };
            let role = match (raft.is_stopped(), raft.is_bootstrapping()) {
                (true, _) => "stopped",
                (_, true) => "bootstrapping",
                _ => role_name(raft.role()),
            };
            let leader = raft.leader().map_or("no leader".to_owned(), |leader| format!("m{leader}"));
            out += &format!(
                "m{member} {role} of term {}, follows {leader}; last {} durable {} committed {} applied {}; {}\n",
                raft.hard_state().term,
                id(raft.last()),
                raft.durable(),
                raft.committed(),
                raft.applied().index,
                shown_membership(raft.membership()),
            );
        }
        out
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(member, role, term) => write!(f, "m{member} {} of term {term}", role_name(*role)),
            Self::Sent(envelope) => f.write_str(&message_line(envelope)),
            Self::Lost(envelope) => write!(f, "{}  (lost)", message_line(envelope)),
            Self::Wrote(member, write) => {
                write!(f, "m{member} writes")?;
                if let Some(hard) = write.hard_state {
                    let vote = hard.vote.map_or("none".to_owned(), |vote| format!("m{vote}"));
                    write!(f, " term={} vote={vote}", hard.term)?;
                    if hard.min_log_position != LogPosition::default() {
                        write!(
                            f,
                            " min_log=t{},{}",
                            hard.min_log_position.term,
                            id(hard.min_log_position.last)
                        )?;
                    }
                }
                if let Some(from) = write.truncate_from {
                    write!(f, " truncate={from}")?;
                }
                f.write_str(&listed(&write.entries))?;
                write.snapshot.map_or(Ok(()), |mark| write!(f, " snapshot={}", id(mark)))
            }
            Self::Synced(member, sequence) => write!(f, "m{member} synced #{sequence}"),
            Self::Applied(member, entry, result) => {
                write!(f, "m{member} applies {}", shown(entry))?;
                match result {
                    DedupResult::Fresh => Ok(()),
                    DedupResult::Duplicate => f.write_str("  (again: skipped)"),
                    DedupResult::Refused => f.write_str("  (refused: skipped)"),
                }
            }
            Self::Refused(member, count, reason) => {
                write!(f, "m{member} refuses {count} proposals: {reason:?}")
            }
            Self::Ready(member, token, applied) => {
                write!(f, "m{member} read {token} may see up to {applied}")
            }
            Self::ReadRefused(member, token, reason) => {
                write!(f, "m{member} refuses read {token}: {reason:?}")
            }
            Self::Responded(member, token, result) => match result {
                Ok(LeaderResponse::Change { entry, added: None }) => {
                    write!(f, "m{member} responds to {token}: a change, {}", id(*entry))
                }
                Ok(LeaderResponse::Change { entry, added: Some(added) }) => {
                    write!(f, "m{member} responds to {token}: a change, {}, adds m{added}", id(*entry))
                }
                Ok(LeaderResponse::Transfer { to }) => {
                    write!(f, "m{member} responds to {token}: transfers leadership to m{to}")
                }
                Err(error) => write!(f, "m{member} responds to {token}: {error}"),
            },
            Self::Installed(member, snapshot) => write!(f, "m{member} installs snapshot {}", id(*snapshot)),
            Self::Stopped(member, stop) => write!(f, "m{member} stops: {stop:?}"),
            Self::Fault(member, peer, what) => {
                write!(f, "m{member} reports a protocol violation by m{peer}: {what}")
            }
        }
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "LEADER",
    }
}

/// Formats an entry id as index@term.
fn id(id: EntryId) -> String {
    format!("{}@{}", id.index, id.term)
}

fn shown(entry: &Entry) -> String {
    let what = match &entry.payload {
        Payload::Noop => "noop".to_owned(),
        Payload::Membership(membership) => shown_membership(membership),
        Payload::Command(text) => {
            let text = String::from_utf8_lossy(text);
            if text.len() > 24 { format!("{} bytes", text.len()) } else { text.into_owned() }
        }
    };
    let proposal_id = entry
        .proposal_id
        .map_or(String::new(), |ProposalId { member, sequence, .. }| format!(" (m{member} #{sequence})"));
    format!("{} {what}{proposal_id}", id(entry.id))
}

fn shown_membership(membership: &Membership) -> String {
    let list = |members: &std::collections::BTreeSet<MemberId>| {
        members.iter().map(|member| format!("m{member}")).collect::<Vec<_>>().join(" ")
    };
    let mut out = format!("voters {}", list(&membership.voters));
    if !membership.outgoing.is_empty() {
        out += &format!(", outgoing {}", list(&membership.outgoing));
    }
    if !membership.learners.is_empty() {
        out += &format!(", learners {}", list(&membership.learners));
    }
    out
}

fn listed(entries: &[Entry]) -> String {
    match entries {
        [] => String::new(),
        [one] => format!(" entries={}", id(one.id)),
        [first, .., last] => format!(" entries={}..{}", id(first.id), id(last.id)),
    }
}

fn message_line(envelope: &Envelope) -> String {
    let Envelope { from, to, term, message } = envelope;
    format!("m{from} → m{to} {}", describe(message, *term))
}

fn yes_or_no(granted: bool) -> &'static str {
    if granted { "yes" } else { "no" }
}

fn describe(message: &Message, term: Term) -> String {
    match message {
        Message::PreVote { term, last } => format!("pre-vote? term={term} last={}", id(*last)),
        Message::PreVoteResponse { term: requested, granted } => {
            format!("pre-vote {} term={requested} (in term {term})", yes_or_no(*granted))
        }
        Message::Vote { last, is_transfer, .. } => {
            let transfer = if *is_transfer { " transfer" } else { "" };
            format!("vote? term={term} last={}{transfer}", id(*last))
        }
        Message::VoteResponse { granted, .. } => format!("vote {} term={term}", yes_or_no(*granted)),
        Message::Append { prev, entries, committed, .. } => {
            let name = if entries.is_empty() { "heartbeat" } else { "append" };
            format!("{name} prev={}{} commit={committed} term={term}", id(*prev), listed(entries))
        }
        Message::AppendResponse { outcome: AppendOutcome::Matched(index), .. } => {
            format!("matched {index} term={term}")
        }
        Message::AppendResponse { outcome: AppendOutcome::Missing { prev, hint }, .. } => {
            format!("missing {prev} hint={} term={term}", id(*hint))
        }
        Message::Forward { first, commands, .. } if commands.is_empty() => {
            format!("were all before #{first} received?")
        }
        Message::Forward { first, applied_sequence, commands, .. } => {
            format!("forward #{first}..#{} applied=#{applied_sequence}", first + commands.len() as u64 - 1)
        }
        Message::ForwardResponse { next, .. } => {
            format!("forward again from {}", next.map_or("the start".to_owned(), |next| format!("#{next}")))
        }
        Message::ReadIndex { number, .. } => format!("read-index? {number}"),
        Message::ReadIndexResponse { number, index, .. } => format!("read-index {number} is {index}"),
        Message::SnapshotOffer { snapshot } => format!("snapshot {}?", id(*snapshot)),
        Message::SnapshotRequest { snapshot, offset } => {
            format!("snapshot {} from byte {offset}", id(*snapshot))
        }
        Message::SnapshotChunk { snapshot, offset, bytes, is_last } => {
            let last = if *is_last { ", the last" } else { "" };
            format!("snapshot {} byte {offset}, {} bytes{last}", id(*snapshot), bytes.len())
        }
        Message::TimeoutNow { last } => format!("timeout now! last={}", id(*last)),
        Message::LeaderRequest { token, request } => format!("request {token} {}", describe_request(request)),
        Message::LeaderResponse { token, result } => match result {
            Ok(_) => format!("response {token} granted"),
            Err(error) => format!("response {token} {error:?}"),
        },
        Message::Committed { upto } => format!("committed {} term={term}", id(*upto)),
        Message::Removed { committed } => format!("you are removed, as of {committed}"),
    }
}

fn describe_request(request: &Request) -> String {
    let change = |change: &Change| match change {
        Change::Add(contact) => format!("add {}", contact.name),
        Change::Promote(member) => format!("promote m{member}"),
        Change::Demote(member) => format!("demote m{member}"),
        Change::Remove(member) => format!("remove m{member}"),
        Change::Update(member, _) => format!("update m{member}"),
    };
    match request {
        Request::Change { changes, .. } => changes.iter().map(change).collect::<Vec<_>>().join(", "),
        Request::Transfer(None) => "transfer".to_owned(),
        Request::Transfer(Some(to)) => format!("transfer to m{to}"),
    }
}
