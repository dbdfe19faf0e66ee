//! Tests of the turns.

mod model;
