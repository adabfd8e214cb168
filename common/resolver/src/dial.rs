//! Connects to the first IP address of a name that accepts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::address::Address;
use crate::names::Names;

/// How long an address is tried before the next one is tried too, as in RFC 8305.
const STAGGER: Duration = Duration::from_millis(250);

pub(crate) async fn connect(
    names: &Names,
    address: Address<'_>,
    limit: Duration,
) -> io::Result<TcpStream> {
    let tried = address.resolve(names).await?;
    let error = match race(&tried, limit).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    // A slow lookup may have found meanwhile that the server has moved.
    let mut untried = address.last(names).unwrap_or_default();
    untried.retain(|it| !tried.contains(it));
    if untried.is_empty() {
        return Err(error);
    }
    race(&untried, limit).await
}

/// Returns the first connection that succeeds.
async fn race(addresses: &[SocketAddr], limit: Duration) -> io::Result<TcpStream> {
    // Every address gets its turn within the limit, which callers also apply to their requests.
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let stagger = STAGGER.min(limit / count.max(1));
    let mut waiting = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    loop {
        if let Some(address) = waiting.next() {
            attempts.push(attempt(*address, limit));
        }
        tokio::select! {
            biased;
            finished = attempts.next() => match finished {
                Some(Ok(stream)) => return Ok(stream),
                // A missing route for one protocol says less than the answer for the other.
                Some(Err(_)) if last.kind() == io::ErrorKind::ConnectionRefused => {}
                Some(Err(error)) => last = error,
                None => return Err(last),
            },
            () = sleep(stagger), if waiting.len() > 0 => {}
        }
    }
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the connection timed out");
    let stream = timeout(limit, TcpStream::connect(address)).await;
    let stream = stream.map_err(late)??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
