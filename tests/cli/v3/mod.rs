//! etcd's v3 API of `spinney serve`, judged by etcd and etcdctl.
//!
//! The client of these tests shares no code with the server, so a wrong field number cannot cancel out.

mod client;
mod comparison;
mod manual;
mod migration;
mod protobuf;
mod requests;
