//! How the names of headers are spelled. hyper begins each word with a capital letter, as Mesos
//! does but for `WWW-Authenticate`. It keeps to the spelling of a message that it has read; only
//! hyper itself can take note of that, so it is given a message to read.

use bytes::Bytes;
use http::header::WWW_AUTHENTICATE;
use http::{Extensions, HeaderMap, Request};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SPELLED: &[u8] = b"HTTP/1.1 204 No Content\r\nWWW-Authenticate: Basic\r\n\r\n";

/// Names that are spelled otherwise, as hyper notes them.
#[derive(Debug, Default)]
pub struct Spelling(Extensions);

impl Spelling {
    /// Has hyper read them. Without it only the spelling is lost.
    pub async fn learn() -> Self {
        let learned = read().await;
        learned.map(Self).unwrap_or_else(|error| {
            tracing::debug!(%error, "WWW-Authenticate will be spelled otherwise");
            Self::default()
        })
    }

    /// What an answer with these headers has to bring along.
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
