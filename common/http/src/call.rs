//! Decodes a POST request as a call of the v1 API. It checks the content type, size, encoding and
//! required fields, and fails with Mesos' status and text.

use bytes::Bytes;
use caprock_process::threads;
use caprock_proto::call::ApiCall;
use caprock_proto::{BadBody, MediaType, MesosMessage, footprint, json};
use http::{HeaderMap, Method, Request, StatusCode};

use crate::faults::{self, Fault};
use crate::limits::Limits;
use crate::{Reply, accept, body, reply};

/// Checks the method and reads the call.
///
/// # Errors
/// Returns the error response.
pub async fn post<M, B>(request: Request<B>, limits: &Limits) -> Result<(HeaderMap, M), Box<Reply>>
where
    M: ApiCall,
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    if request.method() != Method::POST {
        let refused = reply::method_not_allowed(&[Method::POST], request.method());
        return Err(Box::new(refused));
    }
    let (parts, body) = request.into_parts();
    let call = read(&parts.headers, body, limits).await?;
    Ok((parts.headers, call))
}

/// Reads a call from the body.
///
/// # Errors
/// Returns the error response.
pub async fn read<M, B>(headers: &HeaderMap, body: B, limits: &Limits) -> Result<M, Box<Reply>>
where
    M: ApiCall,
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let media = media_type(headers)?;
    let bytes = body::read(headers, body, limits).await?;
    decode(media, &bytes, limits)
}

/// Decodes a call within the memory limit. The result has no payload other than that of its type.
///
/// # Errors
/// Returns the error response.
pub fn decode<M: ApiCall>(media: MediaType, body: &[u8], limits: &Limits) -> Result<M, Box<Reply>> {
    let mut call: M = decode_message(media, body, limits)?;
    call.drop_other_payloads();
    Ok(call)
}

/// Decodes any message within the memory limit.
///
/// # Errors
/// Returns the error response.
pub fn decode_message<M: MesosMessage>(
    media: MediaType,
    body: &[u8],
    limits: &Limits,
) -> Result<M, Box<Reply>> {
    let is_large = threads::is_large(body.len());
    threads::compute(is_large, || decode_here(media, body, limits))
}

fn decode_here<M: MesosMessage>(
    media: MediaType,
    body: &[u8],
    limits: &Limits,
) -> Result<M, Box<Reply>> {
    let mut memory = limits.memory();
    // The data exists twice: in the wire format, and in the strings of the call.
    memory.grow(2 * body.len())?;
    let decoded = match media {
        MediaType::Protobuf => {
            memory.grow(footprint::of_protobuf(M::TABLE, body))?;
            // The body is copied because `bytes` fields would otherwise keep the request's memory
            // reserved.
            caprock_proto::decode(media, body.to_vec())
        }
        MediaType::Json => {
            let wire = json::to_wire(M::TABLE, body);
            if let Ok(wire) = &wire {
                memory.grow(footprint::of_protobuf(M::TABLE, wire))?;
            }
            wire.and_then(|wire| Ok(M::decode_checked(wire)?))
                .map_err(BadBody::of_json::<M>)
        }
    };
    decoded.map_err(|bad| {
        assert!(!faults::is(Fault::PanicOnBadInput), "{bad}");
        Box::new(reply::bad_request(bad.to_string()))
    })
}

/// Returns the declared media type of the request body.
///
/// # Errors
/// Returns the error response.
pub fn media_type(headers: &HeaderMap) -> Result<MediaType, Box<Reply>> {
    let Some(content_type) = accept::content_type(headers) else {
        return Err(Box::new(reply::bad_request(
            "Expecting 'Content-Type' to be present",
        )));
    };
    MediaType::from_content_type(content_type).ok_or_else(|| {
        let expected = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        Box::new(reply::text(StatusCode::UNSUPPORTED_MEDIA_TYPE, expected))
    })
}

/// Returns the media type of the response: JSON if the client accepts it, otherwise protobuf.
///
/// # Errors
/// Returns 406 if the client accepts neither.
pub fn answer_media(headers: &HeaderMap) -> Result<MediaType, Box<Reply>> {
    if accept::allows(headers, accept::JSON) {
        Ok(MediaType::Json)
    } else if accept::allows(headers, accept::PROTOBUF) {
        Ok(MediaType::Protobuf)
    } else {
        let expected = "Expecting 'Accept' to allow 'application/x-protobuf' or 'application/json'";
        Err(Box::new(reply::text(StatusCode::NOT_ACCEPTABLE, expected)))
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::mesos::v1::scheduler::Call;
    use http::header::{ACCEPT, CONTENT_TYPE};
    use http_body_util::Full;

    use super::*;

    async fn status(content_type: Option<&str>, body: &'static [u8], limit: usize) -> u16 {
        let mut request = Request::post("/api/v1/scheduler");
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let request = request.body(Full::new(Bytes::from_static(body))).unwrap();
        let mut limits = Limits::default();
        limits.max_request_body = limit;
        match post::<Call, _>(request, &limits).await {
            Ok(_) => 200,
            Err(reply) => reply.status().as_u16(),
        }
    }

    #[tokio::test]
    async fn bad_requests_get_the_statuses_of_mesos() {
        let json = Some("application/json");
        assert_eq!(status(None, b"{}", 99).await, 400);
        assert_eq!(status(Some("text/plain"), b"{}", 99).await, 415);
        assert_eq!(
            status(Some("application/json; charset=utf-8"), b"{}", 99).await,
            415
        );
        assert_eq!(status(json, b"{", 99).await, 400);
        assert_eq!(status(json, b"[]", 99).await, 400);
        assert_eq!(status(json, b"{\"type\":\"REVIVE\"}", 3).await, 413);
        assert_eq!(status(json, b"{\"type\":\"REVIVE\"}", 99).await, 200);
        assert_eq!(
            status(Some("application/x-protobuf"), b"\xff\xff", 99).await,
            400
        );
        let request = Request::get("/").body(Full::new(Bytes::new())).unwrap();
        let refused = post::<Call, _>(request, &Limits::default())
            .await
            .unwrap_err();
        assert_eq!(refused.status(), StatusCode::METHOD_NOT_ALLOWED);
    }

    #[test]
    fn json_is_preferred_over_protobuf() {
        let media = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, value.parse().unwrap());
            answer_media(&headers).map_err(|reply| reply.status().as_u16())
        };
        assert_eq!(
            media("application/x-protobuf, application/json;q=0.1"),
            Ok(MediaType::Json)
        );
        assert_eq!(media("application/x-protobuf"), Ok(MediaType::Protobuf));
        assert_eq!(media("application/recordio"), Err(406));
        assert_eq!(answer_media(&HeaderMap::new()).ok(), Some(MediaType::Json));
    }
}
