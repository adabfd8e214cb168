//! Reads length-prefixed messages from a connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum size of a request to the emulated server. Real ones have a few hundred bytes.
const BYTES_MAX: usize = 64 * 1024;
/// The maximum size of a response, which may list a directory with many znodes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Reads the next response of a server.
pub async fn read_response(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_i32().await?;
    read_body(stream, length, RESPONSE_BYTES_MAX).await
}

/// Reads a request after its length.
pub async fn read_rest(
    stream: &mut (impl AsyncRead + Unpin),
    length: [u8; 4],
) -> io::Result<Vec<u8>> {
    read_body(stream, i32::from_be_bytes(length), BYTES_MAX).await
}

async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: i32,
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let length = usize::try_from(length).ok().filter(|it| *it <= bytes_max);
    let length = length.ok_or_else(|| {
        io::Error::other("invalid frame length: the peer does not use the ZooKeeper protocol")
    })?;
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
