//! The type of a small operator call, which decides where and how the call is answered.

use caprock_auth::policy::{self, Realm};
use caprock_http::limits::Limits;
use caprock_master_api::batch::CALL_BYTES_MAX;
use caprock_master_api::table::CALLS;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::master::{Call, call};
use http::request::Parts;

/// The type of an operator call that fits into a batch.
#[derive(Debug, Clone, Copy)]
pub struct SmallCall(pub call::Type);

impl SmallCall {
    /// Returns the type if the request is such a call. The result is kept in the request.
    pub fn of(parts: &mut Parts, body: &[u8], limits: &Limits) -> Option<Self> {
        let known = parts.extensions.get().copied();
        known.or_else(|| Self::decode(parts, body, limits).map(|call| Self(call.r#type())))
    }

    /// Returns the whole call if the request is such a call, and keeps its type in the request.
    pub fn decode(parts: &mut Parts, body: &[u8], limits: &Limits) -> Option<Box<Call>> {
        let is_operator_api = matches!(parts.uri.path(), "/api/v1" | "/master/api/v1");
        if !is_operator_api || body.len() > CALL_BYTES_MAX {
            return None;
        }
        let media =
            MediaType::from_content_type(caprock_http::accept::content_type(&parts.headers)?)?;
        let call = caprock_http::call::decode::<Call>(media, body, limits).ok()?;
        parts.extensions.insert(Self(call.r#type()));
        Some(Box::new(call))
    }

    /// Returns whether the call changes state.
    pub fn is_change(self) -> bool {
        policy::rule_of_call(CALLS, self.0.as_str_name())
            .is_ok_and(|rule| rule.realm == Realm::ReadWrite)
    }
}
