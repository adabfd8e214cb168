//! Compatibility with a running Apache Mesos cluster. The crate has no I/O.
//!
//! [`agent`] translates the protocol of Mesos agents into Caprock's agent session, and
//! `master/mesos-api` runs it. [`migrate`] assesses and converts the state of a Mesos master
//! for `caprock migrate`.

pub mod agent;
pub mod migrate;
