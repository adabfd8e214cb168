//! The sender and idempotency key of an operator call.

use caprock_http::Reply;
use caprock_master_access::Caller;
use caprock_master_api::headers::idempotency_key;
use http::HeaderMap;

/// The sender of a call that changes something.
#[derive(Debug, Clone, Copy)]
pub struct Asker<'a> {
    pub caller: &'a Caller,
    /// The idempotency key, which is the same for all retries of the call.
    pub key: Option<&'a str>,
}

impl<'a> Asker<'a> {
    /// Identifies the sender of a request.
    ///
    /// # Errors
    /// Returns a 400 response if the idempotency key is invalid.
    pub fn new(caller: &'a Caller, headers: &'a HeaderMap) -> Result<Self, Box<Reply>> {
        let key = idempotency_key(headers)?;
        Ok(Self { caller, key })
    }
}
