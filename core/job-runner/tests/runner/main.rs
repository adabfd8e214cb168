//! Tests of the job runner through its public interface, mostly with a real leader and agents.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod backfill;
mod ports;
mod readiness;
mod restores;
mod session;
mod sharing;
