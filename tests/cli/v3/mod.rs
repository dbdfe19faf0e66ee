//! etcd's v3 API of `spinney serve`, judged by etcd and etcdctl.

mod comparison;
mod manual;
#[cfg(target_os = "linux")]
mod migration;
mod requests;
