//! [`StoreUrl`]: parses a store URL and its variables, checks each option by itself, and gives access to the
//! values.
//!
//! The syntax is strict on purpose. For example, `dir:data&join=web:2380` is refused, although it could name
//! a directory, because a service replica would otherwise run on an empty store instead of its cluster.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use crate::base::collections::SmallMap;
use crate::base::model::duration;
use crate::base::model::spelling::{edit_distance, nearest};
use crate::base::options::*;
use crate::error::{Error, excerpt};

/// The variable that contains the URL. The variables of the options begin with this name, too.
const URL_VARIABLE: &str = "SPINNEY_STORE";

/// Maximum length of a URL, and of the value of a variable. It is enough for the largest cluster.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// A word within this edit distance of a known word counts as a misspelling.
const TYPOS_MAX: usize = 2;

/// The options for which a variable without `_STORE`, such as `SPINNEY_NAME`, is refused as a mistake. Do not
/// add to this list: an application that uses such a variable for its own purposes would no longer start
/// after an upgrade.
#[rustfmt::skip]
const GUESSED: &[StoreOption] = &[
    NAME, CERT_FILE, KEY_FILE, CA_FILE, SERVE, CLIENT_URL, HOST_WHITELIST, REQUEST_TIMEOUT, PEERS, JOIN, FOUNDER,
    LISTEN, ADVERTISE, WAIT, VOTERS, LEAVE_ON_STOP, CLUSTER_TOKEN, SECRET, SECRET_FILE, PREVIOUS_SECRET_FILE,
    PEER_CERT_FILE, PEER_KEY_FILE, PEER_CA_FILE, PEER_AUTO_TLS, PREFIXES, CACHE, USER, PASSWORD, PASSWORD_FILE,
];

const VALID_FORMS: &str = "write `dir:PATH` or `memory:` to run alone, `member:PATH?peers=NAME=HOST:PORT,…` \
                           for a member, or `http://HOST:PORT` for a mirror";

/// Maximum size of a file with a secret. Without a limit, `secret_file=/dev/urandom` would use up all memory.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// A parsed store URL, including the options from variables. Each value has the form that its option requires.
///
/// This type does not implement `Debug`, because it can contain secrets.
pub(super) struct StoreUrl {
    /// What messages call the URL as a whole: `url` or `SPINNEY_STORE`.
    label: &'static str,
    pub(super) mode: StoreMode,
    /// The data directory, or a mirror's list of servers. It is empty for a store in memory.
    pub(super) target: String,
    values: SmallMap<&'static str, GivenValue>,
}

impl StoreUrl {
    /// Parses a URL that the application has passed.
    pub(super) fn from_text(text: &str) -> Result<Self, Error> {
        parse_url("url", text)
    }

    /// Parses the URL and the options in `variables`, which are the whole environment of the process.
    pub(super) fn from_variables(variables: &SmallMap<OsString, OsString>) -> Result<Self, Error> {
        let invalid = |reason| Error::InvalidSetting { setting: URL_VARIABLE, reason };
        let read = |name: &str| match variables.get(OsStr::new(name)).map(|value| value.to_str()) {
            Some(None) => {
                Err(invalid(format!("cannot be used, because the variable {name} is not valid UTF-8")))
            }
            value => Ok(value.flatten()),
        };

        check_variable_names(variables).map_err(invalid)?;
        let Some(text) = read(URL_VARIABLE)? else {
            return Err(invalid(format!("is not set in the environment: {VALID_FORMS}")));
        };
        let mut url = parse_url(URL_VARIABLE, text)?;

        for option in url_options() {
            let variable = variable_of(option.name);
            if let Some(text) = read(&variable)? {
                set_option(&mut url, option, GivenValue { text: text.to_owned(), is_from_variable: true })?;
            }

            // `SPINNEY_NAME` is an obvious guess for `SPINNEY_STORE_NAME`. If the option is set as well, a script
            // probably uses the shorter variable for its own purposes.
            let guess = variable.replacen("_STORE", "", 1);
            if url.text(option).is_none()
                && GUESSED.contains(&option)
                && variables.contains_key(OsStr::new(&guess))
            {
                return Err(invalid(unknown_variable(&guess, Some(&variable))));
            }
        }
        Ok(url)
    }

    pub(super) fn text(&self, option: StoreOption) -> Option<&str> {
        self.values.get(option.name).map(|value| value.text.as_str())
    }

    fn value(&self, option: StoreOption) -> Option<OptionValue> {
        option.form.parse(self.text(option)?).ok()
    }

    /// Iterates over the options that were given, with their values.
    pub(super) fn given(&self) -> impl Iterator<Item = (StoreOption, OptionValue)> {
        url_options().filter_map(|option| Some((option, self.value(option)?)))
    }

    /// Whether the option was given. A switch counts only if it is `true`.
    pub(super) fn is_set(&self, option: StoreOption) -> bool {
        self.value(option).is_some_and(|value| value != OptionValue::Switch(false))
    }

    pub(super) fn list(&self, option: StoreOption) -> Vec<&str> {
        self.text(option).into_iter().flat_map(items).collect()
    }

    pub(super) fn timeout(&self, option: StoreOption) -> Option<Duration> {
        duration::parse(self.text(option)?)
    }

    /// Returns the names and addresses in the option `peers`.
    pub(super) fn peers(&self) -> Vec<(&str, &str)> {
        self.list(PEERS).into_iter().filter_map(|peer| peer.split_once('=')).collect()
    }

    /// Returns the address that the option `peers` lists for this member.
    pub(super) fn own_peer_address(&self) -> Option<&str> {
        let own_name = self.text(NAME)?;
        self.peers().into_iter().find(|(name, _)| *name == own_name).map(|(_, address)| address)
    }

    /// Names a member or a mirror after its host, unless it was given a name.
    pub(super) fn set_default_name(&mut self, host: Option<&str>, process_id: u32) {
        let text = match (self.mode, host.filter(|host| is_name(host))) {
            // A member must keep its name when it restarts, whereas many mirrors can share a host.
            (StoreMode::Member, Some(host)) => host.to_owned(),
            (StoreMode::Mirror, host) => format!("{}-{process_id}", host.unwrap_or("mirror")),
            _ => return,
        };
        self.values.get_or_insert_with(NAME.name, || GivenValue { text, is_from_variable: false });
    }

    /// Returns an error about an option. If a variable has set the option, the error names that variable.
    pub(super) fn invalid(&self, option: StoreOption, reason: &str) -> Error {
        let reason = match self.values.get(option.name) {
            Some(value) if value.is_from_variable => format!("(from {}) {reason}", variable_of(option.name)),
            _ => reason.to_owned(),
        };
        Error::InvalidSetting { setting: option.name, reason }
    }

    /// Rewrites a builder's error, so that it spells its option as the URL or the variable does.
    pub(super) fn respell(&self, error: Error) -> Error {
        if let Error::InvalidSetting { setting, reason } = &error
            && let Some(option) = StoreOption::named(setting)
        {
            return self.invalid(option, reason);
        }
        error
    }

    /// Returns an error about the URL as a whole.
    pub(super) fn invalid_url(&self, reason: String) -> Error {
        Error::InvalidSetting { setting: self.label, reason }
    }

    /// Returns the secret in the option `option`, or else in the file that `file_option` names.
    pub(super) fn secret(
        &self,
        option: StoreOption,
        file_option: StoreOption,
    ) -> Result<Option<Vec<u8>>, Error> {
        match self.text(option) {
            Some(text) => Ok(Some(without_final_line_breaks(text.into()))),
            None => self.read_secret(file_option),
        }
    }

    /// Reads the file that `option` names. Returns `None` if the option is not set.
    pub(super) fn read_secret(&self, option: StoreOption) -> Result<Option<Vec<u8>>, Error> {
        let Some(path) = self.text(option) else { return Ok(None) };

        // The errors leave the path out, because the user may have given the secret itself in its place.
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        read.map_err(|error| self.invalid(option, &format!("must be the path of a readable file: {error}")))?;
        if bytes.len() > SECRET_BYTES_MAX {
            return Err(self.invalid(option, &format!("names a file of more than {SECRET_BYTES_MAX} bytes")));
        }
        Ok(Some(without_final_line_breaks(bytes)))
    }

    /// Returns the error for a TLS setup that `option` has enabled, and that has failed. `error` names the file.
    pub(super) fn tls_error(&self, option: StoreOption, error: &io::Error) -> Error {
        self.invalid(option, &format!("asks for TLS, which cannot be set up: {error}"))
    }
}

/// The value that an option was set to.
struct GivenValue {
    text: String,
    is_from_variable: bool,
}

impl StoreMode {
    /// Returns the form of such a URL, for messages.
    fn form(self) -> &'static str {
        match self {
            Self::Memory => "`memory:`",
            Self::Directory => "`dir:PATH`",
            Self::Member => "`member:PATH`",
            Self::Mirror => "a mirror (`http://HOST:PORT`)",
        }
    }
}

/// Iterates over the options that a URL or a variable can set.
pub(super) fn url_options() -> impl Iterator<Item = StoreOption> {
    OPTIONS.iter().copied().filter(|option| !option.modes.is_empty())
}

/// Returns the variable that sets an option: `SPINNEY_STORE_NAME` for `name`.
pub(super) fn variable_of(option: &str) -> String {
    format!("{URL_VARIABLE}_{}", option.to_ascii_uppercase())
}

/// Refuses a variable that seems to be meant for the store, but would have no effect. Other variables, such
/// as the `SPINNEY_LOCK_TOKEN` that `spinney lock` passes to its command, are ignored.
fn check_variable_names(variables: &SmallMap<OsString, OsString>) -> Result<(), String> {
    let mut known: Vec<_> = url_options().map(|option| variable_of(option.name)).collect();
    known.push(URL_VARIABLE.to_owned());

    for name in variables.keys().filter_map(|name| name.to_str()) {
        if known.iter().any(|known| known == name) {
            continue;
        }

        if let Some(suffix) = name.strip_prefix(URL_VARIABLE).and_then(|rest| rest.strip_prefix('_')) {
            // Kubernetes sets such variables in each pod if the name of a Service begins with `spinney-store`.
            if suffix.split('_').any(|word| word == "PORT") || suffix.ends_with("SERVICE_HOST") {
                continue;
            }
            return Err(unknown_variable(name, nearest_option(suffix).map(variable_of).as_deref()));
        }

        let closest = known.iter().map(|known| (edit_distance(name, known), known)).min();
        if let Some((..=TYPOS_MAX, meant)) = closest {
            return Err(unknown_variable(name, Some(meant)));
        }
    }
    Ok(())
}

fn unknown_variable(name: &str, meant: Option<&str>) -> String {
    let advice = match meant {
        Some(meant) => format!("did you mean {meant}?"),
        None => format!("remove it, or name it after an option, as in {}", variable_of("name")),
    };
    format!("cannot be used with the unknown variable {}: {advice}", excerpt(name))
}

fn nearest_option(name: &str) -> Option<&'static str> {
    nearest(name, &url_options().map(|option| option.name).collect::<Vec<_>>())
}

fn parse_url(label: &'static str, text: &str) -> Result<StoreUrl, Error> {
    let invalid = |reason| Error::InvalidSetting { setting: label, reason };
    let text = text.trim();
    check_whole_text(text).map_err(invalid)?;

    let (location, query) = text.split_once('?').unwrap_or((text, ""));
    let (mode, target) = parse_location(location.trim()).map_err(invalid)?;
    let mut url = StoreUrl { label, mode, target, values: SmallMap::new() };

    // White space around an option is allowed, so that a manifest can fold a long URL into several lines.
    for part in query.split('&').map(str::trim).filter(|part| !part.is_empty()) {
        parse_option(&mut url, part)?;
    }
    Ok(url)
}

fn check_whole_text(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err(format!("is empty: {VALID_FORMS}"));
    }
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!("is longer than {TEXT_BYTES_MAX} bytes"));
    }
    if text.starts_with(['"', '\'']) {
        return Err("begins with a quotation mark: remove the quotes from the value".to_owned());
    }
    // Check this before the URL is split, because a password can contain any of the separators.
    if text.contains('@') {
        return Err(format!(
            "contains `@`, but a store URL takes no password: write `?user=NAME&password_file=PATH`, or set {} \
             for `Store::from_env`; write any other `@` as `%40`",
            variable_of("password")
        ));
    }
    Ok(())
}

/// Parses the part of a URL before its options. Returns the kind of store, and its directory or servers.
fn parse_location(location: &str) -> Result<(StoreMode, String), String> {
    let no_scheme = || format!("does not begin with a scheme: {VALID_FORMS}");
    let (scheme, rest) = location.split_once(':').ok_or_else(no_scheme)?;
    if location.contains(['&', '=']) {
        return Err(
            "contains `&` or `=` before any `?`: write options as in `dir:data?name=a&serve=HOST:PORT`"
                .to_owned(),
        );
    }

    match scheme {
        "memory" if matches!(rest, "" | "//") => Ok((StoreMode::Memory, String::new())),
        "memory" => {
            Err("has a path after `memory:`: remove it, or write `dir:PATH` or `member:PATH`".to_owned())
        }
        "dir" => Ok((StoreMode::Directory, parse_directory(scheme, rest)?)),
        "member" => Ok((StoreMode::Member, parse_directory(scheme, rest)?)),
        "http" | "https" | "unix" => Ok((StoreMode::Mirror, parse_servers(location)?)),
        // In `localhost:2379`, the text before the colon is a host.
        _ if !is_name(scheme) || rest.starts_with(|c: char| c.is_ascii_digit()) => Err(no_scheme()),
        _ => Err(format!("has the unknown scheme `{scheme}:`: {VALID_FORMS}")),
    }
}

fn parse_directory(scheme: &str, text: &str) -> Result<String, String> {
    let text = text.trim();
    let path = text.trim_prefix("//");
    if path.is_empty() {
        return Err(format!("names no directory: write `{scheme}:data` or `{scheme}:/var/lib/web`"));
    }

    let names_host = text.starts_with("//") && !path.starts_with('/');
    let has_drive_letter = matches!(path.as_bytes(), [_, b':', b'\\' | b'/', ..]);
    if names_host || path.contains(':') && !has_drive_letter {
        return Err(format!("has an address where `{scheme}:` takes a directory: {VALID_FORMS}"));
    }
    if path.starts_with('~') || path.contains('$') {
        return Err(
            "has a `~` or `$` in its directory, which nothing has expanded: write the full path".to_owned()
        );
    }
    percent_decode(path)
}

fn parse_servers(list: &str) -> Result<String, String> {
    let is_socket = |server: &str| server.strip_prefix("unix:").is_some_and(|path| !path.is_empty());
    if let Some(position) = items(list).position(|server| !is_client_url(server) && !is_socket(server)) {
        return Err(format!(
            "has an invalid server at position {}: write `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`, \
             with commas in between",
            position + 1
        ));
    }
    percent_decode(list)
}

/// Parses one `name=value` of a URL, and adds it to `url`.
fn parse_option(url: &mut StoreUrl, part: &str) -> Result<(), Error> {
    let name_end = part.find(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c));
    let (name, rest) = part.split_at(name_end.unwrap_or(part.len()));
    let Some(option) = url_options().find(|option| option.name == name) else {
        return Err(url.invalid_url(unknown_option(name, rest.starts_with('='), url.mode)));
    };

    let refuse = |reason: &str| url.invalid(option, reason);
    if option.form == ValueForm::Secret {
        return Err(refuse(&format!(
            "must not be in the URL, which can end up in logs: write `{name}_file=PATH`, or set {} for \
             `Store::from_env`",
            variable_of(name)
        )));
    }
    let Some(value) = rest.strip_prefix('=') else {
        let example = if option.form == ValueForm::Switch { "true" } else { "VALUE" };
        return Err(refuse(&format!("needs a value: write `{name}={example}`")));
    };
    if option.form != ValueForm::Peers && value.contains(['=', '?']) {
        return Err(refuse("contains `=` or `?`: separate options by `&`, or write `%3D` and `%3F`"));
    }

    let text = percent_decode(value).map_err(|reason| refuse(&reason))?;
    set_option(url, option, GivenValue { text, is_from_variable: false })
}

fn unknown_option(name: &str, has_value: bool, mode: StoreMode) -> String {
    let meant = nearest_option(name);
    let advice = if let Some(meant) = meant {
        format!("did you mean `{meant}`?")
    } else {
        let valid =
            url_options().filter(|option| option.modes.contains(&mode) && option.form != ValueForm::Secret);
        let names: Vec<_> = valid.map(|option| option.name).collect();
        format!("the options of {} are {}", mode.form(), names.join(", "))
    };

    // If the `=` after `password` is missing, the supposed name contains the password itself.
    let is_typo = meant.is_some_and(|meant| edit_distance(name, meant) <= TYPOS_MAX);
    let may_contain_secret = !has_value || name.starts_with("password") || name.starts_with("secret");
    if may_contain_secret && !is_typo {
        return format!("has an unknown option, which is not shown because it could be a secret: {advice}");
    }
    format!("has the unknown option `{}`: {advice}", excerpt(name))
}

/// Adds an option to `url`, and checks that it is new, applies to the kind of store, and has a valid value.
fn set_option(url: &mut StoreUrl, option: StoreOption, value: GivenValue) -> Result<(), Error> {
    let is_duplicate = url.values.insert(option.name, value).is_some();
    let text = &url.values[option.name].text;
    let refuse = |reason: &str| Err(url.invalid(option, reason));

    if is_duplicate {
        return refuse("is already set in the URL: remove one of the two");
    }
    if !option.modes.contains(&url.mode) {
        let forms: Vec<_> = option.modes.iter().map(|mode| mode.form()).collect();
        return refuse(&format!(
            "does not apply to {}: remove it, or use {}",
            url.mode.form(),
            forms.join(" or ")
        ));
    }
    if text.is_empty() {
        return refuse("is empty: give it a value, or remove it");
    }
    if text.len() > TEXT_BYTES_MAX {
        return refuse(&format!("is longer than {TEXT_BYTES_MAX} bytes"));
    }
    option.form.parse(text).map(drop).or_else(|expected| refuse(&format!("must be {expected}")))
}

/// Replaces each `%XX` by the byte that it stands for. Unlike in a web form, a `+` stays as it is.
fn percent_decode(text: &str) -> Result<String, String> {
    let invalid = || "has an invalid escape: write a `%` itself as `%25`".to_owned();
    let digit = |byte: Option<u8>| char::from(byte?).to_digit(16);

    let mut decoded = Vec::new();
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'%' {
            let high = digit(bytes.next()).ok_or_else(invalid)?;
            let low = digit(bytes.next()).ok_or_else(invalid)?;
            decoded.push((high * 16 + low) as u8);
        } else {
            decoded.push(byte);
        }
    }
    String::from_utf8(decoded).map_err(|_| invalid())
}

/// Removes line breaks at the end, as `spinney serve` does, so that both get the same secret from one file.
fn without_final_line_breaks(mut secret: Vec<u8>) -> Vec<u8> {
    while matches!(secret.last(), Some(b'\n' | b'\r')) {
        secret.pop();
    }
    secret
}
