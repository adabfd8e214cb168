//! Tests of a gateway in front of a fake leader.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod batches;
mod leader_loss;
