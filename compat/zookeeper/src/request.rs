//! What clients send: first who they are, then requests, each with a number of its own.

use crate::wire::{Malformed, Reader};

/// The first message of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connect {
    pub timeout_ms: i32,
    /// 0 for a new session.
    pub session: i64,
    pub password: Vec<u8>,
    /// Clients since 3.4 say whether a server that only reads will do, and expect it back.
    pub says_read_only: bool,
}

impl Connect {
    /// # Errors
    /// The bytes are something else.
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

/// A request with the number that its answer carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub number: i32,
    pub operation: Operation,
}

/// What detectors of leaders use, and the names of what they do not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Ping,
    Close,
    /// A user with a password: everybody may read.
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
    /// After a lost connection: the paths that are watched, and the last change that was seen.
    SetWatches {
        seen: i64,
        folders: Vec<String>,
    },
    /// By its number.
    Other(i32),
}

impl Request {
    /// # Errors
    /// The bytes are something else.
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
    // Of data and of what did not exist: neither changes here.
    reader.texts()?;
    reader.texts()?;
    let folders = reader.texts()?;
    Ok(Operation::SetWatches {
        seen,
        folders: folders.into_iter().map(str::to_owned).collect(),
    })
}
