//! The capitalization of header names. hyper capitalizes each word, which matches Mesos except for
//! `WWW-Authenticate`. hyper can preserve the case of a message that it has parsed, but has no API
//! to set it, so this module has it parse a sample response.

use bytes::Bytes;
use http::header::WWW_AUTHENTICATE;
use http::{Extensions, HeaderMap, Request};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::BoxFuture;

const SPELLED: &[u8] = b"HTTP/1.1 204 No Content\r\nWWW-Authenticate: Basic\r\n\r\n";

/// The exceptions to title case, in the form in which hyper records them.
#[derive(Debug, Default)]
pub struct Spelling(Extensions);

impl Spelling {
    /// Makes hyper parse the sample response. A failure affects only the capitalization.
    #[inline(never)]
    pub(super) fn learn() -> BoxFuture<Self> {
        Box::pin(async {
            let learned = read().await;
            learned.map(Self).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot preserve the case of WWW-Authenticate");
                Self::default()
            })
        })
    }

    /// Returns the extensions that a response with these headers needs.
    pub fn of(&self, headers: &HeaderMap) -> Extensions {
        match headers.contains_key(WWW_AUTHENTICATE) {
            true => self.0.clone(),
            false => Extensions::new(),
        }
    }
}

async fn read() -> Result<Extensions, Box<dyn std::error::Error + Send + Sync>> {
    let (near, mut far) = tokio::io::duplex(1024);
    let mut client = hyper::client::conn::http1::Builder::new();
    let handshake = client.preserve_header_case(true);
    let (mut sender, connection) = handshake.handshake(TokioIo::new(near)).await?;
    let answer = async {
        far.read_u8().await?;
        far.write_all(SPELLED).await
    };
    let (response, written, ended) = tokio::join!(
        async move {
            sender
                .send_request(Request::new(Empty::<Bytes>::new()))
                .await
        },
        answer,
        connection
    );
    written?;
    ended?;
    Ok(response?.into_parts().0.extensions)
}
