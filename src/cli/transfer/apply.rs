//! Applies the changes of an import in one transaction, or in several if they are too large for one.

use std::io::{self, IsTerminal as _, Write as _};
use std::slice;

use super::backend::{Backend, Refusal};
use super::plan::Step;
use crate::cli::failure::{Failure, exit};
use crate::cli::interrupt;
use crate::cli::output::count;
use crate::cli::terminal;

/// Maximum size of the changes in one transaction, in bytes. If a server accepts less, later transactions are
/// smaller.
const TRANSACTION_BYTES_MAX: usize = 4 << 20;

/// Maximum size of the changes that are checked together, in bytes.
const CHECKED_BYTES_MAX: usize = 10 << 20;

/// Maximum number of writes that raise the index of a server that cannot skip indexes.
const RAISING_WRITES_MAX: u64 = 100_000;

/// Warning if the history cannot be ended. Writes could do that, but etcd needs a minute for 1,000 with a password.
const HISTORY_STAYS: &str = "warning: the history of this server was not ended: restart clients that watch with an index of the source";

/// Options for applying changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyOptions {
    /// Whether each change is a request of its own, for servers without transactions.
    pub(crate) one_by_one: bool,
    /// Whether directories are removed together with the hidden keys in them.
    pub(crate) with_hidden: bool,
}

impl ApplyOptions {
    fn bytes_max(self) -> usize {
        if self.one_by_one { 0 } else { TRANSACTION_BYTES_MAX }
    }
}

/// Returns the number of transactions for the changes.
pub(crate) fn transactions(mut steps: &[Step], options: ApplyOptions) -> usize {
    let mut pieces = 0;
    while !steps.is_empty() {
        steps = &steps[piece_len(steps, options.bytes_max())..];
        pieces += 1;
    }
    pieces
}

/// Checks the changes before any of them is made, so that the user sees a problem first, such as the refusal of a
/// guard. If the changes take several transactions, each one is checked together with those before it.
pub(crate) fn check(backend: &Backend<'_>, steps: &[Step], options: ApplyOptions) -> Result<(), Failure> {
    // The server checks the rest when they are made: the first change after these needs a request of its own.
    let steps = &steps[..steps.iter().take_while(|step| step.fits_json()).count()];
    check_large_values(backend, steps)?;
    let (mut end, mut bytes) = (0, 0);
    while end < steps.len() {
        let len =
            if options.one_by_one { steps.len() } else { piece_len(&steps[end..], TRANSACTION_BYTES_MAX) };
        bytes += steps[end..end + len].iter().map(Step::size).sum::<usize>();
        end += len;
        if bytes > CHECKED_BYTES_MAX {
            return Ok(());
        }
        match backend.check(&steps[..end], options.with_hidden) {
            Ok(()) => {}
            // Then each transaction is checked when it is made.
            Err(Refusal::TooLarge(_) | Refusal::Broken(_)) => return Ok(()),
            Err(Refusal::Unconfirmed(failure)) => {
                return Err(explain(Refusal::Failed(failure), 0, steps.len()));
            }
            Err(refusal) => return Err(explain(refusal, 0, steps.len())),
        }
    }
    Ok(())
}

/// Checks each value that is a request of its own. If the server refuses one, no other change is made before.
fn check_large_values(backend: &Backend<'_>, steps: &[Step]) -> Result<(), Failure> {
    for step in steps.iter().filter(|step| step.size() > TRANSACTION_BYTES_MAX) {
        // Other reasons may end with the changes before this one.
        if let Err(refusal @ Refusal::ValueTooLarge(_)) = backend.check(slice::from_ref(step), false) {
            return Err(explain(refusal, 0, steps.len()));
        }
    }
    Ok(())
}

/// The index of the store before an import, and its minimum afterwards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexChange {
    pub(crate) from: u64,
    pub(crate) to: Option<u64>,
    /// Whether the file has the index of its store. To the clients of that store, the indexes in the history stand
    /// for other changes.
    pub(crate) ends_history: bool,
}

/// Applies the changes and returns the index afterwards. A transaction fails if another client has changed
/// one of its keys.
pub(crate) fn apply(
    backend: &Backend<'_>,
    steps: &[Step],
    options: ApplyOptions,
    IndexChange { from, to, ends_history }: IndexChange,
) -> Result<u64, Failure> {
    let (mut rest, mut bytes_max, mut index) = (steps, options.bytes_max(), from);
    // The last transaction raises the index, so that no other client can create a key in order before that.
    let mut to_in_transaction = to;
    let mut progress = Progress::new(steps.len());
    // Whether the connection broke since the last result. A retry then reports another error, though the changes may have
    // been made.
    let mut is_unconfirmed = false;
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(piece_len(rest, bytes_max));
        let to = to_in_transaction.filter(|_| after.is_empty());
        let applied = backend.apply(piece, options.with_hidden, to);
        is_unconfirmed |= matches!(applied, Err(Refusal::Broken(_)));
        match applied {
            Ok(last) => {
                is_unconfirmed = false;
                (rest, index) = (after, last);
                let (done, all) = (steps.len() - rest.len(), steps.len());
                progress.show(done);
                if done < all {
                    let line_break = if progress.is_drawn { "\n" } else { "" };
                    // The import goes on if the system cannot handle signals.
                    let _ = interrupt::explain(format!(
                        "{line_break}at least {done} of {all} changes were made; run the same command again to make the rest"
                    ));
                }
            }
            Err(Refusal::FixedIndex) => to_in_transaction = None,
            Err(Refusal::TooLarge(_) | Refusal::Broken(_)) if piece.len() > 1 => {
                bytes_max = piece.iter().map(Step::size).sum::<usize>() / 2;
            }
            Err(
                Refusal::TooLarge(failure)
                | Refusal::Broken(failure)
                | Refusal::Conflict(failure)
                | Refusal::Failed(failure),
            ) if is_unconfirmed => {
                drop(progress);
                return Err(explain(Refusal::Unconfirmed(failure), steps.len() - rest.len(), steps.len()));
            }
            Err(refusal) => {
                drop(progress);
                return Err(explain(refusal, steps.len() - rest.len(), steps.len()));
            }
        }
    }
    drop(progress);
    let index = match to {
        Some(to) if index < to => raise_index(backend, index, to)?,
        _ => index,
    };
    // This fails in etcd, and for a user with the rights for one directory. The keys are imported all the same.
    if ends_history && backend.apply(&[], false, Some(index)).is_err() {
        // Continue if stderr is closed.
        let _ = writeln!(io::stderr(), "{HISTORY_STAYS}");
    }
    Ok(index)
}

/// Raises the index without other changes, and returns it.
fn raise_index(backend: &Backend<'_>, from: u64, to: u64) -> Result<u64, Failure> {
    match backend.apply(&[], false, Some(to)) {
        Err(Refusal::FixedIndex | Refusal::NoTransactions) if to - from <= RAISING_WRITES_MAX => {
            backend.write_until(to)
        }
        Err(Refusal::FixedIndex | Refusal::NoTransactions) => Err(Failure::with_code(
            format_args!(
                "the keys were imported, but the index is {from}, lower than {to} in the source, and this server cannot skip \
                 indexes: watchers with an index from the source wait without an error until they read their keys again, and \
                 new keys of in-order queues sort before the old ones; upgrade all members and run the same command again"
            ),
            exit::SERVER_ERROR,
        )),
        result => result.map_err(|refusal| explain(refusal, 0, 0)),
    }
}

/// Returns the number of changes at the start of `steps` that fit into one transaction.
fn piece_len(steps: &[Step], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |step: &&Step| {
        bytes += step.size();
        bytes <= bytes_max && step.fits_json()
    };
    steps.iter().take_while(fits).count().max(1)
}

fn explain(refusal: Refusal, done: usize, all: usize) -> Failure {
    if let Refusal::Unconfirmed(failure) = &refusal {
        let (text, rest) = (failure.text().trim_end(), all - done);
        return Failure::with_code(
            format_args!(
                "{} may have been made, since the server has sent no result: {text}\nRun the same command again to make those \
                 that are missing.",
                count(rest, "change", "changes")
            ),
            failure.code(),
        );
    }
    let (text, code) = match refusal {
        Refusal::TooLarge(failure)
        | Refusal::ValueTooLarge(failure)
        | Refusal::Broken(failure)
        | Refusal::Unconfirmed(failure)
        | Refusal::Failed(failure) => (failure.text().to_owned(), failure.code()),
        Refusal::Conflict(failure) => {
            let hint = "Another client has changed the key meanwhile; run the same command again.";
            (format!("{}\n{hint}", failure.text().trim_end()), failure.code())
        }
        Refusal::NoTransactions | Refusal::FixedIndex => {
            let text = "this server has no transactions; use --one-by-one to make each change by itself";
            (text.to_owned(), exit::SERVER_ERROR)
        }
        Refusal::NotEmpty { key } => {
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
        return Failure::with_code(format_args!("nothing was changed: {text}"), code);
    }
    let done = format!("{done} of {}", count(all, "change was", "changes were"));
    Failure::with_code(
        format_args!("{done} made before this error: {text}\nRun the same command again to make the rest."),
        code,
    )
}

/// Progress bar for changes that take several transactions. It is drawn on stderr, if that is a terminal.
struct Progress {
    all: usize,
    is_terminal: bool,
    is_drawn: bool,
}

impl Progress {
    fn new(all: usize) -> Self {
        Self { all, is_terminal: io::stderr().is_terminal(), is_drawn: false }
    }

    fn show(&mut self, done: usize) {
        // With the numbers, the line is shorter than a narrow terminal. There, a longer one would be repeated.
        const WIDTH: usize = 10;
        if !self.is_terminal || (done == self.all && !self.is_drawn) {
            return;
        }
        self.is_drawn = true;
        let filled = WIDTH * done / self.all;
        let (bar, all) = ("#".repeat(filled) + &" ".repeat(WIDTH - filled), self.all);
        // Continue if stderr is closed.
        let _ = write!(io::stderr(), "\r[{bar}] {done} of {all} changes");
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_drawn {
            let _ = writeln!(io::stderr());
        }
    }
}
