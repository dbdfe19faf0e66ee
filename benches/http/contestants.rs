//! The servers that a group of rows compares.

use std::net::SocketAddr;
use std::path::Path;

use crate::shared::servers::Contestant;
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::turns::{Series, Turn, in_turns, in_warm_turns};
use crate::{Bench, Result, bare};

/// Spinney's server, and those of the baselines that are available.
pub(crate) struct Contestants {
    spinney: Contestant,
    etcd: Option<Contestant>,
    bare: Option<Contestant>,
    rounds: usize,
}

impl Contestants {
    /// Starts an empty Spinney by calling `start_spinney`, and an empty etcd.
    pub(crate) fn start(bench: &Bench<'_>, start_spinney: fn(&Path) -> Result<Contestant>) -> Result<Self> {
        let spinney = start_spinney(&bench.scratch.join("spinney"))?;
        let etcd = if bench.values_only { None } else { Contestant::etcd(&bench.scratch.join("etcd"))? };
        Ok(Self { spinney, etcd, bare: None, rounds: bench.rounds })
    }

    /// Adds the minimal server as a second baseline. It understands only the v2 API.
    pub(crate) fn with_bare(mut self, bench: &Bench<'_>) -> Result<Self> {
        if !bench.values_only {
            self.bare = Some(bare::start(&bench.scratch.join("bare"))?);
        }
        Ok(self)
    }

    /// Calls `fill` for each server that stores keys.
    pub(crate) fn fill(&self, fill: impl Fn(SocketAddr) -> Result<()>) -> Result<()> {
        std::iter::once(&self.spinney).chain(&self.etcd).try_for_each(|server| fill(server.address))
    }

    /// Runs `measure` on the servers in turns, and adds a row for each baseline. `threshold` applies to etcd's row.
    pub(crate) fn add_rows(
        &self,
        table: &mut Table,
        title: &str,
        unit: Unit,
        threshold: Threshold,
        measure: impl Fn(SocketAddr) -> Result<f64>,
    ) -> Result<()> {
        let [[spinney], [etcd], [bare]] =
            in_warm_turns(self.rounds, self.turns(&|server| Ok([measure(server.address)?])))?;
        table.add(title, unit, &spinney).baseline("etcd", &etcd).threshold(threshold);
        if self.bare.is_some() {
            table.add(title, unit, &spinney).baseline("a minimal server", &bare);
        }
        Ok(())
    }

    /// Runs `measure` on Spinney and on etcd, in turns.
    #[cfg(feature = "v3")]
    pub(crate) fn repeatedly<const VALUES: usize>(
        &self,
        measure: impl Fn(&Contestant) -> Result<[f64; VALUES]>,
    ) -> Result<[[Series; VALUES]; 2]> {
        let [spinney, etcd, _] = self.turns(&measure);
        in_warm_turns(self.rounds, [spinney, etcd])
    }

    /// Runs `measure` once on Spinney and once on etcd. Memory cannot be measured twice, because allocators keep it.
    pub(crate) fn once<const VALUES: usize>(
        &self,
        measure: impl Fn(&Contestant) -> Result<[f64; VALUES]>,
    ) -> Result<[[Series; VALUES]; 2]> {
        let [spinney, etcd, _] = self.turns(&measure);
        in_turns(1, [spinney, etcd])
    }

    fn turns<'a, const VALUES: usize>(
        &'a self,
        measure: &'a dyn Fn(&Contestant) -> Result<[f64; VALUES]>,
    ) -> [Turn<'a, VALUES>; 3] {
        [Some(&self.spinney), self.etcd.as_ref(), self.bare.as_ref()].map(|server| -> Turn<'a, VALUES> {
            match server {
                Some(server) => Box::new(move || measure(server)),
                None => Box::new(|| Ok([f64::NAN; VALUES])),
            }
        })
    }
}
