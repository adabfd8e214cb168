//! Reads length-prefixed messages from a connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The maximum message size. The messages used here are a few hundred bytes.
const BYTES_MAX: usize = 64 * 1024;

/// The next message.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    read_rest(stream, length).await
}

/// The message after its length.
pub async fn read_rest(
    stream: &mut (impl AsyncRead + Unpin),
    length: [u8; 4],
) -> io::Result<Vec<u8>> {
    let length = usize::try_from(i32::from_be_bytes(length));
    let length = length.ok().filter(|length| *length <= BYTES_MAX);
    let length = length.ok_or_else(|| {
        io::Error::other("invalid frame length: the peer does not use the ZooKeeper protocol")
    })?;
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
