//! CRAM-MD5 (RFC 2195). The challenge and the driver's response together form a proof that the
//! leader verifies, so gateways need no secrets.

use caprock_auth::credentials::{Credentials, same};
use caprock_proto::mesos::internal::AuthenticationStepMessage;
use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;

use crate::Message;

/// Builds the response to a driver that wants to authenticate.
pub fn mechanisms() -> Message {
    let data = "CRAM-MD5".to_owned();
    Message::new(
        "AuthenticationMechanismsMessage",
        &AuthenticationStepMessage { data },
    )
}

/// Builds the message that sends a challenge, which must not contain spaces.
pub fn step(challenge: &str) -> Message {
    let data = challenge.to_owned();
    Message::new(
        "AuthenticationStepMessage",
        &AuthenticationStepMessage { data },
    )
}

/// Builds the final message, which reports success or failure.
pub fn verdict(is_right: bool) -> Message {
    match is_right {
        true => Message::new("AuthenticationCompletedMessage", &()),
        false => Message::new("AuthenticationFailedMessage", &()),
    }
}

/// Combines a challenge and its response into a proof.
pub fn proof(challenge: &str, response: &str) -> String {
    format!("{challenge} {response}")
}

/// Verifies a proof and returns its principal.
pub fn principal<'a>(credentials: &Credentials, proof: &'a str) -> Option<&'a str> {
    let (challenge, response) = proof.split_once(' ')?;
    let (principal, digest) = response.rsplit_once(' ')?;
    let mac = Hmac::<Md5>::new_from_slice(credentials.secret(principal)?.as_bytes()).ok()?;
    let expected = hex::encode(mac.chain_update(challenge).finalize().into_bytes());
    same(expected.as_bytes(), digest.as_bytes()).then_some(principal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc_example_is_verified() {
        let credentials = Credentials::parse("tim tanstaaftanstaaf").unwrap();
        let response = "tim b913a602c7eda7a495b4e6e7334d3890";
        let right = proof("<1896.697170952@postoffice.reston.mci.net>", response);
        assert_eq!(principal(&credentials, &right), Some("tim"));
        assert_eq!(
            principal(&credentials, &proof("<other@host>", response)),
            None
        );
    }
}
