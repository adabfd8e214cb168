//! The messages that carry a command's input and output between the agent and a client.

use bytes::Bytes;

/// Output of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// Input from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionInput {
    /// Empty data closes the input.
    Data(Bytes),
    /// The size of the client's terminal.
    WindowSize { rows: u16, columns: u16 },
}
