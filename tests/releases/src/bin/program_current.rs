//! The program, compiled against this version.

extern crate spinney_current as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
