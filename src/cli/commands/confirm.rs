//! Asks for confirmation before a change that cannot be undone.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use crate::cli::failure::CommandFailure;

/// Asks `question` on the terminal. Fails unless the answer is yes.
pub(super) fn confirm(question: &str) -> Result<(), CommandFailure> {
    if !io::stdin().is_terminal() {
        return Err(CommandFailure::plain(
            "nothing was changed: there is no terminal to ask for confirmation; use --yes to go ahead",
        ));
    }

    let mut out = io::stdout();
    write!(out, "{question} [y/N] ").and_then(|()| out.flush()).map_err(|error| {
        CommandFailure::plain(format_args!(
            "nothing was changed: cannot ask for confirmation: {error}; use --yes to go ahead"
        ))
    })?;

    let mut answer = String::new();
    if io::stdin().lock().read_line(&mut answer)? == 0 {
        // The input ended without a line break, so the cursor is still on the line of the question.
        eprintln!();
    }
    if matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        Ok(())
    } else {
        Err(CommandFailure::plain("nothing was changed"))
    }
}
