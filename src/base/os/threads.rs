//! Starts named threads.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Runs `work` on a new thread with the name `name`.
///
/// The closure is boxed so that the standard library's large generic code for starting a thread is compiled
/// only once. Otherwise an application would contain a copy of that code for each of its settings types and
/// callbacks.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    spawn_boxed(name, Box::new(work))
}

fn spawn_boxed(name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(work)
}
