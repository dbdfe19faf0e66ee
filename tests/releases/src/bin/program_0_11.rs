//! The program, compiled against 0.11.

extern crate spinney_0_11 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
