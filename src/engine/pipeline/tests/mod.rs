//! Seeded models of the three pure parts of the pipeline.

mod pacer;
mod prediction;
mod turns;
