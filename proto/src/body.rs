//! A request or response body, which holds one message in one of the media types. The texts of
//! [`BadBody`] match Mesos' 400 responses.

use bytes::Bytes;

use crate::json::JsonError;
use crate::media::MediaType;
use crate::message::MesosMessage;

/// Reads the message in the body of a request.
pub fn decode<T: MesosMessage>(media: MediaType, body: impl Into<Bytes>) -> Result<T, BadBody> {
    let message = T::TABLE.short_name();
    match media {
        MediaType::Protobuf => T::decode_checked(body).map_err(|_| BadBody::Protobuf { message }),
        MediaType::Json => T::from_json(&body.into()).map_err(BadBody::of_json::<T>),
    }
}

/// Appends a message to the body of a response.
pub fn encode<T: MesosMessage>(media: MediaType, message: &T, out: &mut Vec<u8>) {
    match media {
        MediaType::Json => message.write_json(out),
        MediaType::Protobuf => message.write_protobuf(out),
    }
}

/// A body that is not the expected message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBody {
    /// The body is not valid protobuf for that message, or lacks required fields. Mesos does not
    /// say which.
    #[error("Failed to parse body into {message} protobuf")]
    Protobuf {
        /// The short name of the message.
        message: &'static str,
    },
    /// The body is not valid JSON.
    #[error("Failed to parse body into JSON: {detail}")]
    JsonSyntax {
        /// The parser's error message.
        detail: String,
    },
    /// The body is valid JSON but does not match the message.
    #[error("Failed to convert JSON into {message} protobuf: {detail}")]
    JsonConversion {
        /// The short name of the message.
        message: &'static str,
        /// A description of the mismatch.
        detail: String,
    },
}

impl BadBody {
    /// Converts a JSON error for a message of type `T`.
    #[must_use]
    pub fn of_json<T: MesosMessage>(error: JsonError) -> Self {
        let message = T::TABLE.short_name();
        match error {
            JsonError::Syntax(detail) => Self::JsonSyntax { detail },
            JsonError::Conversion(detail) => Self::JsonConversion { message, detail },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesos::v1::scheduler::{Call, call};

    fn error(media: MediaType, body: &'static str) -> String {
        decode::<Call>(media, body)
            .expect_err("the body is bad")
            .to_string()
    }

    #[test]
    fn both_media_types_carry_a_call() {
        let call = Call {
            r#type: Some(call::Type::Teardown.into()),
            ..Default::default()
        };
        for media in [MediaType::Json, MediaType::Protobuf] {
            let mut body = Vec::new();
            encode(media, &call, &mut body);
            assert_eq!(decode(media, body), Ok(call.clone()));
        }
    }

    #[test]
    fn invalid_body_is_reported_with_the_text_of_mesos() {
        assert_eq!(
            error(MediaType::Protobuf, "x"),
            "Failed to parse body into Call protobuf"
        );
        assert!(error(MediaType::Json, "{").starts_with("Failed to parse body into JSON: "));
        assert_eq!(
            error(MediaType::Json, "[]"),
            "Failed to convert JSON into Call protobuf: Expecting a JSON object"
        );
        assert_eq!(
            error(MediaType::Json, r#"{"kill":{}}"#),
            "Failed to convert JSON into Call protobuf: Missing required fields: kill.task_id"
        );
    }

    #[test]
    fn protobuf_without_a_required_field_is_refused() {
        // The bytes encode `Call { kill { } }`.
        assert_eq!(
            decode::<Call>(MediaType::Protobuf, &[0x32, 0][..]),
            Err(BadBody::Protobuf { message: "Call" })
        );
    }
}
