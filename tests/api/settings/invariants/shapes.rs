//! Types with each feature of serde that settings use, and their random values and edits.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::settings::Secret;

use crate::support::Random;

/// Beginning of the text of each secret.
pub(super) const SECRET: &str = "hunter";

/// Strings that could be parsed as another type.
pub(super) const TEXTS: [&str; 11] =
    ["", "80", "70000", "1.5", "true", "30s", "[::1]:81", "[1]", "all", " 7", "ä b"];

/// Keys of maps: some are encoded, some are those of a list, and some are fields of [`Port::Range`].
const KEYS: [&str; 8] = ["web", "free", "0", "1", "from", "to", "50%", "a/b"];

/// Type with random values and edits.
pub(super) trait Shape: Sized {
    fn random(random: &mut Random) -> Self;

    /// Changes one part.
    fn edit(&mut self, random: &mut Random) {
        *self = Self::random(random);
    }

    /// Whether the manual promises that the value is read as it was written.
    fn is_expressible(&self) -> bool {
        true
    }
}

pub(super) fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[place(random, all.len())]
}

pub(super) fn place(random: &mut Random, count: usize) -> usize {
    random.below(count as u64) as usize
}

macro_rules! values {
    ($($type:ty: $all:expr;)*) => {$(
        impl Shape for $type {
            fn random(random: &mut Random) -> Self {
                pick(random, &$all).into()
            }
        }
    )*};
}

values! {
    bool: [false, true];
    u16: [0_u16, 1, 80, u16::MAX];
    i64: [0, -1, 80, i64::MIN];
    f32: [0.0_f32, 1.0, -1.5, 1e30];
    String: TEXTS;
    Duration: [Duration::ZERO, Duration::from_millis(1_500), Duration::from_secs(30)];
}

impl Shape for Secret<String> {
    fn random(random: &mut Random) -> Self {
        Self::new(format!("{SECRET}{:016x}", random.next_u64()))
    }
}

impl<T: Shape> Shape for Option<T> {
    fn random(random: &mut Random) -> Self {
        (!random.one_in(4)).then(|| T::random(random))
    }

    fn edit(&mut self, random: &mut Random) {
        match self {
            Some(value) if random.one_in(2) => value.edit(random),
            Some(_) => *self = None,
            None => *self = Some(T::random(random)),
        }
    }

    fn is_expressible(&self) -> bool {
        self.iter().all(T::is_expressible)
    }
}

impl<T: Shape> Shape for Vec<T> {
    fn random(random: &mut Random) -> Self {
        // With more than 10 items, their names sort differently than their numbers.
        let count = if random.one_in(30) { 11 } else { random.below(4) };
        (0..count).map(|_| T::random(random)).collect()
    }

    fn edit(&mut self, random: &mut Random) {
        let (at, count) = (place(random, self.len() + 1), self.len());
        match random.below(6) {
            0 => self.clear(),
            _ if at == count => self.insert(place(random, count + 1), T::random(random)),
            1 => drop(self.remove(at)),
            2 => self.swap(at, place(random, count)),
            _ => self[at].edit(random),
        }
    }

    fn is_expressible(&self) -> bool {
        self.iter().all(T::is_expressible)
    }
}

impl<T: Shape> Shape for BTreeMap<String, T> {
    fn random(random: &mut Random) -> Self {
        (0..random.below(4)).map(|_| (pick(random, &KEYS).to_owned(), T::random(random))).collect()
    }

    fn edit(&mut self, random: &mut Random) {
        let known = self.keys().nth(place(random, self.len() + 1)).cloned();
        let key = known.unwrap_or_else(|| pick(random, &KEYS).to_owned());
        match self.get_mut(&key) {
            Some(value) if random.one_in(2) => value.edit(random),
            Some(_) => drop(self.remove(&key)),
            None => drop(self.insert(key, T::random(random))),
        }
    }

    fn is_expressible(&self) -> bool {
        self.values().all(T::is_expressible)
    }
}

/// Set with an order of its own, which is the same in each run.
type Set<T> = HashSet<T, BuildHasherDefault<DefaultHasher>>;

impl<T: Shape + Eq + Hash> Shape for Set<T> {
    fn random(random: &mut Random) -> Self {
        Vec::random(random).into_iter().collect()
    }

    fn edit(&mut self, random: &mut Random) {
        let item = T::random(random);
        if !self.remove(&item) {
            self.insert(item);
        }
    }
}

impl<T: Shape> Shape for (u16, T) {
    fn random(random: &mut Random) -> Self {
        (Shape::random(random), Shape::random(random))
    }
}

/// Implements [`Shape`] for a struct, whose edits change one of the listed fields.
macro_rules! fields {
    ($type:ident { $($field:ident)* } $(, $fixed:ident)? $(if $condition:expr)?) => {
        impl Shape for $type {
            fn random(random: &mut Random) -> Self {
                Self { $($field: Shape::random(random),)* $($fixed: random.next_u64())? }
            }

            fn edit(&mut self, random: &mut Random) {
                let edits: &[fn(&mut Self, &mut Random)] = &[$(|value, random| value.$field.edit(random)),*];
                pick(random, edits)(self, random);
            }

            fn is_expressible(&self) -> bool {
                $(self.$field.is_expressible())&&* $(&& $condition(self))?
            }
        }
    };
}

/// Implements [`Shape`] for an enum. `$any` in a variant is a random value.
macro_rules! variants {
    ($type:ident, $any:ident: $($variant:expr),* $(; $($method:tt)*)?) => {
        impl Shape for $type {
            fn random(random: &mut Random) -> Self {
                macro_rules! $any {
                    () => { Shape::random(random) };
                }
                let mut left = place(random, [$(stringify!($variant)),*].len()) + 1;
                $(
                    left -= 1;
                    if left == 0 {
                        return $variant;
                    }
                )*
                unreachable!("one variant was chosen")
            }

            $($($method)*)?
        }
    };
}

/// Struct without a buffer of serde. Each field has a default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    name: String,
    offset: i64,
    ratio: f32,
    timeout: Duration,
    #[serde(rename = "requireTlsNow")]
    require_tls: bool,
    #[serde(rename = "log-level")]
    log_level: String,
    #[serde(alias = "proxy_url")]
    proxy: Option<String>,
    keep_days: Option<u16>,
    nested: Option<Option<u16>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    origins: Vec<String>,
    limits: BTreeMap<String, u16>,
    backends: Vec<Backend>,
    named: BTreeMap<String, Backend>,
    #[serde(alias = "db")]
    database: Database,
    storage: Storage,
    auth: Auth,
    retry: Retry,
    ports: BTreeMap<String, Port>,
    pair: (u16, String),
    tags: Set<String>,
    links: Set<(u16, u16)>,
    grid: Vec<Vec<u16>>,
}

/// Names of fields with their aliases, and another spelling of a key.
pub(super) const FORMER_NAMES: [(&str, &str); 4] =
    [("proxy", "proxy_url"), ("database", "db"), ("weight", "share"), ("50%25", "50%")];

impl Default for Fields {
    fn default() -> Self {
        Self {
            name: String::new(),
            offset: 0,
            ratio: 1.0,
            timeout: Duration::from_secs(30),
            require_tls: false,
            log_level: "all".to_owned(),
            proxy: None,
            keep_days: Some(80),
            nested: None,
            origins: vec!["*".to_owned()],
            limits: BTreeMap::from([("free".to_owned(), 1)]),
            backends: Vec::new(),
            named: BTreeMap::new(),
            database: Database { user: "all".to_owned(), password: None, pool: 80 },
            storage: Storage::Memory,
            auth: Auth::Open,
            retry: Retry::Never,
            ports: BTreeMap::new(),
            pair: (0, String::new()),
            tags: Set::default(),
            links: Set::default(),
            grid: Vec::new(),
        }
    }
}

fields! {
    Fields {
        name offset ratio timeout require_tls log_level proxy keep_days nested origins limits backends named database
        storage auth retry ports pair tags links grid
    }
    if |all: &Fields| all.keep_days.is_some() && all.nested != Some(None) && !all.origins.is_empty()
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Backend {
    /// No edit changes the id, so it tells which item a stored key belongs to.
    id: u64,
    host: String,
    #[serde(default, alias = "share")]
    weight: u16,
    password: Option<Secret<String>>,
    paths: Vec<String>,
}

fields!(Backend { host weight password paths }, id);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Database {
    user: String,
    password: Option<Secret<String>>,
    #[serde(default)]
    pool: u16,
}

fields!(Database { user password pool });

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Storage {
    Memory,
    Disk { path: String },
    Bucket { name: String, key: Secret<String> },
    Shards(u16, u16),
}

variants!(Storage, any:
    Self::Memory, Self::Disk { path: any!() }, Self::Bucket { name: any!(), key: any!() }, Self::Shards(any!(), any!())
);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "Kind", rename_all_fields = "kebab-case")]
enum Auth {
    Open,
    Token { api_token: Secret<String> },
    Basic { users: Vec<String>, max_tries: u16 },
    Mutual { max_tries: u16, roots: BTreeMap<String, String> },
}

variants!(Auth, any:
    Self::Open,
    Self::Token { api_token: any!() },
    Self::Basic { users: any!(), max_tries: any!() },
    Self::Mutual { max_tries: any!(), roots: any!() }
);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "with")]
enum Retry {
    Never,
    Fixed(Duration),
    Steps(Vec<u16>),
    Backoff { first: Duration, factor: f32 },
}

variants!(Retry, any:
    Self::Never, Self::Fixed(any!()), Self::Steps(any!()), Self::Backoff { first: any!(), factor: any!() }
);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Port {
    Off,
    Number(u16),
    Flag(bool),
    Name(String),
    Names(Vec<String>),
    Range { from: u16, to: u16 },
    Labels(BTreeMap<String, String>),
}

variants!(Port, any:
    Self::Off,
    Self::Number(any!()),
    Self::Flag(any!()),
    Self::Name(any!()),
    Self::Names(any!()),
    Self::Range { from: any!(), to: any!() },
    Self::Labels(any!());

    /// The first variant that fits is read.
    fn is_expressible(&self) -> bool {
        let is_number = |text: &String| text.trim().parse::<u16>().is_ok();
        match self {
            Self::Name(text) => !(text.is_empty() || text == "true" || is_number(text)),
            Self::Labels(labels) => {
                let is_range = ["from", "to"].iter().all(|key| labels.get(*key).is_some_and(is_number));
                !is_range && !labels.keys().all(is_number)
            }
            _ => true,
        }
    }
);

/// Struct whose fields serde reads from a buffer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flattened {
    #[serde(rename = "Max-Workers")]
    workers: u16,
    #[serde(flatten)]
    fields: Fields,
    #[serde(flatten)]
    sink: Sink,
}

fields!(Flattened { workers fields sink });

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Sink {
    Discard,
    Socket(String),
    Journal { unit: String, level: u16 },
}

variants!(Sink, any: Self::Discard, Self::Socket(any!()), Self::Journal { unit: any!(), level: any!() });

/// Enum whose fields serde reads from a buffer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "version")]
pub(super) enum Tagged {
    First(Fields),
}

impl Shape for Tagged {
    fn random(random: &mut Random) -> Self {
        Self::First(Fields::random(random))
    }

    fn edit(&mut self, random: &mut Random) {
        let Self::First(fields) = self;
        fields.edit(random);
    }

    fn is_expressible(&self) -> bool {
        let Self::First(fields) = self;
        fields.is_expressible()
    }
}
