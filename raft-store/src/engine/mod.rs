//! Adapts openraft, the consensus engine: its types, its runtime and its state machine. `convert`
//! defines what is on the wire and on disk. `log` and `network` implement its other interfaces.

pub(crate) mod convert;
pub(crate) mod runtime;
pub(crate) mod state_machine;
pub(crate) mod types;
