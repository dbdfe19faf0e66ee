//! The program, compiled against 0.6.

extern crate spinney_0_6 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
