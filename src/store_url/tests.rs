//! Tests of parsing and of the rules. `tests/mirror/store_url.rs` opens stores from URLs.

use std::time::Duration;

use super::url::{StoreUrl, url_options, variable_of};
use super::{UnclaimedStore, rules};
use crate::base::model::random::Random;
use crate::base::options::{self, StoreMode, ValueForm};
use crate::error::Error;
use crate::store::Store;

/// Completes and checks a URL as process 7 on the host `host` would, with all features.
fn checked(parsed: Result<StoreUrl, Error>) -> Result<StoreUrl, Error> {
    let mut url = parsed?;
    url.set_default_name(Some("host"), 7);
    rules::check(&url, |_| true)?;
    Ok(url)
}

fn from_text(text: &str) -> Result<StoreUrl, Error> {
    checked(StoreUrl::from_text(text))
}

/// Parses an environment that is written as in a shell: `A=1 B=2`.
fn from_variables(line: &str) -> Result<StoreUrl, Error> {
    let pairs = line.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    checked(StoreUrl::from_variables(&pairs.map(|(name, value)| (name.into(), value.into())).collect()))
}

fn message<T>(result: Result<T, Error>) -> String {
    result.map_or_else(|error| error.to_string(), |_| "accepted".to_owned())
}

#[test]
fn valid_urls_give_a_mode_a_target_and_a_name() {
    for (text, mode, target, name) in [
        ("memory:", StoreMode::Memory, "", None),
        (" memory://?name=a&\n", StoreMode::Memory, "", Some("a")),
        ("dir:data?serve=[::1]:1", StoreMode::Directory, "data", None),
        ("dir:///var/a%40b+c%3f", StoreMode::Directory, "/var/a@b+c?", None),
        (r"dir:C:\data", StoreMode::Directory, r"C:\data", None),
        ("member:d?peers=a=h:1, b=h:2 &name=b", StoreMode::Member, "d", Some("b")),
        ("member:d?peers=host=h:1&leave_on_stop=false", StoreMode::Member, "d", Some("host")),
        ("member:d?join=h:1&listen=h:2&voters=3&leave_on_stop=true", StoreMode::Member, "d", Some("host")),
        ("http://a:1/,unix:/s?prefixes=/a,/b", StoreMode::Mirror, "http://a:1/,unix:/s", Some("host-7")),
        ("https://[::1]?ca_file=ca&name=m", StoreMode::Mirror, "https://[::1]", Some("m")),
    ] {
        let url = from_text(text).unwrap();
        assert_eq!((url.mode, url.target.as_str(), url.text(options::NAME)), (mode, target, name), "{text}");
    }
}

#[test]
fn errors_name_the_invalid_part_and_suggest_a_fix() {
    for (text, expected) in [
        (" ", "is empty: write `dir:PATH`"),
        ("memory", "does not begin with a scheme: write"),
        ("/var/lib/web", "does not begin with a scheme"),
        ("localhost:2379", "does not begin with a scheme"),
        ("[::1]:2379", "does not begin with a scheme"),
        ("'dir:data'", "remove the quotes"),
        ("htp://a:1", "unknown scheme `htp:`: write"),
        ("memory:data", "has a path after `memory:`"),
        ("dir:", "names no directory"),
        ("dir://server", "has an address where"),
        ("dir:http://a:1", "has an address where"),
        ("member:a:1?join=b:1", "has an address where"),
        ("dir:$(DATA)", "nothing has expanded"),
        ("dir:~/data", "nothing has expanded"),
        ("dir:%S/web", "invalid escape"),
        ("dir:%ff", "invalid escape"),
        ("dir:d&join=a:1", "before any `?`"),
        ("dir:d?join=a:1", "`join` does not apply to `dir:PATH`: remove it, or use `member:PATH`"),
        ("dir:d?name=a?join=a:1", "separate options by `&`"),
        ("dir:d?name=a&name=a", "`name` is already set"),
        ("dir:d?name=", "`name` is empty"),
        ("dir:d?name=a/b", "must be a name such as"),
        ("dir:d?serve=2379", "`serve` must be HOST:PORT"),
        ("dir:d?xyzzy=1", "`xyzzy`: the options of `dir:PATH` are name, "),
        ("dir:d?body_bytes=1M", "needs `serve`"),
        ("http://a:1?log_bytes=1G", "does not apply to a mirror"),
        ("dir:d?cert_file=c&key_file=k", "needs `serve`"),
        ("dir:d?serve=a:1&ca_file=c", "needs `cert_file`"),
        ("dir:d?key_file=-----BEGIN PRIVATE KEY", "not its content"),
        ("member:d?listen=a:1", "does not say where the cluster is"),
        ("member:d?durability=process", "does not apply to `member:PATH`"),
        ("dir:d?sevre=a:1", "`sevre`: did you mean `serve`?"),
        ("member:d?peer=a=a:1", "`peer`: did you mean `peers`?"),
        ("member:d?secret-file=s", "`secret-file`: did you mean `secret_file`?"),
        ("member:d?peers=a:1,b:1", "must be a list of NAME=HOST:PORT"),
        ("member:d?peers=a=h:1,b=h:2", "one of the names in `peers` (a, b)"),
        ("member:d?peers=a=h:1,a=h:2&name=a", "repeats a name or an address at position 2"),
        ("member:d?peers=a=h:1,b=h:1&name=a", "repeats a name or an address at position 2"),
        ("member:d?peers=a=h:1&join=h:2", "`join` cannot be combined with `peers`"),
        ("member:d?peers=a=h:1&leave_on_stop=true", "needs `join`"),
        ("member:d?join=h:1", "needs `listen`"),
        ("member:d?join=h:1&listen=h:2&leave_on_stop=true", "needs `voters`"),
        ("member:d?leave_on_stop", "write `leave_on_stop=true`"),
        ("member:d?leave_on_stop=ture", "must be `true` or `false`"),
        ("member:d?voters=three", "must be a number"),
        ("member:d?wait=0", "above zero"),
        ("member:d?wait=30", "such as `30s`"),
        ("member:d?secret=s", "SPINNEY_STORE_SECRET"),
        ("http://a:1,b:1", "invalid server at position 2"),
        ("http://a:1/app", "invalid server at position 1"),
        ("http://u:p@a:1", "takes no password"),
        ("http://a:1?serve=a:2", "does not apply to a mirror"),
        ("http://a:1?user=u", "needs `password_file` or `password`"),
        ("http://a:1?ca_file=c", "write `https://HOST:PORT`"),
        ("https://a:1", "`ca_file` is missing"),
        ("https://a:1,http://b:1?ca_file=c", "mixes `http:` and `https:`"),
        (&"x".repeat(70_000), "is longer than 65536 bytes"),
    ] {
        let message = message(from_text(text));
        assert!(message.contains(expected), "{text}: {message}");
    }
}

#[test]
fn variables_set_options_literally_and_those_of_others_are_ignored() {
    let url = from_variables(
        "SPINNEY_STORE=http://a:1?user=u SPINNEY_STORE_PASSWORD=%40&=@ SPINNEY_USER=u SPINNEY_LOCK_TOKEN=1 \
         SPINNEY_HISTORY=h SPINNEY_FILE=f SPINNEY_VERIFY=1 SPINNEY_SEEDS=1 SPINNEY=p SPINNEY_PORT=1 SPINNEY_SERVICE_HOST=h \
         SPINNEY_STORE_PORT_2379_TCP=t SPINNEY_STORE_SERVICE_HOST=h ETCD_NAME=n ETCDCTL_ENDPOINTS=e",
    );
    assert_eq!(url.unwrap().text(options::PASSWORD), Some("%40&=@"));
}

#[test]
fn invalid_variables_are_refused() {
    for (line, expected) in [
        ("", "`SPINNEY_STORE` is not set in the environment: write"),
        ("SPINNEY_STORE=", "`SPINNEY_STORE` is empty: write"),
        ("SPINEY_STORE=memory:", "SPINEY_STORE: did you mean SPINNEY_STORE?"),
        ("SPINNEY_STORE=memory: SPINNEY_STORE_NAEM=a", "did you mean SPINNEY_STORE_NAME?"),
        ("SPINNEY_STORE=memory: spinney_store_name=a", "did you mean SPINNEY_STORE_NAME?"),
        ("SPINNEY_STORE=dir:d SPINNEY_JOIN=a:1", "did you mean SPINNEY_STORE_JOIN?"),
        ("SPINNEY_STORE=dir:d SPINNEY_STORE_XYZZY=1", "SPINNEY_STORE_XYZZY: remove it"),
        ("SPINNEY_STORE=dir:d SPINNEY_STORE_JOIN=a:1", "(from SPINNEY_STORE_JOIN) does not apply"),
        ("SPINNEY_STORE=dir:d SPINNEY_STORE_NAME=", "(from SPINNEY_STORE_NAME) is empty"),
        ("SPINNEY_STORE=dir:d?name=a SPINNEY_STORE_NAME=b", "is already set in the URL"),
        ("SPINNEY_STORE=http://a SPINNEY_STORE_PASSWORD=p", "needs `user`"),
        ("SPINNEY_STORE=member:d?secret_file=f SPINNEY_STORE_SECRET=s", "cannot be combined"),
    ] {
        let message = message(from_variables(line));
        assert!(message.contains(expected), "{line}: {message}");
    }
}

#[test]
fn each_option_can_be_set_in_the_url_and_by_its_variable() {
    for option in url_options() {
        let (good, bad) = option.form.examples();
        let (name, variable) = (option.name, variable_of(option.name));
        for mode in option.modes {
            let location = match mode {
                StoreMode::Memory => "memory:",
                StoreMode::Directory => "dir:d",
                StoreMode::Member => "member:d",
                StoreMode::Mirror => "http://h:1",
            };
            let in_url = |value| StoreUrl::from_text(&format!("{location}?{name}={value}"));
            let by_variable = |value| {
                let pairs = [("SPINNEY_STORE", location), (variable.as_str(), value)];
                StoreUrl::from_variables(&pairs.map(|(name, value)| (name.into(), value.into())).into())
            };

            assert_eq!(by_variable(good).unwrap().text(option), Some(good));
            if option.form != ValueForm::Secret {
                assert_eq!(in_url(good).unwrap().text(option), Some(good));
            }
            if let Some(bad) = bad {
                assert!(message(in_url(bad)).starts_with(&format!("option `{name}` must be ")), "{name}");
                assert!(message(by_variable(bad)).contains(&format!("(from {variable}) must be ")), "{name}");
            }
        }
    }
}

#[test]
#[cfg(feature = "cluster")]
fn durability_and_the_options_of_raft_have_the_effect_of_their_methods() {
    let second = Duration::from_secs(1);
    let plain = Store::builder;
    for (text, expected) in [
        ("dir:d?durability=process", plain().durability(crate::Durability::Process)),
        ("member:d?heartbeat=1s", plain().heartbeat(second)),
        ("member:d?election_timeout=1s", plain().election_timeout(second, 2 * second)),
        ("member:d?forget_after=1s", plain().forget_after(second)),
        ("member:d?learner=true", plain().learner()),
        ("member:d?leader_leases=true", plain().leader_leases()),
        ("member:d?allow_insecure_peers=true", plain().allow_insecure_peers()),
    ] {
        let builder = format!("{:?}", super::builder(&StoreUrl::from_text(text).unwrap()));
        assert_eq!(builder, format!("{expected:?}"), "{text}");
        assert_ne!(builder, format!("{:?}", plain()), "{text}");
    }
}

#[test]
fn each_limit_in_a_url_has_the_effect_of_its_method() {
    let plain = Store::builder;
    for (option, by_method) in [
        ("key_bytes=7K", plain().key_bytes(7 << 10)),
        ("value_bytes=7K", plain().value_bytes(7 << 10)),
        ("transaction_bytes=7K", plain().transaction_bytes(7 << 10)),
        ("tree_bytes=7K", plain().tree_bytes(7 << 10)),
        ("log_bytes=7K", plain().log_bytes(7 << 10)),
        ("segment_bytes=7K", plain().segment_bytes(7 << 10)),
        ("queue_bytes=7K", plain().queue_bytes(7 << 10)),
        ("history=7", plain().history(7)),
        ("history_bytes=7K", plain().history_bytes(7 << 10)),
        ("edits=7", plain().edits(7)),
    ] {
        let by_url = format!("{:?}", super::builder(&from_text(&format!("memory:?{option}")).unwrap()));
        assert_eq!(by_url, format!("{by_method:?}"), "{option}");
        assert_ne!(by_url, format!("{:?}", plain()), "{option}");
    }
}

#[test]
fn an_error_of_the_builder_names_the_variable_that_has_caused_it() {
    let opened =
        super::open_on_thread(from_variables("SPINNEY_STORE=memory: SPINNEY_STORE_KEY_BYTES=0")).wait();
    assert!(matches!(opened, Err(Error::InvalidSetting { setting: "key_bytes", .. })));
    assert_eq!(message(opened), "option `key_bytes` (from SPINNEY_STORE_KEY_BYTES) must be at least 1");
}

#[test]
fn a_missing_feature_is_named() {
    for (text, missing) in [
        ("member:d?peers=host=h:1", "cluster"),
        ("member:d?peers=host=h:1&peer_auto_tls=true", "tls"),
        ("member:d?peers=host=h:1&peer_cert_file=c&peer_key_file=k&peer_ca_file=a", "tls"),
        ("memory:?serve=h:1", "http"),
        ("memory:?serve=h:1&cert_file=c&key_file=k", "tls"),
        ("unix:/s", "connect"),
        ("https://h?ca_file=c", "connect-tls"),
    ] {
        let message = message(rules::check(&from_text(text).unwrap(), |feature| feature != missing));
        assert!(message.contains(&format!("enable the feature `{missing}`")), "{text}: {message}");
    }
}

#[test]
fn no_single_typo_turns_a_cluster_into_a_local_store() {
    for text in ["member:data?join=h:1&listen=h:2", "http://h:1?cache=dir"] {
        let mode = from_text(text).unwrap().mode;
        for position in 0..text.len() {
            let before = &text[..position];
            let after = &text[position + 1..];
            let replaced = (' '..='~').map(|typo| format!("{before}{typo}{after}"));
            for typed in replaced.chain([before.to_owned(), format!("{before}{after}")]) {
                let Ok(url) = from_text(&typed) else { continue };
                assert!(
                    url.mode == mode && (mode == StoreMode::Mirror || url.is_set(options::JOIN)),
                    "{typed}"
                );
            }
        }
    }
}

#[test]
fn no_error_shows_a_part_of_a_password() {
    const MARK: &str = "Zq7x";
    const SEPARATORS: &[&str] = &["", "@", ":", "/", "?", "&", "=", ",", "%", "#", "://", "é", "\""];
    const URLS: &[&str] = &["http://h:1", "https://h", "htp://h", "h:1", "dir:d", "member:d", "unix:/s", ""];
    // Each line is the value of `SPINNEY_STORE`, followed by other variables.
    const PLACES: &[&str] = &[
        "http://web:PASS@h:1",
        "web:PASS@URL",
        "URL,http://web:PASS@h:1",
        "URL?join=web:PASS@h:1",
        "URL?user=web&password=PASS",
        "URL?user=web:PASS",
        "URL?pasword=PASS",
        "URL?password:PASS",
        "URL?passwordPASS",
        "URL?secret=PASS&name=a",
        "URL&password=PASS",
        "URL?cache=c;password=PASS",
        "URL?peers=a=h:1?secret=PASS",
        "URL SPINNEY_STORE_PASSWORD=PASS",
        "URL SPINNEY_STORE_PASWORD=PASS",
        "URL SPINNEY_STORE_SECRET=PASS",
        "URL SPINNEY_STORE_USER=web:PASS",
        "URL?user=web SPINNEY_STORE_PASSWORD_FILE=PASS",
    ];

    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = variable("SPINNEY_SEED").unwrap_or(0);
    for seed in first..first + variable("SPINNEY_SEEDS").unwrap_or(2000) {
        let mut random = Random::new(seed);
        let mut pick = |all: &[&'static str]| all[random.next_u64() as usize % all.len()];
        let password = [MARK, pick(SEPARATORS), MARK, pick(SEPARATORS), MARK].concat();
        let place = pick(PLACES).replace("URL", pick(URLS));
        let (before, after) = place.rsplit_once("PASS").unwrap();
        let line = format!("SPINNEY_STORE={before}{password}{after}");

        let read = from_variables(&line).and_then(|url| url.read_secret(options::PASSWORD_FILE));
        let Err(error) = read else { panic!("seed {seed}: {line} was accepted") };
        let shown = format!("{error} {error:#} {error:?} {error:#?}");
        assert!(!shown.contains(MARK), "seed {seed}: {line}: {shown}");
    }
}

#[test]
fn the_surface_is_as_listed() {
    let describe = |option: options::StoreOption| {
        let kinds: Vec<_> = option.modes.iter().map(|mode| format!("{mode:?}").to_lowercase()).collect();
        format!("{} {}", option.name, kinds.join(","))
    };
    let heading = "The options of a store URL, each with the kinds of store that take it.";
    crate::test_surface::compare("url_options.txt", heading, url_options().map(describe).collect());
}

/// The deployment guide, followed by its units and manifests.
const DEPLOYMENT: &str = concat!(
    include_str!("../../docs/operations/deployment.md"),
    include_str!("../../examples/deploy/systemd/web.service"),
    include_str!("../../examples/deploy/systemd/spinney.service"),
    include_str!("../../examples/deploy/kubernetes/standalone.yaml"),
    include_str!("../../examples/deploy/kubernetes/members.yaml"),
    include_str!("../../examples/deploy/kubernetes/mirrors.yaml"),
);

#[test]
fn the_urls_in_the_deployment_guide_are_valid() {
    let mut count = 0;
    for line in DEPLOYMENT.lines() {
        let in_manifest =
            line.split_once("SPINNEY_STORE, value: \"").map(|(_, url)| url.trim_end_matches("\"}"));
        if let Some(text) = in_manifest.or(line.strip_prefix("SPINNEY_STORE=")) {
            assert_eq!(message(StoreUrl::from_text(text)), "accepted", "{text}");
            count += 1;
        }
    }
    assert_eq!(count, 6, "three ways, each with systemd and Kubernetes");
}

#[test]
fn the_deployment_guide_restarts_after_sighup_and_follows_its_sizing_rule() {
    let count = |text: &str| DEPLOYMENT.matches(text).count();
    assert_eq!(count("\nRestartForceExitStatus=SIGHUP"), count("[Service]"));

    let gibibytes = 1 + 7 * (options::TREE_BYTES.default_number::<usize>() >> 30);
    assert_eq!(count(&format!("storage: {gibibytes}Gi")), count("volumeClaimTemplates"));
}

#[test]
fn a_store_is_shut_down_only_if_nobody_claims_it() {
    let store = UnclaimedStore(Some(Store::in_memory())).claim();
    store.set("/a", 1).unwrap();

    // Another handle remains, so only a shutdown can end the watch.
    let watch = store.watch("/b").start().unwrap();
    drop(UnclaimedStore(Some(store.clone())));
    assert!(watch.recv_timeout(Duration::from_secs(60)).unwrap_err().is_disconnected());
}

#[test]
#[cfg(all(windows, feature = "http"))]
fn a_unix_socket_is_refused_on_windows() {
    let error = crate::Store::open_url("memory:?serve=unix:api.sock").wait().unwrap_err();
    assert!(error.to_string().contains("cannot be a Unix socket on this system"), "{error}");
}
