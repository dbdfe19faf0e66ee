//! The program, compiled against 0.9.

extern crate spinney_0_9 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
