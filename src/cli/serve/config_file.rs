//! Converts the file in `serve --config-file`, which has etcd's YAML format, to flags.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, ArgAction};

use super::etcd_flags::{why_option_is_ignored, why_option_is_refused};
use crate::cli::args::TextFormat;
use crate::cli::transfer::document::{Children, Document};
use crate::cli::transfer::formats::{decode, read};

/// The nested sections of etcd's config file, each with the prefix that turns its keys into names of flags.
const SECTIONS: [(&str, &str); 4] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", ""),
];

/// Reads the config file at `path`. Returns the equivalent command-line arguments, and a note to log for each
/// option that matches no flag. `find` looks up a flag by its name.
pub(crate) fn flags<'a>(
    path: &Path,
    find: impl Fn(&str) -> Option<&'a Arg>,
) -> Result<(Vec<OsString>, Vec<String>), String> {
    let failed = |why: String| format!("--config-file {}: {why}", path.display());
    let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let text = decode(bytes, TextFormat::Yaml).map_err(failed)?;
    let content = read(&text, TextFormat::Yaml, "/").map_err(|error| failed(error.at("/")))?;
    let Some(Document::Directory(options)) = content.document else { return Ok((Vec::new(), Vec::new())) };
    reject_unknown_tls_options(&options, &find).map_err(failed)?;
    let mut options = flatten(options);
    options.retain(|(_, value)| !value.is_empty());

    let mut flags = Vec::new();
    let mut notes = Vec::new();
    for (name, value) in options {
        if let Some(why) = why_option_is_refused(&name) {
            return Err(failed(format!("{name} is not supported: {why}")));
        }
        if let Some(why) = why_option_is_ignored(&name) {
            notes.push(format!("{name} in {} is ignored: {why}", path.display()));
            continue;
        }
        let Some(flag) = find(&name) else {
            notes.push(format!("{name} in {} is ignored: there is no such flag", path.display()));
            continue;
        };
        let is_switch = matches!(flag.get_action(), ArgAction::SetTrue);
        let value = if is_switch { boolean(&value) } else { &value };
        flags.push(format!("--{name}={value}").into());
    }
    Ok((flags, notes))
}

/// Fails for an unknown key in the sections about TLS. It may be a misspelled restriction, which must not be ignored.
fn reject_unknown_tls_options<'a>(
    options: &Children,
    find: impl Fn(&str) -> Option<&'a Arg>,
) -> Result<(), String> {
    for (title, prefix) in SECTIONS.iter().filter(|(title, _)| title.ends_with("-security")) {
        let Some((_, Document::Directory(section))) = options.iter().find(|(name, _)| name == title) else {
            continue;
        };
        for (name, _) in section.iter().filter(|(_, option)| !text(option).is_empty()) {
            let flag = format!("{prefix}{name}");
            if find(&flag).is_none()
                && why_option_is_refused(&flag).or(why_option_is_ignored(&flag)).is_none()
            {
                return Err(format!("{title} has no option {name}; correct it or remove it"));
            }
        }
    }
    Ok(())
}

/// Converts the booleans of YAML 1.1 that etcd accepts, such as `yes` and `off`, to `true` or `false`. Other
/// text is returned unchanged.
fn boolean(text: &str) -> &str {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => "true",
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => "false",
        _ => text,
    }
}

/// Flattens the config file, including its nested sections, into pairs of flag name and value.
fn flatten(options: Children) -> Vec<(String, String)> {
    let mut flat = Vec::new();
    for (name, option) in options {
        match (SECTIONS.iter().find(|(section, _)| *section == name), option) {
            (Some((_, prefix)), Document::Directory(section)) => {
                let section = section.iter().map(|(name, option)| (format!("{prefix}{name}"), text(option)));
                flat.extend(section);
            }
            (_, option) => flat.push((name, text(&option))),
        }
    }
    flat
}

/// Formats a YAML value as the value of a flag. A list is joined with commas, and `null` becomes empty.
fn text(option: &Document) -> String {
    match option {
        Document::Value(value) => match &*String::from_utf8_lossy(value) {
            "null" | "Null" | "NULL" | "~" => String::new(),
            text => text.to_owned(),
        },
        Document::Directory(_) => {
            let elements = option.elements().unwrap_or_default();
            elements.into_iter().map(text).collect::<Vec<_>>().join(",")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcds_options_become_flags() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "# comment\nname: 'default'\ndata-dir:\nsnapshot-count: 10000\nenable-v2: true\nlog-outputs: [stderr]\n\
                    client-transport-security:\n  cert-file: a.pem\n  client-cert-auth: no\npeer-transport-security:\n  \
                    cert-file: b.pem\nunknown: 1\n";
        std::fs::write(file.path(), text).unwrap();
        let arg = Arg::new("value");
        let switch = Arg::new("switch").action(ArgAction::SetTrue);
        let find = |name: &str| match name {
            "unknown" => None,
            "client-cert-auth" => Some(&switch),
            _ => Some(&arg),
        };
        let (flags, notes) = flags(file.path(), find).unwrap();
        let mut flags: Vec<_> = flags.into_iter().map(|flag| flag.into_string().unwrap()).collect();
        flags.sort();
        let expected = [
            "--cert-file=a.pem",
            "--client-cert-auth=false",
            "--enable-v2=true",
            "--log-outputs=stderr",
            "--name=default",
            "--peer-cert-file=b.pem",
            "--snapshot-count=10000",
        ];
        assert_eq!(flags, expected);
        assert!(notes.len() == 1 && notes[0].starts_with("unknown in"), "{notes:?}");
    }
}
