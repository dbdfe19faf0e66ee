//! Data types and system calls that all other layers use.

pub(crate) mod model;
pub(crate) mod node;
pub(crate) mod os;
pub(crate) mod problem;
