//! Serves ZooKeeper clients, one per connection. No state is kept between connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::answer::{Directory, children_changed};
use crate::request::{Connect, Operation, Request};
use crate::{Entry, frame};

const CONNECTIONS_MAX: usize = 10_000;
/// The idle timeout. Clients ping every third of their session timeout, which is at most 40 s.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The health check command, which monitors send in place of a length.
const RUOK: [u8; 4] = *b"ruok";
/// The number of directories that one connection can watch. A detector watches one.
const WATCHES_MAX: usize = 16;
/// Mesos parses a sequence number as a positive 32-bit integer. The upper half of that range is
/// left for the entries of other masters.
const OWN_NUMBER_MAX: u32 = 1 << 30;

/// The entries that follow the server's own.
#[derive(Debug, Default)]
struct Others {
    change: u32,
    entries: BTreeMap<u32, String>,
}

impl Others {
    /// Numbers the entries after all earlier ones, because clients cache an entry by its name.
    fn replace(&mut self, entries: &[Entry]) {
        self.entries = (self.change + 1..)
            .zip(entries.iter().map(Entry::json))
            .collect();
        self.change = (self.entries.last_key_value()).map_or(self.change + 1, |(last, _)| *last);
    }
}

/// Serves `listener` while `usable` is true. While it is false, clients are disconnected so that
/// they try another server. Returns when the sender of `usable` is dropped.
///
/// `entry` returns the leader entry for clients that connected to the given local address.
/// `others` are listed after it.
pub async fn serve(
    listener: TcpListener,
    usable: watch::Receiver<bool>,
    entry: impl Fn(IpAddr) -> Entry + Send + Sync + 'static,
    mut others: watch::Receiver<Vec<Entry>>,
) {
    // A new number at each start makes a returning client reread the entry.
    let number = rand::random_range(1..=OWN_NUMBER_MAX);
    let numbered = watch::Sender::new(Others {
        change: number,
        ..Others::default()
    });
    numbered.send_modify(|it| it.replace(&others.borrow_and_update()));
    let entry = Arc::new(entry);
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut until = usable.clone();
    let closed = until.wait_for(|_| false);
    tokio::pin!(closed);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Ok(()) = others.changed() => {
                numbered.send_modify(|it| it.replace(&others.borrow_and_update()));
                continue;
            }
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
        let others = numbered.subscribe();
        tokio::spawn(async move {
            let _place = place;
            let ended = tokio::select! {
                ended = converse(stream, client, number, &*entry, others) => ended,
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
    mut others: watch::Receiver<Others>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let dialled = stream.local_addr()?.ip().to_canonical();
    let Some(first) = message(&mut stream).await? else {
        return stream.write_all(b"imok").await;
    };
    let connect = Connect::read(&first).map_err(io::Error::other)?;
    let own = entry(dialled).json();
    let list = |others: &Others| {
        let mut entries = others.entries.clone();
        entries.insert(number, own.clone());
        let change = others.change;
        Directory { change, entries }
    };
    let mut directory = list(&others.borrow_and_update());
    let session = rand::random_range(1..i64::MAX);
    stream
        .write_all(&directory.connected(&connect, session))
        .await?;
    let (mut reader, mut writer) = stream.split();
    let mut watched = BTreeSet::<String>::new();
    loop {
        let mut reading = std::pin::pin!(message(&mut reader));
        let message = loop {
            tokio::select! {
                message = &mut reading => break message?,
                // Closing the connection would move the client to another master.
                Ok(()) = others.changed() => {
                    directory = list(&others.borrow_and_update());
                    for path in std::mem::take(&mut watched) {
                        writer.write_all(&children_changed(&path)).await?;
                    }
                }
            }
        };
        let Some(message) = message else { break };
        let request = Request::read(&message).map_err(io::Error::other)?;
        let listed = match &request.operation {
            Operation::GetChildren { path, .. } => std::slice::from_ref(path),
            Operation::SetWatches { directories, .. } => directories.as_slice(),
            Operation::Create { path } => {
                tracing::debug!(%client, path, "ZooKeeper emulation cannot create znodes");
                &[]
            }
            _ => &[],
        };
        // Clients ignore an event for a directory that they have listed without a watch.
        watched.extend(listed.iter().take(WATCHES_MAX - watched.len()).cloned());
        writer
            .write_all(&directory.answer(&request).concat())
            .await?;
        if request.operation == Operation::Close {
            break;
        }
    }
    Ok(())
}

/// Reads the next message, or returns `None` for a health check.
async fn message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Vec<u8>>> {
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
