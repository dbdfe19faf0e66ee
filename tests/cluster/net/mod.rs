//! Endpoints that are connected over loopback, with faults of the links between them.

mod admission;
mod ending;
mod limits;
mod link_faults;
mod links;
mod member;
mod successors;
