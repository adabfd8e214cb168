//! Join tokens. A token pins the cluster's CA, so that a process cannot join the wrong cluster, and
//! contains a secret that authorizes the process to join.

use std::fmt;
use std::str::FromStr;

use hex::FromHex;

use crate::{IdentityError, NewCluster, random, sha256};

const JOIN: &str = "caprock-join";
const MEMBER: &str = "caprock-member";
const NEW: &str = "caprock-new";
const PIN_BYTES: usize = 20;

/// A token of the form `caprock-join-PIN-ID-SECRET`, or `caprock-member-PIN-ID-SECRET` if it adds a
/// master to the quorum.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    adds_member: bool,
    /// Zeros if the cluster has no CA of its own.
    pin: [u8; PIN_BYTES],
    id: [u8; 4],
    secret: [u8; 16],
}

/// A value of `--join-token`.
#[derive(Debug, Clone)]
pub enum AnyToken {
    /// A token for an existing cluster.
    Join(JoinToken),
    /// A token whose holders form a new cluster.
    New(NewCluster),
}

/// An error from parsing a token. It never includes the input, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error(
        "invalid join token: a token starts with {JOIN}-, {MEMBER}- or {NEW}-, and is printed by \
         `caprock token create`"
    )]
    Form,
    #[error("the join token is incomplete or mistyped: copy the whole token")]
    Damaged,
}

impl JoinToken {
    /// Creates a token for the cluster with this CA.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn new(authority: &[u8]) -> Result<Self, IdentityError> {
        Ok(Self {
            adds_member: false,
            pin: pin(authority),
            id: random()?,
            secret: random()?,
        })
    }

    /// Creates a token that adds a master to the quorum, which may have no CA.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn for_member(authority: Option<&[u8]>) -> Result<Self, IdentityError> {
        Ok(Self {
            adds_member: true,
            pin: authority.map(pin).unwrap_or_default(),
            id: random()?,
            secret: random()?,
        })
    }

    /// Returns whether the token adds a master to the quorum. The leader checks its own record.
    pub fn adds_member(&self) -> bool {
        self.adds_member
    }

    /// Returns whether the token pins a CA.
    pub fn has_authority(&self) -> bool {
        self.pin != [0; PIN_BYTES]
    }

    /// Returns the public ID that identifies the token in listings.
    pub fn id(&self) -> String {
        hex::encode(self.id)
    }

    /// Returns the secret, whose hash the masters store.
    pub fn secret(&self) -> String {
        hex::encode(self.secret)
    }

    /// Returns whether the token was created for the cluster with this CA.
    pub fn pins(&self, authority: &[u8]) -> bool {
        self.pin == pin(authority)
    }
}

fn pin(authority: &[u8]) -> [u8; PIN_BYTES] {
    let mut pin = [0; PIN_BYTES];
    pin.copy_from_slice(&sha256(authority)[..PIN_BYTES]);
    pin
}

// This is the only place where the secret is printed.
impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.adds_member { MEMBER } else { JOIN };
        let [pin, id, secret] = [&self.pin[..], &self.id, &self.secret].map(hex::encode);
        write!(f, "{scheme}-{pin}-{id}-{secret}")
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({})", self.id())
    }
}

/// Accepts a pasted token with surrounding spaces or quotes, in any case.
impl FromStr for AnyToken {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let around = |c: char| c.is_whitespace() || "\"'`\u{feff}".contains(c);
        let text = text.trim_matches(around).to_ascii_lowercase();
        let parts = |scheme: &str| {
            let rest = text.strip_prefix(scheme)?.strip_prefix('-')?;
            Some(rest.split('-').map(str::to_owned).collect::<Vec<_>>())
        };
        if let Some(parts) = parts(JOIN).or_else(|| parts(MEMBER)) {
            let [pin, id, secret] = &parts[..] else {
                return Err(BadToken::Damaged);
            };
            let token = || {
                Some(JoinToken {
                    adds_member: text.starts_with(MEMBER),
                    pin: decode(pin)?,
                    id: decode(id)?,
                    secret: decode(secret)?,
                })
            };
            return token().map(Self::Join).ok_or(BadToken::Damaged);
        }
        let parts = parts(NEW).ok_or(BadToken::Form)?;
        let [until, seed] = &parts[..] else {
            return Err(BadToken::Damaged);
        };
        let cluster = || NewCluster::read(decode(until)?, decode(seed)?);
        cluster().map(Self::New).ok_or(BadToken::Damaged)
    }
}

/// Decodes as many bytes as the array has, or returns `None`.
fn decode<T: FromHex>(text: &str) -> Option<T> {
    T::from_hex(text).ok()
}

/// Formats a new-cluster token.
pub(crate) fn of_new_cluster(until: &[u8; 4], seed: &[u8; 32]) -> String {
    format!("{NEW}-{}-{}", hex::encode(until), hex::encode(seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_token_is_parsed_despite_quotes_spaces_and_case() {
        let token = JoinToken::new(b"authority").unwrap();
        let text = token.to_string();
        let upper = text.to_uppercase();
        for pasted in [
            text.clone(),
            format!(" \"{text}\"\r\n"),
            format!("\u{feff}{upper}"),
        ] {
            let Ok(AnyToken::Join(read)) = pasted.parse() else {
                panic!("{pasted:?} was refused");
            };
            assert_eq!(read, token);
        }
        assert!(token.pins(b"authority") && !token.pins(b"another"));
        assert!(!format!("{token:?}").contains(&token.secret()));
    }

    #[test]
    fn invalid_token_is_rejected_without_being_echoed() {
        let text = JoinToken::new(b"authority").unwrap().to_string();
        let new = NewCluster::new(std::time::Duration::from_secs(60)).unwrap();
        let new = new.token();
        for (bad, error) in [
            ("", BadToken::Form),
            ("SWMTKN-1-a-b", BadToken::Form),
            ("caprock-join", BadToken::Form),
            (&text[..text.len() - 1], BadToken::Damaged),
            (&text.replace("join-", "join-x"), BadToken::Damaged),
            (&format!("{text}-00"), BadToken::Damaged),
            (&new[..new.len() - 2], BadToken::Damaged),
        ] {
            let refused = bad.parse::<AnyToken>().unwrap_err();
            assert_eq!(refused, error, "{bad:?}");
        }
    }
}
