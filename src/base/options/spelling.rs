//! Shows an option in a message, as the reader of that message would spell it.
//!
//! A method and its URL option nearly always have the same name, so one text serves all applications that use
//! the library. Flags exist only in the `spinney` binary. The choice between the two is therefore made once
//! for the whole process. A store could not make the choice, because public errors have no field to carry it.

use std::fmt;

use parking_lot::RwLock;

use super::StoreOption;

static VOCABULARY: RwLock<Vocabulary> = RwLock::new(Vocabulary::Library);

/// How the user of this process sets options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "only the program has flags")]
pub(crate) enum Vocabulary {
    /// By the methods of builders, or in a store URL.
    Library,
    /// By the flags of `spinney serve`.
    Serve,
    /// By the flags of another command of `spinney`, which has few of them.
    OtherCommand,
}

impl Vocabulary {
    /// Makes all further messages of this process use this vocabulary.
    #[cfg(feature = "client")]
    pub(crate) fn use_in_messages(self) {
        *VOCABULARY.write() = self;
    }

    /// Returns how to set `option`, or `None` if the user cannot.
    pub(super) fn advice(self, option: StoreOption) -> Option<String> {
        let name = option.name_in_errors();
        match self {
            Self::Library if name != option.name => {
                Some(format!("option `{name}`, or `{}` in a URL", option.name))
            }
            Self::Library => Some(format!("option `{name}`")),
            Self::Serve => option.flag.map(|flag| format!("--{flag}")),
            Self::OtherCommand => option.client_flag.map(|flag| format!("--{flag}")),
        }
    }
}

/// Names the option within a sentence. If some readers cannot set it, use [`hint`] instead.
impl fmt::Display for StoreOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let vocabulary = *VOCABULARY.read();
        match (vocabulary, self.flag.or(self.client_flag)) {
            (Vocabulary::Library, _) | (_, None) => write!(f, "option `{}`", self.name_in_errors()),
            (_, Some(flag)) => write!(f, "--{flag}"),
        }
    }
}

/// Returns a remark to append to a message, such as ` (--tree-bytes)`, which names the options that would help.
/// It is empty if the user can set none of them.
pub(crate) fn hint(options: &[StoreOption]) -> String {
    let vocabulary = *VOCABULARY.read();
    let usable: Vec<_> = options.iter().filter_map(|option| vocabulary.advice(*option)).collect();
    if usable.is_empty() { String::new() } else { format!(" ({})", usable.join(" or ")) }
}
