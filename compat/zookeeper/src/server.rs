//! Serves ZooKeeper clients, one per connection. No state is kept between connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::answer::Directory;
use crate::request::{Connect, Operation, Request};
use crate::{Entry, frame};

const CONNECTIONS_MAX: usize = 10_000;
/// The idle timeout. Clients ping every third of their session timeout, which is at most 40 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The health check command, which monitors send in place of a length.
const RUOK: [u8; 4] = *b"ruok";

/// Serves `listener` while `usable` is true. While it is false, clients are disconnected so that
/// they try another server. Returns when the sender of `usable` is dropped.
///
/// `entry` returns the leader entry for clients that connected to the given local address.
pub async fn serve(
    listener: TcpListener,
    usable: watch::Receiver<bool>,
    entry: impl Fn(IpAddr) -> Entry + Send + Sync + 'static,
) {
    // A new number at each start makes a returning client reread the entry. Mesos parses it as a
    // positive 32-bit integer.
    let number = rand::random_range(1..=i32::MAX.cast_unsigned());
    let entry = Arc::new(entry);
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut until = usable.clone();
    let closed = until.wait_for(|_| false);
    tokio::pin!(closed);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = &mut closed => return,
        };
        let (stream, client) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept ZooKeeper client connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if !*usable.borrow() {
            continue;
        }
        let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
            tracing::warn!(%client, limit = CONNECTIONS_MAX, "too many ZooKeeper clients");
            continue;
        };
        let (mut usable, entry) = (usable.clone(), Arc::clone(&entry));
        tokio::spawn(async move {
            let _place = place;
            let ended = tokio::select! {
                ended = converse(stream, client, number, &*entry) => ended,
                _ = usable.wait_for(|usable| !usable) => Ok(()),
            };
            if let Err(error) = ended {
                tracing::debug!(%client, %error, "ZooKeeper client disconnected");
            }
        });
    }
}

async fn converse(
    mut stream: TcpStream,
    client: SocketAddr,
    number: u32,
    entry: &(impl Fn(IpAddr) -> Entry + ?Sized),
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let dialled = stream.local_addr()?.ip().to_canonical();
    let Some(first) = message(&mut stream).await? else {
        return stream.write_all(b"imok").await;
    };
    let connect = Connect::read(&first).map_err(io::Error::other)?;
    let directory = Directory {
        number,
        data: entry(dialled).json(),
    };
    let session = rand::random_range(1..i64::MAX);
    stream
        .write_all(&directory.connected(&connect, session))
        .await?;
    while let Some(message) = message(&mut stream).await? {
        let request = Request::read(&message).map_err(io::Error::other)?;
        if let Operation::Create { path } = &request.operation {
            tracing::debug!(%client, path, "ZooKeeper emulation does not support creating znodes");
        }
        stream
            .write_all(&directory.answer(&request).concat())
            .await?;
        if request.operation == Operation::Close {
            break;
        }
    }
    Ok(())
}

/// Reads the next message, or returns `None` for a health check.
async fn message(stream: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let reading = async {
        let mut length = [0; 4];
        stream.read_exact(&mut length).await?;
        if length == RUOK {
            return Ok(None);
        }
        frame::read_rest(stream, length).await.map(Some)
    };
    timeout(SILENCE_MAX, reading).await?
}
