//! The program, compiled against 0.10.

extern crate spinney_0_10 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
