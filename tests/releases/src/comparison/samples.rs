//! Generates valid values for the types in `program/types.rs`. Each field has few possible values, so that an
//! update often leaves a field as it is.

use serde_json::{Value, json};
use spinney_current::internals::Random;
use spinney_releases::PartType::{self, *};

pub const PART_TYPES: [PartType; 14] = [
    Plain,
    FieldAliases,
    External,
    Internal,
    Adjacent,
    Untagged,
    FlattenedEnum,
    FlattenedMap,
    SecretEnum,
    VariantAliases,
    VariantList,
    VariantMap,
    FreeForm,
    Set,
];

pub fn sample(random: &mut Random, part: PartType) -> Value {
    match part {
        Plain => json!({
            "server": server(random),
            "backup": optional(random, server),
            "hosts": list(random, text),
            "limits": map(random, |random| json!(random.pick(&[0.5, 2.0, -1e21]))),
            "token": optional(random, text),
        }),
        FieldAliases => json!({
            *random.pick(&["max-workers", "threads"]): number(random),
            *random.pick(&["server", "upstream"]): optional(random, server),
        }),
        External => match random.below(7) {
            0 => json!("Off"),
            1 => json!({"Fixed": number(random)}),
            2 => json!({"Range": [number(random), number(random)]}),
            3 | 4 => json!({"Tcp": server(random)}),
            _ => json!({"Tls": address(random)}),
        },
        Internal => internal(random),
        Adjacent => match random.below(6) {
            0 => json!({"kind": "Off"}),
            1 => json!({"kind": "Fixed", "with": number(random)}),
            2 | 3 => json!({"kind": "Tcp", "with": server(random)}),
            _ => json!({"kind": "Tls", "with": address(random)}),
        },
        Untagged => match random.below(7) {
            0 => number(random),
            1 => text(random),
            2 => list(random, text),
            3 | 4 => json!({"path": text(random), "port": optional(random, number)}),
            _ => server(random),
        },
        FlattenedEnum => with(internal(random), "name", optional(random, text)),
        FlattenedMap => with(map(random, server), "name", optional(random, text)),
        SecretEnum => {
            let kind = *random.pick(&["Basic", "Bearer", "Guest"]);
            let token = if kind == "Guest" { optional(random, text) } else { text(random) };
            json!({"kind": kind, "token": token, "allow": optional(random, text)})
        }
        VariantAliases => with(server(random), "kind", *random.pick(&["Postgres", "pg", "Mysql", "my"])),
        VariantList => list(random, internal),
        VariantMap => map(random, internal),
        FreeForm => map(random, |random| match random.below(4) {
            0 => server(random),
            1 => list(random, number),
            _ => random.pick(&[json!(false), json!("false"), json!(1.5), json!("007"), json!("")]).clone(),
        }),
        Set => json!(random.shuffled(&["a", "b", "c", "d", "e"])[..random.index(6)]),
    }
}

fn internal(random: &mut Random) -> Value {
    let allow = optional(random, text);
    match random.below(9) {
        0 => json!({"kind": "Off"}),
        1 | 2 => with(server(random), "kind", "Tcp"),
        3 | 4 => with(with(address(random), "kind", "Tls"), "allow", allow),
        5 | 6 => json!({"kind": "Http", "allow": allow}),
        _ => json!({"kind": "Grpc", "allow": allow, "port": optional(random, number)}),
    }
}

fn server(random: &mut Random) -> Value {
    with(address(random), "tls", random.one_in(2))
}

fn address(random: &mut Random) -> Value {
    json!({"host": text(random), "port": optional(random, number)})
}

fn text(random: &mut Random) -> Value {
    json!(random.pick(&["a", "a", "a", "b", "b", "80"]))
}

fn number(random: &mut Random) -> Value {
    json!(random.pick(&[80, 80, 443]))
}

fn optional(random: &mut Random, value: fn(&mut Random) -> Value) -> Value {
    if random.one_in(3) { Value::Null } else { value(random) }
}

fn list(random: &mut Random, item: fn(&mut Random) -> Value) -> Value {
    (0..*random.pick(&[0, 1, 2, 2, 3])).map(|_| item(random)).collect()
}

fn map(random: &mut Random, entry: fn(&mut Random) -> Value) -> Value {
    let names = random.shuffled(&["x", "y", "z"]);
    names[..*random.pick(&[0, 1, 2, 2, 3])].iter().map(|name| (*name, entry(random))).collect()
}

fn with(mut object: Value, name: &str, value: impl Into<Value>) -> Value {
    object[name] = value.into();
    object
}
