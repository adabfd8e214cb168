//! The sender and idempotency key of an operator call.

use caprock_http::Reply;
use caprock_master_api::headers::idempotency_key;
use caprock_proto::mesos::v1::master::Call;
use http::HeaderMap;

use crate::context::Master;
use crate::driver::Answer;

/// The sender of a call that changes something.
#[derive(Debug, Clone, Copy)]
pub struct Asker<'a> {
    pub principal: Option<&'a str>,
    /// The idempotency key, which is the same for all retries of the call.
    pub key: Option<&'a str>,
}

impl<'a> Asker<'a> {
    /// Identifies the sender of a request.
    ///
    /// # Errors
    /// Returns a 400 response if the idempotency key is invalid.
    pub fn new(principal: Option<&'a str>, headers: &'a HeaderMap) -> Result<Self, Box<Reply>> {
        let key = idempotency_key(headers)?;
        Ok(Self { principal, key })
    }

    /// Submits a call to the leader. Calls are boxed, because each future that held one would copy
    /// several kilobytes.
    pub async fn ask(self, master: &Master, call: Box<Call>) -> Answer {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let (principal, key) = (owned(self.principal), owned(self.key));
        master.driver.operator(principal, key, call).await
    }
}
