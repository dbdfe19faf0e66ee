//! Output and prompts on a terminal.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::servers::{Server, installed, patient_client, spinney};
use crate::skipped;
use crate::support::run::Run as _;

/// Runs a command on a terminal, and returns its output and exit code. `prompt` has the end of a prompt and
/// the text to type there. Returns `None` if util-linux's `script`, which provides the terminal, is not
/// installed.
pub(crate) fn on_terminal(
    client: &Command,
    words: &[&str],
    prompt: (&str, &str),
) -> Option<(String, Option<i32>)> {
    // The `script` of macOS has other flags.
    if !cfg!(target_os = "linux") {
        return None;
    }
    let mut command = Command::new(installed("script")?);
    let program = client.get_program().to_str().unwrap();
    let flags: Vec<_> = client.get_args().map(|flag| flag.to_str().unwrap()).collect();
    let line = [&[program][..], &flags[..], words]
        .concat()
        .iter()
        .map(|word| format!("'{word}' "))
        .collect::<String>();
    command.args(["--quiet", "--return", "--flush", "--command", &line, "/dev/null"]);
    for (name, value) in client.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    let mut child =
        command.env("TERM", "xterm").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (question, typed) = prompt;
    let (mut screen, mut keyboard) = (child.stdout.take().unwrap(), child.stdin.take().unwrap());
    let mut shown = Vec::new();
    while !shown.ends_with(question.as_bytes()) {
        let mut byte = [0];
        assert_eq!(screen.read(&mut byte).unwrap(), 1, "{}", String::from_utf8_lossy(&shown));
        shown.extend(byte);
    }
    keyboard.write_all(typed.as_bytes()).unwrap();
    screen.read_to_end(&mut shown).unwrap();
    let text = String::from_utf8(shown).unwrap().replace("\r\n", "\n");
    Some((text, child.wait().unwrap().code()))
}

#[test]
fn only_terminals_get_colours_unless_no_color_is_set() {
    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/app/port", "value=8080");
    let words = ["--endpoints", &server.url, "tree"];
    let plain = String::from_utf8(patient_client().args(words).run().stdout).unwrap();
    assert!(plain.starts_with("/\n└── app/\n    └── port = \"8080\"\n"), "{plain:?}");
    let Some((coloured, _)) = on_terminal(&patient_client(), &words, ("", "")) else {
        return skipped("script");
    };
    assert!(coloured.contains("\u{1b}[34mapp/\u{1b}[0m"), "{coloured:?}");
    let mut no_color = patient_client();
    no_color.env("NO_COLOR", "1");
    assert_eq!(on_terminal(&no_color, &words, ("", "")).unwrap().0, plain);
}

#[test]
fn a_directory_that_is_permitted_only_with_a_slash_gets_a_hint() {
    let server = Server::spinney(&[]);
    for key in ["app/port", "other/port"] {
        server.request("PUT", &format!("/v2/keys/{key}"), "value=8080");
    }
    server.enable_authentication("reader", "/app/*");
    let run = |command, key| {
        on_terminal(
            &patient_client(),
            &["--endpoints", &server.url, "-u", "reader:reader", command, key],
            ("", ""),
        )
    };

    for command in ["ls", "tree", "edit"] {
        let Some((said, code)) = run(command, "/app") else { return skipped("script") };
        assert!(said.starts_with("Error:  110: ") && said.ends_with(": write /app/\n"), "{command}: {said}");
        assert_eq!(code, Some(4));
    }
    assert_eq!(run("ls", "/app/").unwrap(), ("/app/port\n".to_owned(), Some(0)));
    let (said, _) = run("ls", "/other").unwrap();
    assert!(said.starts_with("Error:  110: ") && !said.contains("slash"), "{said}");
}

#[test]
fn an_import_asks_for_confirmation() {
    let server = Server::spinney(&[]);
    let file = server.scratch().join("app.json");
    std::fs::write(&file, r#"{"port": 9090}"#).unwrap();
    let words = ["--endpoints", &server.url, "import", "/app", file.to_str().unwrap()];
    let Some((said, code)) = on_terminal(&patient_client(), &words, ("[y/N] ", "n\n")) else {
        return skipped("script");
    };
    assert!(said.ends_with("\nMake 1 change? [y/N] n\nnothing was changed\n"), "{said:?}");
    assert_eq!(code, Some(1));
    let (said, code) = on_terminal(&patient_client(), &words, ("[y/N] ", "Yes\n")).unwrap();
    assert!(code == Some(0) && said.contains("[y/N] Yes\n1 change made; the index is "), "{said:?}");
}

#[test]
#[ignore = "long"]
fn typing_a_new_password_does_not_count_towards_the_timeout() {
    let server = Server::spinney(&[]);
    for verb in ["add", "passwd"] {
        let mut command = spinney();
        command.args([
            "--endpoints",
            &server.url,
            "--timeout",
            "8s",
            "--total-timeout",
            "8s",
            "user",
            verb,
            "bob",
        ]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        std::thread::sleep(Duration::from_secs(9));
        writeln!(child.stdin.as_mut().unwrap(), "secret-{verb}").unwrap();
        let output = child.run();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn the_password_prompt_is_that_of_etcdctl() {
    let server = Server::spinney(&[]);
    // The prompt appears before the terminal hides the input. If the test was too quick, it tries again.
    for user in 0..50 {
        let user = format!("u{user}");
        // The hash of a password is slow by design.
        let words =
            ["--endpoints", &server.url, "--timeout", "30s", "--total-timeout", "30s", "user", "add", &user];
        let prompt = ("word: ", "secret\n");
        let Some((said, code)) = on_terminal(&spinney(), &words, prompt) else { return skipped("script") };
        if !said.contains("secret") {
            assert_eq!((said, code), (format!("New password: \nUser {user} created\n"), Some(0)));
            return;
        }
    }
    panic!("the terminal shows the password");
}

#[test]
fn control_characters_in_keys_and_values_are_escaped() {
    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/app/%1B%5B2J", "value=a%0Ab%1B%5D52%3Bc%3Bx%07%E2%80%AE");
    let on = |words: &[&str]| {
        on_terminal(&patient_client(), &[&["--endpoints", &server.url], words].concat(), ("", ""))
    };
    let Some((listed, _)) = on(&["ls", "/app"]) else { return skipped("script") };
    assert_eq!(listed, "\"/app/\\x1b[2J\"\n");
    assert!(on(&["tree", "/app"]).unwrap().0.contains(r#""\x1b[2J" = "a\nb\x1b]52;c;x\x07\u202e""#));
    assert_eq!(on(&["get", "/app/\u{1b}[2J"]).unwrap().0, "a\nb\\x1b]52;c;x\\x07\\u202e\n");
    let piped = patient_client().args(["--endpoints", &server.url, "ls", "/app"]).run().stdout;
    assert_eq!(piped, b"/app/\x1b[2J\n");
}
