//! The flags with which a process gets its first certificate.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;

use crate::{AnyToken, IdentityError};

/// The source of the join token.
#[derive(Debug, Clone, Default, Args)]
pub struct JoinFlags {
    /// Join token from `caprock token create`, needed for the first start only. It is visible in
    /// the process list: prefer --join-token-file or the environment variable
    #[arg(long, value_name = "TOKEN", help_heading = "TLS")]
    pub join_token: Option<SecretText>,
    /// File with the join token; it can be deleted once the process has joined
    #[arg(long, value_name = "FILE", help_heading = "TLS")]
    #[arg(conflicts_with = "join_token")]
    pub join_token_file: Option<PathBuf>,
}

/// A string that is never printed. It is validated later, because clap's error would show it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(String);

impl FromStr for SecretText {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

impl JoinFlags {
    /// Returns the token, if there is one.
    ///
    /// # Errors
    /// Fails if the token is invalid or its file cannot be read.
    pub fn token(&self) -> Result<Option<AnyToken>, IdentityError> {
        let text = match (&self.join_token, &self.join_token_file) {
            (Some(SecretText(text)), _) => text.clone(),
            (None, Some(path)) => match std::fs::read(path) {
                Ok(text) => String::from_utf8_lossy(&text).into_owned(),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                Err(error) => {
                    let path = path.clone();
                    return Err(IdentityError::File { path, error });
                }
            },
            (None, None) => return Ok(None),
        };
        if text.trim().is_empty() {
            return Ok(None);
        }
        let token = text.parse().map(Some);
        token.map_err(|error: crate::token::BadToken| IdentityError::Refused(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::JoinToken;

    #[test]
    fn token_is_read_from_a_flag_or_an_optional_file() {
        let token = JoinToken::new(b"authority").unwrap().to_string();
        let flags = JoinFlags {
            join_token: Some(token.parse().unwrap()),
            join_token_file: None,
        };
        assert!(flags.token().unwrap().is_some());
        assert!(!format!("{flags:?}").contains(&token));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let flags = JoinFlags {
            join_token: None,
            join_token_file: Some(path.clone()),
        };
        assert!(flags.token().unwrap().is_none());
        std::fs::write(&path, format!("{token}\r\n")).unwrap();
        assert!(flags.token().unwrap().is_some());
        std::fs::write(&path, "hunter2").unwrap();
        let error = flags.token().unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}
