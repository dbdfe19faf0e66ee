//! The spellings of a bool.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use spinney::{Error, Store};

#[derive(Debug, PartialEq, Deserialize)]
struct Fields {
    flag: bool,
    list: Vec<bool>,
    optional: Option<bool>,
    text: String,
    untagged: Untagged,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Flag(bool),
    Number(u8),
    Text(String),
}

#[derive(Debug, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    fields: Fields,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Only(Fields),
}

/// Reads a directory in which each of the [`Fields`] contains `text`.
fn read<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let store = Store::in_memory();
    store.set("/app/kind", "Only")?;
    for path in ["flag", "list/0", "optional", "text", "untagged"] {
        store.set(format!("/app/{path}"), text)?;
    }
    store.get("/app")?.deserialize()
}

#[test]
fn the_usual_spellings_are_bools_only_where_the_type_asks_for_one() {
    let spellings = [
        (true, ["true", "True", "TRUE", "yes", "On", "1", " YES\n"]),
        (false, ["false", "False", "FALSE", "no", "Off", "0", " NO\n"]),
    ];
    for (flag, texts) in spellings {
        for text in texts {
            let untagged = match text {
                "true" | "false" => Untagged::Flag(flag),
                "1" | "0" => Untagged::Number(flag.into()),
                _ => Untagged::Text(text.to_owned()),
            };
            let expected =
                Fields { flag, list: vec![flag], optional: Some(flag), text: text.to_owned(), untagged };
            assert_eq!(read::<Fields>(text).unwrap(), expected);
            assert_eq!(read::<Flattened>(text).unwrap().fields, expected);
            assert_eq!(read::<Tagged>(text).unwrap(), Tagged::Only(expected));
        }
    }
}

/// Replicas of different versions compare their reasons, so these texts must not change.
#[test]
fn other_values_are_refused_with_the_reasons_of_earlier_versions() {
    for (error, reason) in [
        (read::<Fields>("2").unwrap_err(), "\"2\" is not true or false"),
        (read::<Fields>("").unwrap_err(), "the value is empty, not true or false"),
        (read::<Flattened>("2").unwrap_err(), "a number was found, but a boolean is needed"),
        (read::<Tagged>("ja").unwrap_err(), "text was found, but a boolean is needed"),
    ] {
        assert_eq!(error.to_string(), format!("cannot read /app/flag: {reason}"));
    }
}
