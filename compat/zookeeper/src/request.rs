//! Client messages: a connect message, followed by numbered requests.

use crate::wire::{Malformed, Reader};

/// The first message of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connect {
    pub timeout_ms: i32,
    /// The session to resume, or 0 for a new one.
    pub session: i64,
    pub password: Vec<u8>,
    /// Whether the message has the read-only flag, which clients since 3.4 send and expect in the
    /// response.
    pub says_read_only: bool,
}

impl Connect {
    /// Parses a connect message.
    ///
    /// # Errors
    /// Fails if the bytes are not a connect message.
    pub fn read(message: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(message);
        let _version = reader.int()?;
        let _last_change = reader.long()?;
        let timeout_ms = reader.int()?;
        let session = reader.long()?;
        let password = reader.buffer()?.to_vec();
        Ok(Connect {
            timeout_ms,
            session,
            password,
            says_read_only: reader.bool().is_ok(),
        })
    }
}

/// A request, with the number that its response must carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub number: i32,
    pub operation: Operation,
}

/// The operations that leader detectors use. All others are identified only by their code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Ping,
    Close,
    /// A login with user and password. It is accepted, because anyone may read.
    Authenticate,
    Exists {
        path: String,
    },
    GetData {
        path: String,
    },
    GetChildren {
        path: String,
        with_stat: bool,
    },
    GetAcl {
        path: String,
    },
    Sync {
        path: String,
    },
    Create {
        path: String,
    },
    /// Restores watches after a reconnection, with the last transaction ID that the client saw.
    SetWatches {
        seen: i64,
        directories: Vec<String>,
    },
    /// Any other operation, by its code.
    Other(i32),
}

impl Request {
    /// Parses a request.
    ///
    /// # Errors
    /// Fails if the bytes are not a request.
    pub fn read(message: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(message);
        let number = reader.int()?;
        let operation = match reader.int()? {
            11 => Operation::Ping,
            -11 => Operation::Close,
            100 => Operation::Authenticate,
            1 | 15 | 19 | 21 => Operation::Create {
                path: path(&mut reader)?,
            },
            3 => Operation::Exists {
                path: path(&mut reader)?,
            },
            4 => Operation::GetData {
                path: path(&mut reader)?,
            },
            6 => Operation::GetAcl {
                path: path(&mut reader)?,
            },
            kind @ (8 | 12) => Operation::GetChildren {
                path: path(&mut reader)?,
                with_stat: kind == 12,
            },
            9 => Operation::Sync {
                path: path(&mut reader)?,
            },
            101 => set_watches(&mut reader)?,
            other => Operation::Other(other),
        };
        Ok(Request { number, operation })
    }
}

fn path(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    reader.text().map(str::to_owned)
}

fn set_watches(reader: &mut Reader<'_>) -> Result<Operation, Malformed> {
    let seen = reader.long()?;
    // Skip the data and existence watches, because neither can fire here.
    reader.texts()?;
    reader.texts()?;
    let directories = reader.texts()?;
    Ok(Operation::SetWatches {
        seen,
        directories: directories.into_iter().map(str::to_owned).collect(),
    })
}
