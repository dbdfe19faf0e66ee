//! Ways in which programs write and replace the file of settings.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use spinney::Store;
use spinney::settings::Live;
use tempfile::TempDir;

use crate::support::{directory, wait_until};

type Rates = Live<BTreeMap<String, u32>>;

/// Starts settings with the file `app/conf/rates`. As in TOML or YAML, its beginning is often valid, too.
fn started() -> (TempDir, PathBuf, Store, Rates) {
    let data = directory();
    let path = data.path().join("app/conf/rates");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, "rate=1").unwrap();
    let parse = |text: &str| {
        let pair = |line: &str| line.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        text.lines().map(|line| pair(line).ok_or("a line has no =")).collect::<Result<BTreeMap<_, _>, _>>()
    };
    let store = Store::in_memory();
    let rates = store.settings("/app").file(&path, parse).start().wait().unwrap();
    (data, path, store, rates)
}

fn wait_for(rates: &Rates, rate: u32) {
    wait_until(format_args!("the rate is {rate}"), || {
        rates.load().get("rate") == Some(&rate) && rates.problem().is_none()
    });
}

#[cfg(target_os = "linux")]
#[test]
fn a_file_is_not_applied_until_its_writer_has_closed_it() {
    use std::io::Write;

    // One writer truncates the file, and the other one creates it.
    std::thread::scope(|scope| {
        for (is_new, beginning, rest) in
            [(false, "", "rate=200"), (false, "rate=2", "00"), (true, "", "rate=200")]
        {
            scope.spawn(move || {
                let (_data, path, _store, rates) = started();
                if is_new {
                    fs::remove_file(&path).unwrap();
                }
                let mut file = fs::File::create(&path).unwrap();
                file.write_all(beginning.as_bytes()).unwrap();
                wait_until("the writer is a problem", || rates.problem().is_some());
                assert_eq!(rates.load().get("rate"), Some(&1));
                file.write_all(rest.as_bytes()).unwrap();
                drop(file);
                wait_for(&rates, 200);
            });
        }
    });
}

#[test]
fn a_file_is_followed_after_its_directories_were_replaced() {
    let (data, path, _store, rates) = started();
    let write = |rate: u32| {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("rate={rate}")).unwrap();
        wait_for(&rates, rate);
    };
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    write(2);
    write(3);
    fs::rename(data.path().join("app"), data.path().join("old")).unwrap();
    wait_until("the file is missed", || rates.problem().is_some());
    write(4);
    write(5);
}

#[cfg(target_os = "linux")]
#[test]
fn a_file_is_followed_through_a_hard_link() {
    let (data, path, _store, rates) = started();
    let link = data.path().join("link");
    fs::hard_link(&path, &link).unwrap();
    for rate in [2, 3] {
        fs::write(&link, format!("rate={rate}")).unwrap();
        wait_for(&rates, rate);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_writer_of_a_replaced_file_does_not_block_the_new_file() {
    use std::io::Write;
    use std::path::Path;

    /// Each function puts `draft` in the place of `path`.
    const REPLACEMENTS: [fn(&Path, &Path); 3] = [
        |draft, path| fs::rename(draft, path).unwrap(),
        |draft, path| {
            fs::rename(path, path.with_extension("old")).unwrap();
            fs::rename(draft, path).unwrap();
        },
        |draft, path| {
            let conf = path.parent().unwrap();
            fs::rename(conf, conf.with_extension("old")).unwrap();
            fs::create_dir(conf).unwrap();
            fs::rename(draft, path).unwrap();
        },
    ];
    for replace in REPLACEMENTS {
        let (data, path, _store, rates) = started();
        let draft = data.path().join("draft");
        fs::write(&draft, "rate=2").unwrap();

        let mut writer = fs::File::options().append(true).open(&path).unwrap();
        writer.write_all(b"0").unwrap();
        replace(&draft, &path);
        writer.write_all(b"0").unwrap();
        wait_for(&rates, 2);
    }
}
