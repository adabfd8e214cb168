//! Fuzz targets for every network-facing decoder, for the state machines behind them, and for job
//! files. Each target takes arbitrary bytes and panics if one of its guarantees is violated.
//!
//! ```text
//!   fuzz/ (cargo-fuzz, coverage-guided) ──┐
//!                                         ├──► TARGETS: fn(&[u8])
//!   tests/ (mutated seeds, every test run)┘        ▲
//!                                              seeds: valid inputs to start from
//! ```
//!
//! Reading order: [`TARGETS`], then one file per target: [`recordio`], [`calls`], [`texts`],
//! [`entries`], [`snapshots`], [`leader`], [`agent`], [`zookeeper`], [`libprocess`],
//! [`mesos_agent`], [`mesos_master`], [`job_files`], [`sbatch`]; [`pieces`] cuts one input into
//! several, and [`examples`] has parts for seeds.

pub mod agent;
pub mod calls;
pub mod entries;
pub mod examples;
pub mod job_files;
pub mod leader;
pub mod libprocess;
pub mod mesos_agent;
pub mod mesos_master;
pub mod pieces;
pub mod recordio;
pub mod sbatch;
pub mod snapshots;
pub mod texts;
pub mod zookeeper;

/// A fuzz target.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The target's name, which is also its file name in `fuzz/fuzz_targets`.
    pub name: &'static str,
    /// Runs one input, and panics if a guarantee is violated.
    pub run: fn(&[u8]),
    /// Returns valid inputs to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 14] = [
    Target {
        name: "recordio",
        run: recordio::run,
        seeds: recordio::seeds,
    },
    Target {
        name: "json_calls",
        run: calls::json,
        seeds: calls::json_seeds,
    },
    Target {
        name: "protobuf_calls",
        run: calls::protobuf,
        seeds: calls::protobuf_seeds,
    },
    Target {
        name: "texts",
        run: texts::run,
        seeds: texts::seeds,
    },
    Target {
        name: "entries",
        run: entries::run,
        seeds: entries::seeds,
    },
    Target {
        name: "snapshots",
        run: snapshots::run,
        seeds: snapshots::seeds,
    },
    Target {
        name: "leader",
        run: leader::run,
        seeds: leader::seeds,
    },
    Target {
        name: "agent",
        run: agent::run,
        seeds: agent::seeds,
    },
    Target {
        name: "zookeeper",
        run: zookeeper::run,
        seeds: zookeeper::seeds,
    },
    Target {
        name: "libprocess",
        run: libprocess::run,
        seeds: libprocess::seeds,
    },
    Target {
        name: "mesos_agent",
        run: mesos_agent::run,
        seeds: mesos_agent::seeds,
    },
    Target {
        name: "mesos_master",
        run: mesos_master::run,
        seeds: mesos_master::seeds,
    },
    Target {
        name: "job_files",
        run: job_files::run,
        seeds: job_files::seeds,
    },
    Target {
        name: "sbatch",
        run: sbatch::run,
        seeds: sbatch::seeds,
    },
];
