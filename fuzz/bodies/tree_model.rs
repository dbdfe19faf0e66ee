//! Executes the steps of the input with the tree and with a naive model of it.

#[path = "../../tests/support/model/mod.rs"]
mod model;

pub(crate) fn run(bytes: &[u8]) {
    model::comparison::play(bytes);
}
