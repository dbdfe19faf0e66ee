//! API compatibility test for version 0.6. It uses every public item that 0.6 (commit 13ade79b) added to 0.5, so it
//! stops compiling if the library loses one of them. `v0_2.rs` to `v0_5.rs` cover the older items. Nothing here runs.
//!
//! If this file does not compile, fix the library: add the new name or path beside the old one.

#![allow(deprecated, reason = "former names have to work")]

use spinney::backup::ClusterRecovery;
use spinney::cluster::Term;
use spinney::settings::Origin;

fields!(ClusterRecovery { term: Term });

variants!(Origin { FirstValue });
