//! Black-box tests of masters that run in this process.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

mod common;
mod forwarding;
mod one_master;
mod quorum;
