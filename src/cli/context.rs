//! Turns the global flags into what a command needs to reach the cluster: an HTTP client or a mirror,
//! credentials, and deadlines.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use super::args::{GlobalFlags, non_empty};
use super::client::{ClientTlsFiles, ClusterClient, Credentials, Deadline, Endpoint, Transport};
use super::failure::{CommandFailure, exit};
use super::output::Format;
use super::terminal::shell_word;
use crate::base::model::redact::Redacted;
use crate::store::{Connector, Store};
use crate::tls::mirror::ClientTls;

/// Default of `--endpoints`.
const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

/// Each transaction of an import gets at least this much time, even if `--total-timeout` is shorter.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The global flags of a command, with methods that connect to the cluster as those flags specify.
pub(crate) struct CommandContext {
    pub(super) global: GlobalFlags,
    /// Whether stdout is reserved for the result, so that the password prompt goes to the terminal.
    prompts_on_terminal: bool,
    /// The credentials for mirrors and child processes, or `None` for anonymous access. They are cached, so
    /// that the user is prompted for the password only once.
    user: OnceLock<Option<Credentials>>,
    pub(crate) format: Format,
}

impl CommandContext {
    pub(crate) fn new(global: GlobalFlags) -> Self {
        let format = Format::from(global.output.as_str());
        Self { global, prompts_on_terminal: false, user: OnceLock::new(), format }
    }

    /// Makes the password prompt go to the terminal, so that it cannot mix with the command's output. By
    /// default, the prompt can go to stdout, as in etcdctl.
    pub(crate) fn prompting_on_terminal(self) -> Self {
        Self { prompts_on_terminal: true, ..self }
    }

    /// Returns a client of the cluster. Unless `--no-sync` is set, it first fetches the list of members, and
    /// adds their URLs as a fallback.
    pub(crate) fn cluster(&self) -> Result<ClusterClient, CommandFailure> {
        let cluster = self.build_cluster()?;
        if !self.global.no_sync {
            self.sync_endpoints(&cluster)?;
        }
        Ok(self.with_debug_output(cluster))
    }

    /// Returns a client that uses only the endpoints in the flags, without fetching the list of members.
    pub(crate) fn cluster_as_given(&self) -> Result<ClusterClient, CommandFailure> {
        Ok(self.with_debug_output(self.build_cluster()?))
    }

    /// Like [`CommandContext::cluster`], but with `--debug` it prints the endpoints twice, because etcdctl's
    /// commands for users and roles do so.
    pub(crate) fn cluster_for_auth(&self) -> Result<ClusterClient, CommandFailure> {
        Ok(self.with_debug_output(self.cluster()?))
    }

    /// Opens a mirror, a local copy that follows the cluster, of the keys below `prefixes`. If the cluster
    /// has no leader, the content may be stale.
    pub(crate) fn mirror(&self, prefixes: &[&str]) -> Result<Store, CommandFailure> {
        let mut connector = self.connector()?;
        for prefix in prefixes {
            connector = connector.mirror(prefix);
        }
        Ok(connector.connect()?)
    }

    /// Returns a builder for a mirror, configured with the endpoints, credentials and certificates from the
    /// flags.
    pub(crate) fn connector(&self) -> Result<Connector, CommandFailure> {
        let GlobalFlags { ca_file, cert_file, key_file, total_timeout, .. } = &self.global;
        let urls = self.urls()?;
        let mut connector = Store::connector(&urls)
            .name(process_name())
            .request_timeout(*total_timeout)
            .use_advertised(!self.global.no_sync);
        if urls.iter().any(|url| url.starts_with("https:")) {
            // Build a transport only for its checks, so that missing or mismatched certificate files give the
            // same errors as in other commands.
            self.transport()?;
            let own = non_empty(cert_file).zip(non_empty(key_file));
            connector = connector.tls(ClientTls::from_cli_flags(non_empty(ca_file), own)?);
        }
        Ok(match self.user()? {
            Some(Credentials { user, password }) => connector.user(user, &password.0),
            None => connector,
        })
    }

    /// Puts the endpoints and certificate paths into the environment of `command`, so that the child can call
    /// `spinney` and reach the same cluster. The variables that can contain this process's password are
    /// removed. The child receives the credentials only if `with_password` is true.
    ///
    /// With `ETCDCTL_API=2`, the password travels in `ETCDCTL_USERNAME`, which etcdctl prints if the child runs it in
    /// v3 mode.
    pub(crate) fn share_connection(
        &self,
        command: &mut Command,
        with_password: bool,
    ) -> Result<(), CommandFailure> {
        command.env_remove("ETCDCTL_USERNAME").env_remove("ETCDCTL_ENDPOINT").env_remove("ETCDCTL_PEERS");
        if self.named_endpoints().is_some() {
            command.env("ETCDCTL_ENDPOINTS", self.urls()?.join(","));
        }

        let GlobalFlags { ca_file, cert_file, key_file, .. } = &self.global;
        for (name, file) in [("CA", ca_file), ("CERT", cert_file), ("KEY", key_file)] {
            if let Some(file) = non_empty(file) {
                command.env(format!("ETCDCTL_{name}_FILE"), std::path::absolute(file)?);
            }
        }

        let Some(Credentials { user, password }) = self.user()? else { return Ok(()) };
        let both = format!("{user}:{}", password.0);
        if variable("ETCDCTL_USER").as_ref() == Some(&both)
            || variable("ETCDCTL_PASSWORD").as_ref() == Some(&password.0)
        {
            command.env_remove("ETCDCTL_USER").env_remove("ETCDCTL_PASSWORD");
        }
        if !with_password {
            return Ok(());
        }
        if variable("ETCDCTL_API").is_some_and(|version| version == "2") {
            command.env("ETCDCTL_USERNAME", both);
            return Ok(());
        }

        // In v3 mode, etcdctl prints `ETCDCTL_USERNAME`, so that variable gets only the user name.
        command.env("ETCDCTL_USER", user).env("ETCDCTL_PASSWORD", &password.0);
        if variable("ETCDCTL_USER").is_none() || self.username().is_some() {
            command.env("ETCDCTL_USERNAME", user);
        }
        Ok(())
    }

    /// Returns the flags that a suggested command needs to reach the same cluster as the same user, quoted for a shell.
    /// They never contain a password.
    pub(crate) fn connection_flags(&self) -> Vec<String> {
        // A value that comes from an environment variable needs no flag, because the suggested command will
        // read the same variable.
        let is_in = |variable: &str, value: &OsStr| env::var_os(variable).is_some_and(|set| set == value);
        let mut flags = Vec::new();
        let mut user = None;

        if let Some(named) = self.named_endpoints()
            && !is_in("ETCDCTL_ENDPOINTS", named.as_ref())
            && let Ok(endpoints) = self.endpoints()
        {
            let urls: Vec<_> = endpoints.iter().map(Endpoint::without_user).collect();
            flags.push(format!("--endpoints {}", shell_word(urls.join(",").as_bytes())));
            user = endpoints.iter().find_map(Endpoint::user).map(|credentials| credentials.user.clone());
        }
        if self.global.no_sync {
            flags.push("--no-sync".to_owned());
        }

        if let Some(username) = self.username() {
            let name = username.split_once(':').map_or(username, |(name, _password)| name);
            user = if is_in("ETCDCTL_USERNAME", username.as_ref()) { None } else { Some(name.to_owned()) };
        }
        if let Some(user) = user {
            flags.push(format!("--username {}", shell_word(user.as_bytes())));
        }

        for (flag, variable, file) in [
            ("--ca-file", "ETCDCTL_CA_FILE", &self.global.ca_file),
            ("--cert-file", "ETCDCTL_CERT_FILE", &self.global.cert_file),
            ("--key-file", "ETCDCTL_KEY_FILE", &self.global.key_file),
        ] {
            if let Some(file) = non_empty(file)
                && !is_in(variable, file.as_os_str())
            {
                flags.push(format!("{flag} {}", shell_word(file.as_os_str().as_encoded_bytes())));
            }
        }
        flags
    }

    /// Returns the URLs of the endpoints, without any credentials in them.
    fn urls(&self) -> Result<Vec<String>, CommandFailure> {
        Ok(self.endpoints()?.iter().map(Endpoint::without_user).collect())
    }

    /// Returns the credentials, if the user gave any. The first call may prompt for the password.
    fn user(&self) -> Result<Option<&Credentials>, CommandFailure> {
        if self.user.get().is_none() {
            let _ = self.user.set(self.credentials(&self.endpoints()?, true)?);
        }
        Ok(self.user.get().and_then(Option::as_ref))
    }

    /// Returns the value of `--message`, unless it is empty.
    pub(crate) fn message(&self) -> Option<String> {
        self.global.message.clone().filter(|message| !message.is_empty())
    }

    /// Returns the deadline of a command that starts now.
    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(self.global.total_timeout)
    }

    /// Returns the deadline of an import's transaction that starts now. A large transaction takes longer than
    /// most commands.
    pub(crate) fn import_deadline(&self) -> Deadline {
        Deadline::after(self.global.total_timeout.max(IMPORT_TIMEOUT))
    }

    /// Creates the low-level HTTP client, with the certificates and timeouts from the flags, but without a
    /// user or password.
    pub(crate) fn transport(&self) -> Result<Transport, CommandFailure> {
        let GlobalFlags { ca_file, cert_file, key_file, timeout, total_timeout, .. } = &self.global;
        let files = ClientTlsFiles {
            ca: non_empty(ca_file),
            certificate: non_empty(cert_file),
            key: non_empty(key_file),
        };
        Transport::new(&files, *timeout, *total_timeout).map_err(CommandFailure::plain)
    }

    /// Prints the endpoints of `cluster` if `--debug` is set.
    fn with_debug_output(&self, cluster: ClusterClient) -> ClusterClient {
        if self.global.debug {
            eprintln!("Cluster-Endpoints: {}", cluster.endpoints(", "));
        }
        cluster
    }

    fn build_cluster(&self) -> Result<ClusterClient, CommandFailure> {
        let endpoints = self.endpoints()?;
        let mut transport = self.transport()?;
        if let Some(credentials) = self.credentials(&endpoints, self.prompts_on_terminal)? {
            transport.set_credentials(credentials);
        }
        if self.global.debug {
            transport.enable_debug();
        }
        Ok(ClusterClient::new(transport, endpoints, self.message()))
    }

    /// Returns the value of `--ca-file`, unless it is empty.
    #[cfg(feature = "cli")]
    pub(crate) fn ca_file(&self) -> Option<std::path::PathBuf> {
        non_empty(&self.global.ca_file)
    }

    /// Returns the first non-empty value of `--endpoints` and its older aliases, `--endpoint` and `--peers`.
    pub(crate) fn named_endpoints(&self) -> Option<&str> {
        let GlobalFlags { endpoints, endpoint, peers, .. } = &self.global;
        let given = [endpoints, endpoint, peers].into_iter().flatten();
        given.map(String::as_str).find(|urls| !urls.is_empty())
    }

    fn endpoints(&self) -> Result<Vec<Endpoint>, CommandFailure> {
        if self.global.discovery_srv.as_ref().is_some_and(|domain| !domain.is_empty()) {
            let what = "--discovery-srv is not supported; name the servers with --endpoints";
            return Err(CommandFailure::plain(what));
        }

        let urls = self.named_endpoints().unwrap_or(DEFAULT_ENDPOINTS);
        let endpoints: Result<_, _> = urls.split(',').map(Endpoint::parse_given).collect();
        endpoints.map_err(|why| {
            // A comma in a password splits its URL in two, and leaves a fragment without a scheme.
            if urls.contains('@') && urls.split(',').any(|url| !url.contains("://")) {
                CommandFailure::plain("--endpoints has an invalid URL; write a comma in a password as %2C")
            } else {
                CommandFailure::plain(why)
            }
        })
    }

    fn username(&self) -> Option<&str> {
        self.global.username.as_deref().filter(|username| !username.is_empty())
    }

    /// Returns the credentials if their password comes from the variables of etcdctl's v3 mode, which have
    /// the lowest precedence.
    fn credentials_in_variables(&self, endpoints: &[Endpoint]) -> Option<Credentials> {
        if self.username().is_none() && endpoints.iter().any(|endpoint| endpoint.user().is_some()) {
            return None;
        }
        let given = variable("ETCDCTL_USER")?;
        let (user, password) = match variable("ETCDCTL_PASSWORD") {
            Some(password) => (given, password),
            None => given.split_once(':').map(|(user, password)| (user.to_owned(), password.to_owned()))?,
        };
        self.username()
            .is_none_or(|name| name == user)
            .then_some(Credentials { user, password: Redacted(password) })
    }

    /// Returns the credentials from `--username`, from the first endpoint URL that contains any, or from variables. If
    /// `--username` lacks a password, prompts for it. `on_terminal` keeps that prompt out of stdout.
    fn credentials(
        &self,
        endpoints: &[Endpoint],
        on_terminal: bool,
    ) -> Result<Option<Credentials>, CommandFailure> {
        if let Some(credentials) = self.credentials_in_variables(endpoints) {
            return Ok(Some(credentials));
        }
        match self.username() {
            Some(username) if on_terminal && !username.contains(':') => {
                let password = prompt_password_on_terminal("Password: ").map_err(CommandFailure::plain)?;
                Ok(Some(Credentials { user: username.to_owned(), password: Redacted(password) }))
            }
            Some(username) => {
                let (user, password) =
                    user_and_password(username, "Password: ").map_err(CommandFailure::plain)?;
                Ok(Some(Credentials { user, password: Redacted(password) }))
            }
            None => Ok(endpoints.iter().find_map(Endpoint::user).cloned()),
        }
    }

    /// Adds the URLs of the members to the endpoints of `cluster`, and reports failures as etcdctl does.
    fn sync_endpoints(&self, cluster: &ClusterClient) -> Result<(), CommandFailure> {
        if self.global.debug {
            eprintln!("start to sync cluster using endpoints({})", cluster.endpoints(","));
        }
        match cluster.sync_endpoints(self.deadline()) {
            Err(error) if error.is_cluster_down() => {
                return Err(CommandFailure::client(&error, exit::BAD_CONNECTION));
            }
            // Other errors are ignored here, because the command's own request will report them.
            Err(_) | Ok(()) => {}
        }
        if self.global.debug {
            eprintln!("got endpoints({}) after sync", cluster.endpoints(","));
        }
        Ok(())
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns `HOST:PID`, which identifies this process in the history of edits and in the queue of a lock.
pub(crate) fn process_name() -> String {
    format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

/// Splits `USER:PASSWORD`. Prompts for the password if there is no colon.
pub(crate) fn user_and_password(text: &str, prompt: &str) -> io::Result<(String, String)> {
    match text.split_once(':') {
        Some((user, password)) => Ok((user.to_owned(), password.to_owned())),
        None => Ok((text.to_owned(), prompt_password(prompt)?)),
    }
}

/// Prompts for a password on the terminal, without echo. If stdin is not a terminal, the next line of stdin
/// is the password, and the prompt goes to stdout, as in etcdctl.
pub(crate) fn prompt_password(prompt: &str) -> io::Result<String> {
    if io::stdin().is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    let mut out = io::stdout();
    write!(out, "{prompt}")?;
    out.flush()?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    writeln!(out)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Like [`prompt_password`], but never writes to stdout. If stdin is exhausted, for example because `import`
/// has read its file from there, it prompts on the terminal.
fn prompt_password_on_terminal(prompt: &str) -> io::Result<String> {
    let mut line = String::new();
    if io::stdin().is_terminal() || io::stdin().lock().read_line(&mut line)? == 0 {
        return rpassword::prompt_password(prompt).map_err(|error| {
            let what = format!(
                "cannot ask for the password without a terminal ({error}); use --username USER:PASSWORD"
            );
            io::Error::new(error.kind(), what)
        });
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

/// Returns the bytes of the key argument, or etcdctl's error if it is missing.
pub(crate) fn key(key: Option<&OsString>) -> Result<&[u8], CommandFailure> {
    key.map(|key| key.as_encoded_bytes()).ok_or_else(|| CommandFailure::arguments("key required"))
}

/// Returns the value argument. If it is missing, the value is all of stdin, which must not be empty.
pub(crate) fn value(value: Option<&OsString>) -> Result<Vec<u8>, CommandFailure> {
    if let Some(value) = value {
        return Ok(value.as_encoded_bytes().to_vec());
    }
    let mut value = Vec::new();
    match io::stdin().lock().read_to_end(&mut value) {
        Ok(_) if !value.is_empty() => Ok(value),
        _ => Err(CommandFailure::arguments("value required")),
    }
}
