//! Interprets the flags of etcd that affect the client API, such as `--max-txn-ops`.

use std::time::Duration;

use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::version::{TLS12, TLS13};

use crate::cli::args::{ClientFlags, values};
use crate::http::Limits;

/// Lifetime of a token with `--auth-token=jwt` and no option `ttl`, as in etcd.
const JWT_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// The supported TLS versions with their names in etcd's flags, oldest first.
static TLS_VERSIONS: [(&str, &SupportedProtocolVersion); 2] = [("TLS1.2", &TLS12), ("TLS1.3", &TLS13)];

/// The configuration that results from [`ClientFlags`].
#[derive(Default)]
pub(super) struct ClientOptions {
    pub(super) limits: Limits,
    /// Value of `--quota-backend-bytes`.
    pub(super) quota_bytes: Option<u64>,
    pub(super) tls_versions: Vec<&'static SupportedProtocolVersion>,
    /// A line for the log about each value that takes effect only in part.
    pub(super) warnings: Vec<String>,
}

impl ClientOptions {
    pub(super) fn from_flags(flags: &ClientFlags) -> Result<Self, String> {
        let mut options = Self::default();
        options.limits.v3_allows_json = flags.enable_grpc_gateway;
        options.limits.allows_v2 = flags.enable_v2;
        options.read_sizes(flags)?;
        options.read_progress_interval(flags)?;
        options.read_tokens(flags)?;
        options.read_tls_versions(flags)?;
        Ok(options)
    }

    fn read_sizes(&mut self, flags: &ClientFlags) -> Result<(), String> {
        if let Some(count) = count("max-txn-ops", &flags.max_txn_ops)? {
            self.limits.v3_txn_ops = count;
        }
        if let Some(count) = count("max-concurrent-streams", &flags.max_concurrent_streams)? {
            self.limits.streams = count;
        }
        self.limits.v3_write_bytes = count("max-request-bytes", &flags.max_request_bytes)?;

        // In etcd, a negative quota means that there is no limit.
        let quota = count::<i64>("quota-backend-bytes", &flags.quota_backend_bytes)?;
        self.quota_bytes = quota.map(|bytes| if bytes < 0 { i64::MAX } else { bytes }.cast_unsigned());
        Ok(())
    }

    fn read_progress_interval(&mut self, flags: &ClientFlags) -> Result<(), String> {
        // etcd's config file gives a duration as a number of nanoseconds.
        let parse =
            |text: &str| text.parse().map(Duration::from_nanos).or_else(|_| values::duration(text)).ok();
        for (flag, value) in [
            (
                "experimental-watch-progress-notify-interval",
                &flags.experimental_watch_progress_notify_interval,
            ),
            ("watch-progress-notify-interval", &flags.watch_progress_notify_interval),
        ] {
            if let Some(interval) = parse_flag(flag, value, "a duration such as 5s", parse)?
                && !interval.is_zero()
            {
                self.limits.v3_progress_interval = interval;
            }
        }
        Ok(())
    }

    fn read_tokens(&mut self, flags: &ClientFlags) -> Result<(), String> {
        let is_simple = flags.auth_token.as_deref().and_then(|text| text.split(',').next()) == Some("simple");
        let expected = "simple, or jwt with options such as ttl=10m";
        let seconds = |text: &str| u64::try_from(values::integer(text).ok()?).ok();
        if !is_simple
            && let Some(lifetime) = parse_flag("auth-token", &flags.auth_token, expected, jwt_lifetime)?
        {
            self.limits.v3_token_lifetime = lifetime;
            self.limits.v3_extends_tokens = false;
            let warning = "only the ttl of --auth-token is obeyed: the server issues and accepts its own tokens, which are not JWTs";
            self.warnings.push(warning.to_owned());
        } else if let Some(seconds @ 1..) =
            parse_flag("auth-token-ttl", &flags.auth_token_ttl, "a number of seconds", seconds)?
        {
            self.limits.v3_token_lifetime = Duration::from_secs(seconds);
        }
        Ok(())
    }

    fn read_tls_versions(&mut self, flags: &ClientFlags) -> Result<(), String> {
        let position = |text: &str| TLS_VERSIONS.iter().position(|(name, _)| *name == text);
        // A minimum below the oldest supported version is always met.
        let minimum = |text: &str| if matches!(text, "TLS1.0" | "TLS1.1") { Some(0) } else { position(text) };
        let oldest =
            parse_flag("tls-min-version", &flags.tls_min_version, "TLS1.2 or TLS1.3", minimum)?.unwrap_or(0);

        let expected = "TLS1.2 or TLS1.3, and at least --tls-min-version";
        let not_older = |text: &str| position(text).filter(|newest| *newest >= oldest);
        let newest = parse_flag("tls-max-version", &flags.tls_max_version, expected, not_older)?;
        let newest = newest.unwrap_or(TLS_VERSIONS.len() - 1);
        self.tls_versions = TLS_VERSIONS[oldest..=newest].iter().map(|(_, version)| *version).collect();
        Ok(())
    }
}

/// Parses the number in a flag. Zero stands for the default, so it also yields `None`.
fn count<T: TryFrom<i64> + Default + PartialEq>(
    flag: &str,
    value: &Option<String>,
) -> Result<Option<T>, String> {
    let number =
        parse_flag(flag, value, "a positive number", |text| T::try_from(values::integer(text).ok()?).ok())?;
    Ok(number.filter(|number| *number != T::default()))
}

/// Parses the value of a flag, if it is set. The error says what is `expected`.
fn parse_flag<T>(
    flag: &str,
    value: &Option<String>,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let given = value.as_deref().filter(|text| !text.is_empty());
    given
        .map(|text| parse(text).ok_or_else(|| format!("the value of --{flag} should be {expected}")))
        .transpose()
}

/// Returns the lifetime of tokens from a value such as `jwt,sign-method=RS256,ttl=10m`.
fn jwt_lifetime(text: &str) -> Option<Duration> {
    let mut options = text.split(',');
    if options.next() != Some("jwt") {
        return None;
    }
    let ttl = options.find_map(|option| option.strip_prefix("ttl=")).filter(|ttl| !ttl.is_empty());
    let lifetime = values::duration(ttl.unwrap_or("0")).ok()?;
    Some(if lifetime.is_zero() { JWT_LIFETIME } else { lifetime })
}
