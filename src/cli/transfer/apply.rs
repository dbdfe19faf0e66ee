//! Applies the changes of an import in one transaction, or in several if they are too large for one.

use std::io::{self, IsTerminal as _, Write as _};
use std::slice;

use super::backend::{ApplyError, Backend};
use super::plan::ImportStep;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output::count;
use crate::cli::signals;
use crate::cli::terminal;

/// The maximum total size of the changes in one transaction, in bytes. If the server rejects a transaction as
/// too large, the import retries with smaller transactions.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;

/// The maximum total size of the changes that are sent to the server for a dry run, in bytes. Changes beyond
/// this size are validated only when they are applied.
const CHECKED_BYTES_MAX: usize = 10 << 20;

/// etcd cannot jump to a higher index, so the import raises its index with dummy writes.
/// If that would take more writes than this, the import reports an error instead.
const RAISING_WRITES_MAX: u64 = 100_000;

/// The warning to print if the server's history of changes could not be cleared after an import. Dummy writes
/// could push the old changes out, but etcd takes a minute for 1,000 writes that carry a password.
const HISTORY_NOT_CLEARED_WARNING: &str = "warning: the history of this server could not be cleared: restart clients that watch with an index from the source";

/// Options for applying changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyOptions {
    /// Whether to send each change in a separate request, for servers that do not support transactions.
    pub(crate) one_by_one: bool,
    /// Whether directories are removed together with the hidden keys in them.
    pub(crate) with_hidden: bool,
}

impl ApplyOptions {
    /// Returns the size limit of a batch of changes. A limit of 0 results in one change per batch.
    fn bytes_max(self) -> usize {
        if self.one_by_one { 0 } else { TRANSACTION_BYTES_MAX }
    }
}

/// Returns how many transactions it takes to apply `steps`.
pub(crate) fn transactions(mut steps: &[ImportStep], options: ApplyOptions) -> usize {
    let mut batches = 0;
    while !steps.is_empty() {
        steps = &steps[batch_len(steps, options.bytes_max())..];
        batches += 1;
    }
    batches
}

/// Returns why `steps` take several [`transactions`], for a message.
pub(crate) fn reason_for_transactions(steps: &[ImportStep]) -> &'static str {
    if steps.iter().map(ImportStep::size).sum::<usize>() > TRANSACTION_BYTES_MAX {
        "too large for one transaction"
    } else {
        "the TTL of a directory changes in a request of its own"
    }
}

/// Validates the changes in a dry run on the server, so that the user learns of a problem before anything is
/// written. For example, an application may have installed a guard that rejects one of the new values.
///
/// If the changes take several transactions, each dry run also includes all earlier transactions, because
/// their changes have not been applied yet.
pub(crate) fn check(
    backend: &Backend<'_>,
    steps: &[ImportStep],
    options: ApplyOptions,
) -> Result<(), CommandFailure> {
    // A dry run is a transaction, so it has to stop at the first change that a transaction cannot express.
    // The server validates the remaining changes when they are applied.
    let steps = &steps[..steps.iter().take_while(|step| step.fits_transaction()).count()];
    check_large_values(backend, steps)?;

    let mut end = 0;
    let mut bytes = 0;
    while end < steps.len() {
        let len =
            if options.one_by_one { steps.len() } else { batch_len(&steps[end..], TRANSACTION_BYTES_MAX) };
        bytes += steps[end..end + len].iter().map(ImportStep::size).sum::<usize>();
        end += len;
        if bytes > CHECKED_BYTES_MAX {
            return Ok(());
        }

        match backend.check(&steps[..end], options.with_hidden) {
            Ok(()) => {}
            // The dry run is too large for the server. Skip it, because the server also validates
            // each transaction when it is applied.
            Err(ApplyError::TooLarge(_)) => return Ok(()),
            // A dry run writes nothing, so the message must not say that changes may have been made.
            Err(ApplyError::Unconfirmed(failure)) => {
                return Err(explain(ApplyError::Failed(failure), 0, steps.len()));
            }
            Err(error) => return Err(explain(error, 0, steps.len())),
        }
    }
    Ok(())
}

/// Does a dry run of each change that is too large to share a transaction. If the server rejects the size of
/// such a value, the import thus fails before it has changed anything.
fn check_large_values(backend: &Backend<'_>, steps: &[ImportStep]) -> Result<(), CommandFailure> {
    for step in steps.iter().filter(|step| step.size() > TRANSACTION_BYTES_MAX) {
        // Ignore other errors, because they may go away once the preceding changes have been applied.
        if let Err(error @ ApplyError::ValueTooLarge(_)) = backend.check(slice::from_ref(step), false) {
            return Err(explain(error, 0, steps.len()));
        }
    }
    Ok(())
}

/// Describes how an import changes the store's index, the counter that increases with every change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexChange {
    /// The index before the import.
    pub(crate) from: u64,
    /// The index that the store must at least reach, or `None` if its index is high enough already.
    pub(crate) to: Option<u64>,
    /// Whether to clear the store's history of changes. This is necessary if the file records the index of
    /// its source store: clients that move over from there would mistake the indexes in the history for the
    /// source's indexes.
    pub(crate) ends_history: bool,
}

/// Applies the changes in as few transactions as possible, and returns the store's new index. A transaction
/// fails if another client has changed one of its keys since the import read them.
pub(crate) fn apply(
    backend: &Backend<'_>,
    steps: &[ImportStep],
    options: ApplyOptions,
    IndexChange { from, to, ends_history }: IndexChange,
) -> Result<u64, CommandFailure> {
    let mut rest = steps;
    let mut bytes_max = options.bytes_max();
    let mut index = from;
    let mut progress = ProgressBar::new(steps.len());

    while !rest.is_empty() {
        let (batch, after) = rest.split_at(batch_len(rest, bytes_max));
        // The index is raised in the last transaction rather than after it. Otherwise, another client could
        // create an in-order key in between, and its name would get an index that is too low.
        let to = if after.is_empty() { to } else { None };
        match backend.apply(batch, options.with_hidden, to) {
            Ok(last) => {
                rest = after;
                index = last;
                let done = steps.len() - rest.len();
                let all = steps.len();
                progress.show(done);
                if done < all {
                    let line_break = if progress.is_drawn { "\n" } else { "" };
                    // Prepare the message for Ctrl-C. If no signal handler can be installed, continue without
                    // it.
                    let _ = signals::print_before_exit(format!(
                        "{line_break}at least {done} of {all} changes were made; run the same command again to make the rest"
                    ));
                }
            }
            // The server has refused the size of the batch, so retry with half of it. A broken connection is no
            // reason to split a batch, because it has many other causes, and the batch may have been applied.
            Err(ApplyError::TooLarge(_)) if batch.len() > 1 => {
                bytes_max = batch.iter().map(ImportStep::size).sum::<usize>() / 2;
            }
            Err(error) => {
                drop(progress);
                return Err(explain(error, steps.len() - rest.len(), steps.len()));
            }
        }
    }
    drop(progress);

    let index = match to {
        Some(to) if index < to => raise_index(backend, index, to)?,
        _ => index,
    };

    // An empty transaction that sets the index clears the history. It fails in etcd, and for a user who may
    // write only one directory. The failure is only a warning, because the keys have been imported.
    if ends_history && backend.apply(&[], false, Some(index)).is_err() {
        // Continue if stderr is closed.
        let _ = writeln!(io::stderr(), "{HISTORY_NOT_CLEARED_WARNING}");
    }
    Ok(index)
}

/// Raises the store's index to at least `to`, and returns the new index. Falls back to dummy writes if the
/// server cannot skip indexes.
fn raise_index(backend: &Backend<'_>, from: u64, to: u64) -> Result<u64, CommandFailure> {
    match backend.apply(&[], false, Some(to)) {
        Err(ApplyError::NoTransactions) if to - from <= RAISING_WRITES_MAX => backend.write_until(to),
        Err(ApplyError::NoTransactions) => Err(CommandFailure::with_code(
            format_args!(
                "the keys were imported, but the index is {from}, lower than {to} in the source, and this server cannot skip \
                 indexes: watchers with an index from the source wait without an error until they read their keys again, and \
                 new keys of in-order queues sort before the old ones"
            ),
            exit::SERVER_ERROR,
        )),
        result => result.map_err(|error| explain(error, 0, 0)),
    }
}

/// Returns how many changes from the start of `steps` fit into one transaction. The result is at least 1,
/// because a change that fits into no transaction is sent by itself. A queue is split only if it is too large
/// for a transaction of its own.
fn batch_len(steps: &[ImportStep], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let mut len = 0;
    for step in steps {
        bytes += step.size();
        if bytes > bytes_max || !step.fits_transaction() {
            break;
        }
        len += 1;
    }
    let splits_no_queue = |len: &usize| steps.get(*len).is_none_or(|next| !next.continues_queue);
    (1..=len).rev().find(splits_no_queue).unwrap_or(len.max(1))
}

/// Builds the error message for an import that failed after `done` of its `all` changes were applied.
fn explain(error: ApplyError, done: usize, all: usize) -> CommandFailure {
    if let ApplyError::Unconfirmed(failure) = &error {
        let text = failure.text().trim_end();
        let rest = all - done;
        return CommandFailure::with_code(
            format_args!(
                "{} may have been made, since the server has sent no result: {text}\nRun the same command again to make those \
                 that are missing.",
                count(rest, "change", "changes")
            ),
            failure.code(),
        );
    }

    let advice = match error {
        ApplyError::NoSpace(_) => "Once there is space, run the same command again to make the rest.",
        _ => "Run the same command again to make the rest.",
    };
    let (text, code) = match error {
        ApplyError::TooLarge(failure)
        | ApplyError::ValueTooLarge(failure)
        | ApplyError::Unconfirmed(failure)
        | ApplyError::NoSpace(failure)
        | ApplyError::Failed(failure) => (failure.text().to_owned(), failure.code()),
        ApplyError::Conflict(failure) => {
            let hint = "Another client has changed the key meanwhile; run the same command again.";
            (format!("{}\n{hint}", failure.text().trim_end()), failure.code())
        }
        ApplyError::NoTransactions => {
            let text = "this server has no transactions; use --one-by-one to apply the changes separately";
            (text.to_owned(), exit::SERVER_ERROR)
        }
        ApplyError::NotEmpty { key } => {
            let key = terminal::name(&key);
            let text = format!(
                "the directory {key} is not empty: it has hidden keys, whose names begin with _, or another client has \
                 written to it; use --hidden to remove it with all its keys"
            );
            (text, exit::SERVER_ERROR)
        }
    };

    let text = text.trim_end();
    if done == 0 {
        return CommandFailure::with_code(format_args!("nothing was changed: {text}"), code);
    }
    let done = format!("{done} of {}", count(all, "change was", "changes were"));
    CommandFailure::with_code(format_args!("{done} made before this error: {text}\n{advice}"), code)
}

/// Progress bar for changes that take several transactions. It is drawn on stderr, if that is a terminal.
struct ProgressBar {
    all: usize,
    is_terminal: bool,
    is_drawn: bool,
}

impl ProgressBar {
    fn new(all: usize) -> Self {
        Self { all, is_terminal: io::stderr().is_terminal(), is_drawn: false }
    }

    fn show(&mut self, done: usize) {
        // The bar is short so that the whole line fits into a narrow terminal. A line that wraps cannot be
        // redrawn in place.
        const WIDTH: usize = 10;
        if !self.is_terminal || (done == self.all && !self.is_drawn) {
            return;
        }

        self.is_drawn = true;
        let filled = WIDTH * done / self.all;
        let bar = "#".repeat(filled) + &" ".repeat(WIDTH - filled);
        let all = self.all;
        // Continue if stderr is closed.
        let _ = write!(io::stderr(), "\r[{bar}] {done} of {all} changes");
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.is_drawn {
            let _ = writeln!(io::stderr());
        }
    }
}
