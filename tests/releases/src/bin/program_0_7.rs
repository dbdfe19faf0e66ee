//! The program, compiled against 0.7.

extern crate spinney_0_7 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
