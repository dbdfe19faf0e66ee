//! Reads and writes the keys of a running server through its HTTP API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::{ApplyError, ImportStep, Precondition, StoredSubtree, checks, value_too_large};
use crate::base::node::meaning::Role;
use crate::cli::client::{
    ClientError, ClusterClient, ErrorBody, GetRequest, KeysResponse, NodeRole, PrevExist, PutRequest,
    RemoveRequest, Request, Response,
};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::transfer::document::below;
use crate::error::Error;
use crate::settings::Outline;

/// A connection to the servers given on the command line.
pub(crate) struct Server<'a> {
    pub(super) context: &'a CommandContext,
    pub(super) cluster: ClusterClient,
    /// Whether a read must include all acknowledged writes.
    pub(super) needs_quorum: bool,
}

impl Server<'_> {
    pub(super) fn read(
        &self,
        key: &str,
        hidden: bool,
        at: Option<u64>,
    ) -> Result<StoredSubtree, CommandFailure> {
        let get = |key: &[u8]| {
            let get =
                GetRequest { key, recursive: true, sorted: true, quorum: self.needs_quorum, hidden, at };
            self.cluster.get(&get, self.context.deadline())
        };
        let response = match get(key.as_bytes()) {
            // Code 110 is etcd's "Unauthorized". The usual permission `/app/*` covers the directory only as `/app/`,
            // and not the value of a file of that name.
            Err(refusal) if refusal.code() == Some(110) && key != "/" => {
                match get(format!("{key}/").as_bytes()) {
                    Ok(response) if !response.node.dir => Err(refusal),
                    response => response,
                }
            }
            response => response,
        };
        match response {
            Ok(KeysResponse { node, index, has_hidden, .. }) => {
                Ok(StoredSubtree { node: Some(node.into()), index, has_hidden })
            }
            // Code 100 is etcd's "Key not found".
            Err(ClientError::Refused(ErrorBody { code: 100, index, .. })) => {
                Ok(StoredSubtree { node: None, index, has_hidden: false })
            }
            Err(error) => Err(timeout_hint(&error)),
        }
    }

    pub(super) fn outline(&self, key: &str) -> Result<Outline, CommandFailure> {
        let outline = |key: &str| self.cluster.outline(key.as_bytes(), self.context.deadline());
        // The usual permission `/app/*` covers only `/app/`, and the permission for a value only `/app`.
        match outline(&below(key, "")) {
            Err(refusal) if refusal.code() == Some(110) => outline(key),
            result => result,
        }
        .map_err(|error| timeout_hint(&error))
    }

    /// Returns whether `key` is the directory of a queue. Returns false if the user may not read it.
    pub(super) fn is_queue(&self, key: &str) -> Result<bool, CommandFailure> {
        let key = below(key, "");
        let looks_like_queue = |recursive| {
            let get = GetRequest { key: key.as_bytes(), recursive, quorum: true, ..GetRequest::default() };
            match self.cluster.get(&get, self.context.deadline()) {
                Ok(response) => Ok(response.node.role == Some(NodeRole::Queue)),
                // These codes are etcd's "Key not found", "Not a directory" and "Unauthorized".
                Err(error) if matches!(error.code(), Some(100 | 104 | 110)) => Ok(false),
                Err(error) => Err(timeout_hint(&error)),
            }
        };
        // The directory may be large, but with a server that sends no facts, only its whole content can confirm a queue.
        Ok(looks_like_queue(false)? && looks_like_queue(true)?)
    }

    /// Returns whether the server is etcd. Only Spinney can list hidden keys, so this requests them and
    /// checks whether the server ignored that parameter.
    pub(super) fn is_etcd(&self) -> bool {
        let get = GetRequest { key: b"/", hidden: true, ..GetRequest::default() };
        self.cluster.get(&get, self.context.deadline()).is_ok_and(|response| !response.has_hidden)
    }

    pub(super) fn users_and_roles(&self) -> Result<[Vec<String>; 2], ClientError> {
        let Self { context, cluster, .. } = self;
        let users = cluster.users(context.deadline())?;
        let mut roles = cluster.roles(context.deadline())?;
        roles.retain(|role| role != "root");
        Ok([users, roles])
    }

    pub(super) fn check(&self, steps: &[ImportStep], with_hidden: bool) -> Result<(), ApplyError> {
        let body = TransactionBody { dry_run: true, ..TransactionBody::new(steps, with_hidden) };
        // Skip the dry run if it cannot be sent. This includes a read-only proxy, whose status 501 `send`
        // returns as an error.
        let Ok(response) = body.send(self.context, &self.cluster) else { return Ok(()) };
        match (response.status, serde_json::from_slice(&response.body)) {
            // Besides success, accept the responses that mean that no dry run is possible. 401: the user may
            // only read, which is enough for --dry-run. 404 and 405: etcd does not have this route.
            (200 | 401, _) | (404 | 405, Err(_)) => Ok(()),
            (status, body) => Err(classify_response(status, body.ok(), steps)),
        }
    }

    pub(super) fn apply(
        &self,
        steps: &[ImportStep],
        with_hidden: bool,
        index: Option<u64>,
    ) -> Result<u64, ApplyError> {
        let Self { context, cluster, .. } = self;
        let transact = |index| match transact(context, cluster, steps, with_hidden, index) {
            // etcd refuses the route without reading a large body, which can break the connection.
            Err(ApplyError::Unconfirmed(_)) if self.is_etcd() => Err(ApplyError::NoTransactions),
            result => result,
        };
        let [step] = steps else { return transact(index) };

        // Prefer a transaction for overwriting a key that gets a TTL, because a compare-and-swap can count as a renewal.
        let overwrites_with_ttl = step.ttl.is_some() && matches!(step.precondition, Precondition::Index(_));
        // Only a transaction can state what a key is.
        let needs_transaction =
            overwrites_with_ttl || step.after.is_some() && (step.is_secret || step.role != Role::Data);
        // Only a transaction can raise the index together with the change, and etcd has no transactions.
        let raises_index = index.is_some() && !self.is_etcd();
        if step.fits_transaction() && (needs_transaction || raises_index) {
            match transact(index) {
                Err(ApplyError::NoTransactions) => {}
                // A value that is too large for a transaction may still fit into a plain request.
                Err(ApplyError::TooLarge(_) | ApplyError::ValueTooLarge(_)) if !needs_transaction => {}
                applied => return applied,
            }
        }

        // Send a single change as a plain v2 request, which also works with etcd.
        // It cannot raise the index, so the caller does that afterwards.
        write(context, cluster, step, with_hidden).map_err(|error| classify_error(&error, steps))
    }

    pub(super) fn write_until(&self, to: u64) -> Result<u64, CommandFailure> {
        const KEY: &[u8] = b"/_spinney_index";
        let Self { context, cluster, .. } = self;
        loop {
            let put = PutRequest { key: KEY, value: Some(b"raised by an import"), ..PutRequest::default() };
            let written = cluster.put(&put, context.deadline()).map_err(|error| timeout_hint(&error))?;

            // Removing the key raises the index once more.
            if written.node.modified_index + 1 >= to {
                let remove = RemoveRequest { key: KEY, ..RemoveRequest::default() };
                let removed = cluster.remove(&remove, context.deadline());
                return removed
                    .map_err(|error| timeout_hint(&error))
                    .map(|removed| removed.node.modified_index);
            }
        }
    }
}

/// Applies one change with a plain v2 request, and returns the index of that change.
fn write(
    context: &CommandContext,
    cluster: &ClusterClient,
    step: &ImportStep,
    with_hidden: bool,
) -> Result<u64, ClientError> {
    let key = step.key.as_bytes();
    let ttl = step.ttl.map_or(0, |ttl| i64::try_from(ttl).unwrap_or(i64::MAX));
    let (exist, prev_index) = match step.precondition {
        Precondition::Absent => (PrevExist::No, 0),
        Precondition::Index(index) => (PrevExist::Any, index),
        Precondition::Empty => (PrevExist::Any, 0),
        Precondition::Directory => (PrevExist::Yes, 0),
    };

    let response = match (&step.after, step.is_dir) {
        (None, dir) => {
            let remove = RemoveRequest {
                key,
                dir,
                recursive: dir && with_hidden,
                prev_index,
                ..RemoveRequest::default()
            };
            cluster.remove(&remove, context.deadline())
        }
        (Some(_), true) => {
            cluster.put(&PutRequest { key, ttl, exist, ..PutRequest::default() }, context.deadline())
        }
        (Some(value), false) => {
            let value = Some(value.as_slice());
            let put =
                PutRequest { key, value, ttl, exist, prev_index, is_slow: true, ..PutRequest::default() };
            cluster.put(&put, context.import_deadline())
        }
    };
    response.map(|response| response.node.modified_index)
}

/// Request body of a transaction.
#[derive(Serialize)]
struct TransactionBody<'a> {
    checks: Vec<TransactionCheck<'a>>,
    operations: Vec<TransactionOperation<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'a str>,
}

#[derive(Serialize)]
struct TransactionCheck<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    absent: Option<bool>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum TransactionOperation<'a> {
    Set {
        set: &'a str,
        #[serde(flatten)]
        value: TransactionValue<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        keep_ttl: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        secret: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        queue: bool,
    },
    Mkdir {
        mkdir: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<u64>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        queue: bool,
    },
    Remove {
        remove: &'a str,
        dir: bool,
        recursive: bool,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum TransactionValue<'a> {
    Value(&'a str),
    Base64(String),
}

impl<'a> TransactionBody<'a> {
    fn new(steps: &'a [ImportStep], with_hidden: bool) -> Self {
        let check = |(key, index): (_, Option<u64>)| TransactionCheck {
            key,
            index,
            absent: index.is_none().then_some(true),
        };
        let operation = |step: &'a ImportStep| {
            let &ImportStep { ref key, is_dir, ttl, keeps_deadline, .. } = step;
            let queue = step.role != Role::Data;
            match &step.after {
                Some(_) if is_dir => TransactionOperation::Mkdir { mkdir: key, ttl, queue },
                Some(value) => TransactionOperation::Set {
                    set: key,
                    value: str::from_utf8(value).map_or_else(
                        |_| TransactionValue::Base64(STANDARD.encode(value)),
                        TransactionValue::Value,
                    ),
                    ttl: ttl.filter(|_| !keeps_deadline),
                    keep_ttl: keeps_deadline,
                    secret: step.is_secret,
                    queue,
                },
                None => TransactionOperation::Remove {
                    remove: key,
                    dir: is_dir,
                    recursive: is_dir && with_hidden,
                },
            }
        };
        Self {
            checks: checks(steps).map(check).collect(),
            operations: steps.iter().map(operation).collect(),
            index: None,
            dry_run: false,
            note: None,
        }
    }

    /// Sends the transaction. A server of 0.11 refuses the fields that state facts, and then gets it again without them.
    fn send(mut self, context: &CommandContext, cluster: &ClusterClient) -> Result<Response, ClientError> {
        let response = cluster.send(&self.request(), context.import_deadline())?;
        let lacks_field = response.status == 400
            && serde_json::from_slice(&response.body).is_ok_and(|refusal: ErrorBody| {
                refusal.code == 210 && refusal.cause.contains("unknown field")
            });
        if !lacks_field {
            return Ok(response);
        }

        for operation in &mut self.operations {
            match operation {
                TransactionOperation::Set { secret, queue, .. } => {
                    *secret = false;
                    *queue = false;
                }
                TransactionOperation::Mkdir { queue, .. } => *queue = false,
                TransactionOperation::Remove { .. } => {}
            }
        }
        cluster.send(&self.request(), context.import_deadline())
    }

    fn request(&self) -> Request {
        let body = serde_json::to_string(self).expect("text and numbers can be written as JSON");
        let request = Request::new("POST", "/spinney/v1/txn").json(body).without_header_timeout();

        // Only a dry run may be retried at another server. If the first server has applied a real transaction,
        // the preconditions of the retry would fail.
        if self.dry_run { request } else { request.at_most_once(true).edit() }
    }
}

/// Applies `steps` in one transaction, and returns the server's new index.
fn transact(
    context: &CommandContext,
    cluster: &ClusterClient,
    steps: &[ImportStep],
    with_hidden: bool,
    index: Option<u64>,
) -> Result<u64, ApplyError> {
    let body =
        TransactionBody { index, note: cluster.note.as_deref(), ..TransactionBody::new(steps, with_hidden) };
    let response = body.send(context, cluster).map_err(|error| classify_error(&error, steps))?;
    match (response.status, serde_json::from_slice(&response.body)) {
        (200, _) => Ok(response.index.unwrap_or_default()),
        (401, Ok(refusal)) if index.is_some() => Err(ApplyError::Failed(CommandFailure::with_code(
            format_args!(
                "{}\nThe file comes from a store with a higher index. Raising the index needs write permission for all keys.",
                CommandFailure::server(&ClientError::Refused(refusal)).text().trim_end()
            ),
            exit::SERVER_ERROR,
        ))),
        // etcd does not have this route, and responds with plain text instead of JSON.
        (404 | 405, Err(_)) => Err(ApplyError::NoTransactions),
        (status, body) => Err(classify_response(status, body.ok(), steps)),
    }
}

/// Classifies the HTTP response to a failed transaction. `refusal` is the parsed body, or `None` if the body
/// is not an error in etcd's format.
fn classify_response(status: u16, refusal: Option<ErrorBody>, steps: &[ImportStep]) -> ApplyError {
    let error = refusal.map_or(ClientError::UnexpectedStatus(status), ClientError::Refused);
    match classify_error(&error, steps) {
        ApplyError::Failed(failure) if status == 413 => ApplyError::TooLarge(failure),
        refusal => refusal,
    }
}

/// Classifies the error of a request that tried to apply `steps`.
fn classify_error(error: &ClientError, steps: &[ImportStep]) -> ApplyError {
    if let Some(reason) = error.lack_of_space() {
        return ApplyError::NoSpace(CommandFailure::with_code(reason, exit::SERVER_ERROR));
    }
    match error {
        // Code 108 is etcd's "Directory not empty".
        ClientError::Refused(refusal) if refusal.code == 108 => {
            ApplyError::NotEmpty { key: refusal.cause.clone() }
        }
        _ if error.is_unconfirmed() => ApplyError::Unconfirmed(timeout_hint(error)),
        ClientError::Refused(refusal)
            if is_about_value(refusal) || steps.len() == 1 && is_about_body(refusal) =>
        {
            value_too_large(&CommandFailure::server(error), steps)
        }
        // These codes are etcd's "Compare failed" and "Key already exists".
        ClientError::Refused(ErrorBody { code: 101 | 105, .. }) => {
            ApplyError::Conflict(CommandFailure::server(error))
        }
        _ => ApplyError::Failed(timeout_hint(error)),
    }
}

/// Returns whether the server rejected a value as too large. Other size limits use the same error code, so
/// this also inspects the message.
fn is_about_value(refusal: &ErrorBody) -> bool {
    refusal.code == 210 && refusal.cause.split(' ').next() == Some(Error::WHAT_VALUE)
}

/// Returns whether a server or proxy rejected the request body as too large. etcd has no error code for this,
/// so the only sign is the message of Go's HTTP library.
fn is_about_body(refusal: &ErrorBody) -> bool {
    [&refusal.cause, &refusal.message].iter().any(|text| text.contains("POST too large"))
}

/// Converts a client error into a message for the user. After a timeout, the message suggests the flags that
/// allow more time.
fn timeout_hint(error: &ClientError) -> CommandFailure {
    let failure = CommandFailure::server(error);
    let hint = match error {
        ClientError::Deadline => "use --total-timeout 1m to wait longer",
        _ if error.is_header_timeout() => "use --timeout 1m --total-timeout 1m to wait longer",
        _ => return failure,
    };
    CommandFailure::with_code(format_args!("{}{hint}", failure.text()), failure.code())
}
