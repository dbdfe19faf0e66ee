//! Recorded sessions of etcdctl: commands, stdout, stderr and exit codes.
//!
//! ```text
//!   $ set /a 1            a command; `$~` if stdout is help, which is not compared
//!   $ set /a < b\n        a command with stdin
//!   | 1                   a line of stdout; `|_` without a line break
//!   ! Error: …            a line of stderr; `!_` without a line break
//!   = 4                   the exit code, if it is not 0
//! ```
//!
//! Indexes are relative to the start of the session (`+1`), since each server has another index. Ids, URLs
//! and times are masked. In commands, `{+1}` stands for an index, and `{url}` for the server.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::servers::{PEER_URL, Server};

/// Maximum distance of an index from that at the start of the session. Other numbers are no indexes.
const INDEX_RANGE: u64 = 1_000;

/// On a busy machine, a server may need longer to hash a password than clients wait by default. A session can still
/// set its own timeouts, because the last flag counts.
const LONG_TIMEOUTS: [&str; 4] = ["--timeout", "60s", "--total-timeout", "60s"];

/// Number of writes before the sessions. They raise the index above all other numbers in the output.
pub(crate) const WRITES: usize = 3_000;

/// Runs the commands of `script` with `client`, and returns the script with the new output.
pub(crate) fn play(script: &str, server: &Server, client: &dyn Fn() -> Command) -> String {
    let base = server.index();
    assert!(base > 2 * INDEX_RANGE, "indexes cannot be told from other numbers");
    let mut played = String::new();
    for line in script.lines() {
        let Some(command) = line.strip_prefix('$') else {
            if line.is_empty() || line.starts_with('#') {
                writeln!(played, "{line}").unwrap();
            }
            continue;
        };
        writeln!(played, "{line}").unwrap();
        let is_help = command.starts_with('~');
        let (command, stdin) = match command.trim_start_matches('~').split_once(" < ") {
            Some((command, stdin)) => (command, stdin.replace("\\n", "\n")),
            None => (command.trim_start_matches('~'), String::new()),
        };
        let words = words(&command.replace("{url}", &server.url), base);
        let mut process = client();
        process.arg("--endpoints").arg(&server.url).args(LONG_TIMEOUTS).args(words);
        process.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = process.spawn().unwrap();
        // A command that does not read stdin may have exited already.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
        let output = child.wait_with_output().unwrap();
        if !is_help {
            show(&mut played, '|', &mask(&String::from_utf8_lossy(&output.stdout), server, base));
        }
        show(
            &mut played,
            '!',
            &mask(&comparable_errors(&String::from_utf8_lossy(&output.stderr)), server, base),
        );
        match output.status.code() {
            Some(0) => {}
            Some(code) => writeln!(played, "= {code}").unwrap(),
            None => writeln!(played, "= {}", output.status).unwrap(),
        }
    }
    played
}

fn show(played: &mut String, marker: char, text: &str) {
    for line in text.split_inclusive('\n') {
        match line.strip_suffix('\n') {
            Some(line) => writeln!(played, "{marker} {line}").unwrap(),
            None => writeln!(played, "{marker}_{line}").unwrap(),
        }
    }
}

/// Removes the errors of `stty`, which etcdctl runs to hide passwords, and which needs a terminal. Also removes
/// what etcd and etcdctl lack: the advice for guests, the request that asks whether a compared value is secret, and the
/// parameter with which `setdir` and `updatedir` protect a value.
fn comparable_errors(text: &str) -> String {
    let text = text.replace(": log in, or grant the key to the role guest", "").replace("&noErase=true", "");
    text.split_inclusive('\n')
        .filter(|line| !line.starts_with("stty:") && !line.ends_with("?outline=true\n"))
        .collect()
}

/// Splits a command into words as a shell does, with single and double quotes, and inserts indexes.
fn words(command: &str, base: u64) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for character in command.chars() {
        match (quote, character) {
            (Some(open), close) if open == close => quote = None,
            (None, '\'' | '"') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    let index = |word: String| match word
        .split_once("{+")
        .and_then(|(head, rest)| Some((head, rest.split_once('}')?)))
    {
        Some((head, (offset, tail))) => format!("{head}{}{tail}", base + offset.parse::<u64>().unwrap()),
        None => word,
    };
    words.into_iter().map(index).collect()
}

/// Masks the parts of an output that differ between servers.
fn mask(text: &str, server: &Server, base: u64) -> String {
    let text = text.replace(&server.url, "<url>").replace(PEER_URL, "<peer>");
    let id = &server.id;
    let text = text.replace(&format!("{id}: name="), "<id>: name=");
    let text = text.replace(&format!("member {id} is"), "member <id> is");
    let text = text.replace(&format!("member remove {id}\n"), "member remove <id>\n");
    let text = mask_after(&text, "\"expiration\":\"", "<moment>", |c| c != '"');
    let text = mask_after(&text, "\"ttl\":", "<ttl>", |c: char| c.is_ascii_digit());
    let text = mask_after(&text, "TTL: ", "<ttl>", |c: char| c.is_ascii_digit());
    let mut masked = String::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let word = rest.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(rest.len());
        masked.push_str(&mask_word(&rest[..word], base));
        let next = rest[word..].chars().next().map_or(0, char::len_utf8);
        masked.push_str(&rest[word..word + next]);
        rest = &rest[word + next..];
    }
    masked
}

fn mask_word(word: &str, base: u64) -> String {
    match word.parse::<u64>() {
        Ok(number) if number >= base && number < base + INDEX_RANGE => format!("+{}", number - base),
        Ok(number) if number < base && number + INDEX_RANGE > base => format!("-{}", base - number),
        Ok(_) | Err(_) => word.to_owned(),
    }
}

/// Replaces the characters after each `marker` for which `is_masked` holds by `mask`.
fn mask_after(text: &str, marker: &str, mask: &str, is_masked: impl Fn(char) -> bool) -> String {
    let mut parts = text.split(marker);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(&is_masked);
        let found = &part[..part.len() - rest.len()];
        masked.push_str(marker);
        // An empty text and the TTL 0 are the same on all servers.
        masked.push_str(if matches!(found, "" | "0") { found } else { mask });
        masked.push_str(rest);
    }
    masked
}

/// Runs all sessions with one server. Compares them with the recorded ones, or with `record`, updates the
/// files.
pub(crate) fn play_all(server: &Server, client: &dyn Fn() -> Command, record: bool, step: usize) {
    server.raise_index(WRITES);
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/sessions");
    let mut files: Vec<_> = directory.read_dir().unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(files.len() > 3, "where are the sessions?");
    let mut different = Vec::new();
    for file in files.into_iter().step_by(step) {
        let recorded = std::fs::read_to_string(&file).unwrap();
        let played = play(&recorded, server, client);
        clean(server);
        if record {
            std::fs::write(&file, &played).unwrap();
        } else if played != recorded {
            let difference = similar::TextDiff::from_lines(&recorded, &played);
            let difference =
                difference.unified_diff().context_radius(1).header("recorded", "played").to_string();
            different.push(format!("{}:\n{difference}", file.display()));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

/// Removes all keys of a session.
fn clean(server: &Server) {
    let listing = server.request("GET", "/v2/keys/", "");
    for part in listing.split("\"key\":\"").skip(1) {
        let key = part.split('"').next().unwrap();
        if key.matches('/').count() == 1 {
            server.request("DELETE", &format!("/v2/keys{key}?recursive=true"), "");
        }
    }
}
