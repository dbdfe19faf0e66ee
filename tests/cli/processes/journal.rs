//! [`Journal`]: a file to which several processes append what they do. The order of its lines is that of real time.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) struct Journal<E> {
    file: File,
    /// Start of a line that is not complete yet.
    rest: String,
    events: Vec<E>,
}

impl<E: Serialize + DeserializeOwned> Journal<E> {
    pub(super) fn open(path: &Path) -> Self {
        let file = File::options().create(true).read(true).append(true).open(path).unwrap();
        Self { file, rest: String::new(), events: Vec::new() }
    }

    /// Appends a line by one system call, so that lines do not mix.
    ///
    /// SIGKILL can still cut a line short. So each begins with a line break, too.
    pub(super) fn note(&self, event: &E) {
        let line = format!("\n{}\n", serde_json::to_string(event).unwrap());
        (&self.file).write_all(line.as_bytes()).unwrap();
    }

    /// Returns all events so far.
    pub(super) fn events(&mut self) -> &[E] {
        self.file.read_to_string(&mut self.rest).unwrap();
        let complete = self.rest.rfind('\n').unwrap_or_default();
        self.events.extend(self.rest[..complete].lines().filter_map(|line| serde_json::from_str(line).ok()));
        self.rest.drain(..complete);
        &self.events
    }

    pub(super) fn count(&mut self, matches: impl Fn(&E) -> bool) -> usize {
        self.events().iter().filter(|event| matches(event)).count()
    }
}
