//! Seeded models of the pure parts of the pipeline.

mod gate;
mod pacer;
mod prediction;
mod turns;
