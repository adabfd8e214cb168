//! What an operator gives a process so that it can join: it pins the authority of the cluster, so
//! that the process does not join another one, and has a secret that proves that it may.

use std::fmt;
use std::str::FromStr;

use crate::{IdentityError, NewCluster, hex, random, sha256};

const JOIN: &str = "caprock-join";
const NEW: &str = "caprock-new";
const PIN_BYTES: usize = 20;

/// `caprock-join-PIN-ID-SECRET`
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pin: [u8; PIN_BYTES],
    id: [u8; 4],
    secret: [u8; 16],
}

/// What `--join-token` takes.
#[derive(Debug, Clone)]
pub enum AnyToken {
    /// Of a cluster that is there.
    Join(JoinToken),
    /// Of one that is formed by those who have it.
    New(NewCluster),
}

/// Why a text is no token. The text itself may be a secret, and is not repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    #[error(
        "this is no join token: one begins with {JOIN}- or {NEW}-, and `caprock token create` \
         prints it"
    )]
    Form,
    #[error("the join token is incomplete, or has a typing error: copy it as a whole")]
    Damaged,
}

impl JoinToken {
    /// A new one for the cluster of this authority.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn new(authority: &[u8]) -> Result<Self, IdentityError> {
        Ok(Self {
            pin: pin(authority),
            id: random()?,
            secret: random()?,
        })
    }

    /// Names the token in lists; not secret.
    pub fn id(&self) -> String {
        hex::encode(&self.id)
    }

    /// What the masters compare with the hash that they keep.
    pub fn secret(&self) -> String {
        hex::encode(&self.secret)
    }

    /// Whether it was made for the cluster of this authority.
    pub fn pins(&self, authority: &[u8]) -> bool {
        self.pin == pin(authority)
    }
}

fn pin(authority: &[u8]) -> [u8; PIN_BYTES] {
    let mut pin = [0; PIN_BYTES];
    pin.copy_from_slice(&sha256(authority)[..PIN_BYTES]);
    pin
}

// The one place where the secret is printed.
impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pin, id, secret } = self;
        let [pin, id, secret] = [&pin[..], id, secret].map(hex::encode);
        write!(f, "{JOIN}-{pin}-{id}-{secret}")
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({})", self.id())
    }
}

/// As people paste it: with spaces or quotes around it, or with capitals.
impl FromStr for AnyToken {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let around = |c: char| c.is_whitespace() || "\"'`\u{feff}".contains(c);
        let text = text.trim_matches(around).to_ascii_lowercase();
        let parts = |scheme: &str| {
            let rest = text.strip_prefix(scheme)?.strip_prefix('-')?;
            Some(rest.split('-').map(str::to_owned).collect::<Vec<_>>())
        };
        if let Some(parts) = parts(JOIN) {
            let [pin, id, secret] = &parts[..] else {
                return Err(BadToken::Damaged);
            };
            let token = || {
                Some(JoinToken {
                    pin: hex::decode(pin)?,
                    id: hex::decode(id)?,
                    secret: hex::decode(secret)?,
                })
            };
            return token().map(Self::Join).ok_or(BadToken::Damaged);
        }
        let parts = parts(NEW).ok_or(BadToken::Form)?;
        let [until, seed] = &parts[..] else {
            return Err(BadToken::Damaged);
        };
        let cluster = || NewCluster::read(hex::decode(until)?, hex::decode(seed)?);
        cluster().map(Self::New).ok_or(BadToken::Damaged)
    }
}

/// The text of a token that forms a cluster.
pub(crate) fn of_new_cluster(until: &[u8; 4], seed: &[u8; 32]) -> String {
    format!("{NEW}-{}-{}", hex::encode(until), hex::encode(seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_people_paste_it() {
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
    fn what_is_no_token_is_refused_without_repeating_it() {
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
