//! Keys of a server, over its API.

use serde::Serialize;

use super::{Found, Guard, Refusal, Step, checks, value_too_large};
use crate::cli::client::{
    Answer, ClientError, Cluster, ConnectionFault, Exist, Get, Put, Refusal as Refused, Remove, Request,
};
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, exit};

/// The servers that the command names.
pub(crate) struct Server<'a> {
    pub(super) context: &'a CommandContext,
    pub(super) cluster: Cluster,
}

impl Server<'_> {
    pub(super) fn read(&self, key: &str, hidden: bool) -> Result<Found, Failure> {
        let key = key.as_bytes();
        let get = Get { key, recursive: true, sorted: true, quorum: true, hidden, at: None };
        match self.cluster.get(&get, self.context.deadline()) {
            Ok(Answer { node, index, has_hidden, .. }) => {
                Ok(Found { node: Some(node.into()), index, has_hidden })
            }
            Err(ClientError::Refused(Refused { code: 100, index, .. })) => {
                Ok(Found { node: None, index, has_hidden: false })
            }
            Err(error) => Err(timeout_hint(&error)),
        }
    }

    /// Returns whether the server ignores the parameter for hidden keys, as etcd does.
    pub(super) fn is_etcd(&self) -> bool {
        let get = Get { key: b"/", hidden: true, ..Get::default() };
        self.cluster.get(&get, self.context.deadline()).is_ok_and(|answer| !answer.has_hidden)
    }

    pub(super) fn users_and_roles(&self) -> Result<[Vec<String>; 2], ClientError> {
        let Self { context, cluster } = self;
        let users = cluster.users(context.deadline())?;
        let mut roles = cluster.roles(context.deadline())?;
        roles.retain(|role| role != "root");
        Ok([users, roles])
    }

    pub(super) fn check(&self, steps: &[Step], with_hidden: bool) -> Result<(), Refusal> {
        let request = transaction_request(steps, with_hidden, None, None, true);
        // A read-only proxy responds with status 501, which is an error here.
        let Ok(reply) = self.cluster.send(&request, self.context.import_deadline()) else { return Ok(()) };
        match (reply.status, serde_json::from_slice(&reply.body)) {
            // An earlier version rejects the unknown field, and etcd has no such path. With status 401, the user may only
            // read, which is enough for --dry-run.
            (200 | 401, _) | (400, Ok(Refused { code: 210, .. })) | (404 | 405, Err(_)) => Ok(()),
            (status, reply) => Err(refusal_of(status, reply.ok(), steps)),
        }
    }

    pub(super) fn apply(
        &self,
        steps: &[Step],
        with_hidden: bool,
        index: Option<u64>,
    ) -> Result<u64, Refusal> {
        let Self { context, cluster } = self;
        let transact = |index| transact(context, cluster, steps, with_hidden, index);
        let [step] = steps else { return transact(index) };
        // After a compare-and-swap, a key with a TTL would look renewed, and the next import would leave it alone.
        if step.ttl.is_some() && matches!(step.guard, Guard::Index(_)) && step.fits_json() {
            match transact(None) {
                Err(Refusal::NoTransactions) => {}
                applied => return applied,
            }
        }
        // A single change uses the v2 API, which accepts all bytes and works with etcd, too.
        write(context, cluster, step, with_hidden).map_err(|error| refused(&error, steps))
    }

    pub(super) fn write_until(&self, to: u64) -> Result<u64, Failure> {
        const KEY: &[u8] = b"/_spinney_index";
        let Self { context, cluster } = self;
        loop {
            let put = Put { key: KEY, value: Some(b"raised by an import"), ..Put::default() };
            let written = cluster.put(&put, context.deadline()).map_err(|error| timeout_hint(&error))?;
            if written.node.modified_index + 1 >= to {
                let remove = Remove { key: KEY, ..Remove::default() };
                let removed = cluster.remove(&remove, context.deadline());
                return removed
                    .map_err(|error| timeout_hint(&error))
                    .map(|removed| removed.node.modified_index);
            }
        }
    }
}

fn write(
    context: &CommandContext,
    cluster: &Cluster,
    step: &Step,
    with_hidden: bool,
) -> Result<u64, ClientError> {
    let key = step.key.as_bytes();
    let ttl = step.ttl.map_or(0, |ttl| i64::try_from(ttl).unwrap_or(i64::MAX));
    let (exist, prev_index) = match step.guard {
        Guard::Absent => (Exist::No, 0),
        Guard::Index(index) => (Exist::Any, index),
        Guard::Empty => (Exist::Any, 0),
        Guard::Directory => (Exist::Yes, 0),
    };
    let answer = match (&step.after, step.is_dir) {
        (None, dir) => {
            let remove = Remove { key, dir, recursive: dir && with_hidden, prev_index, ..Remove::default() };
            cluster.remove(&remove, context.deadline())
        }
        (Some(_), true) => cluster.put(&Put { key, ttl, exist, ..Put::default() }, context.deadline()),
        (Some(value), false) => {
            let value = Some(value.as_slice());
            let put = Put { key, value, ttl, exist, prev_index, is_slow: true, ..Put::default() };
            cluster.put(&put, context.import_deadline())
        }
    };
    answer.map(|answer| answer.node.modified_index)
}

/// Request body of a transaction.
#[derive(Serialize)]
struct Body<'a> {
    checks: Vec<Check<'a>>,
    operations: Vec<Operation<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'a str>,
}

#[derive(Serialize)]
struct Check<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    absent: Option<bool>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Operation<'a> {
    Set {
        set: &'a str,
        value: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
    },
    Mkdir {
        mkdir: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
    },
    Remove {
        remove: &'a str,
        dir: bool,
        recursive: bool,
    },
}

/// Returns the request for a transaction.
fn transaction_request(
    steps: &[Step],
    with_hidden: bool,
    index: Option<u64>,
    note: Option<&str>,
    dry_run: bool,
) -> Request {
    let body = Body {
        checks: checks(steps)
            .map(|(key, index)| Check { key, index, absent: index.is_none().then_some(true) })
            .collect(),
        operations: steps
            .iter()
            .map(|&Step { ref key, is_dir, ref after, ttl, .. }| match after {
                Some(_) if is_dir => Operation::Mkdir { mkdir: key, ttl },
                Some(value) => {
                    Operation::Set { set: key, value: str::from_utf8(value).unwrap_or_default(), ttl }
                }
                None => Operation::Remove { remove: key, dir: is_dir, recursive: is_dir && with_hidden },
            })
            .collect(),
        index,
        dry_run,
        note,
    };
    let body = serde_json::to_string(&body).expect("text and numbers can be written as JSON");
    // A retry at a second server would fail if the first one has applied the transaction.
    Request::new("POST", "/spinney/v1/txn").json(body).once(!dry_run).wait()
}

fn transact(
    context: &CommandContext,
    cluster: &Cluster,
    steps: &[Step],
    with_hidden: bool,
    index: Option<u64>,
) -> Result<u64, Refusal> {
    let request = transaction_request(steps, with_hidden, index, cluster.note.as_deref(), false).edit();
    let reply = cluster.send(&request, context.import_deadline()).map_err(|error| refused(&error, steps))?;
    match (reply.status, serde_json::from_slice(&reply.body)) {
        (200, _) => Ok(reply.index.unwrap_or_default()),
        // An earlier version rejects the unknown field, and a cluster needs all members to know the command.
        (400 | 409, Ok(Refused { code: 210 | 300, .. })) if index.is_some() => Err(Refusal::FixedIndex),
        (401, Ok(refusal)) if index.is_some() => Err(Refusal::Failed(Failure::with_code(
            format_args!(
                "{}\nThe file comes from a store with a higher index. Raising the index needs write permission for all keys.",
                Failure::server(&ClientError::Refused(refusal)).text().trim_end()
            ),
            exit::SERVER_ERROR,
        ))),
        // etcd has no such path, and responds with plain text.
        (404 | 405, Err(_)) => Err(Refusal::NoTransactions),
        (status, reply) => Err(refusal_of(status, reply.ok(), steps)),
    }
}

/// Converts the error of a transaction. `refusal` is the body of the response, if it is an error of the API.
fn refusal_of(status: u16, refusal: Option<Refused>, steps: &[Step]) -> Refusal {
    let error = refusal.map_or(ClientError::UnexpectedStatus(status), ClientError::Refused);
    match refused(&error, steps) {
        Refusal::Failed(failure) if status == 413 => Refusal::TooLarge(failure),
        refusal => refusal,
    }
}

fn refused(error: &ClientError, steps: &[Step]) -> Refusal {
    match error {
        ClientError::Refused(refusal) if refusal.code == 108 => {
            Refusal::NotEmpty { key: refusal.cause.clone() }
        }
        ClientError::Connection { fault: ConnectionFault::Broken, .. } => {
            Refusal::Broken(Failure::server(error))
        }
        _ if error.is_unconfirmed() => Refusal::Unconfirmed(timeout_hint(error)),
        ClientError::Refused(refusal)
            if is_about_value(refusal) || steps.len() == 1 && is_about_body(refusal) =>
        {
            value_too_large(&Failure::server(error), steps)
        }
        ClientError::Refused(Refused { code: 101 | 105, .. }) => Refusal::Conflict(Failure::server(error)),
        _ => Refusal::Failed(timeout_hint(error)),
    }
}

/// Whether the server has refused a value because of its size. The code is that of other sizes, too, so the text decides.
fn is_about_value(refusal: &Refused) -> bool {
    refusal.code == 210 && refusal.cause.starts_with("value ")
}

/// Whether a server or a proxy has refused the size of the body. etcd has no code or status for that, only Go's text.
fn is_about_body(refusal: &Refused) -> bool {
    [&refusal.cause, &refusal.message].iter().any(|text| text.contains("POST too large"))
}

/// Converts an error to a failure. For a timeout, it adds the flag that allows more time.
fn timeout_hint(error: &ClientError) -> Failure {
    let failure = Failure::server(error);
    let hint = match error {
        ClientError::Deadline => "use --total-timeout 1m to wait longer",
        _ if error.is_header_timeout() => "use --timeout 1m --total-timeout 1m to wait longer",
        _ => return failure,
    };
    Failure::with_code(format_args!("{}{hint}", failure.text()), failure.code())
}
