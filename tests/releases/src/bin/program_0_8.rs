//! The program, compiled against 0.8.

extern crate spinney_0_8 as spinney;

#[path = "../program/mod.rs"]
mod program;

fn main() {
    program::run();
}
