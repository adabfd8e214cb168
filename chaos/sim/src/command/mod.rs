//! The commands of `caprock-sim`.

pub mod mutants;
pub mod replay;
pub mod run;
pub mod shrink;
pub mod store;
