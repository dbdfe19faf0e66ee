//! etcd's v3 API of `spinney serve`, judged by etcd and etcdctl.

mod comparison;
mod manual;
mod migration;
mod requests;
