//! Proxies one connection according to the rules of its link.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Line;

const CHUNK_BYTES: usize = 16 * 1024;
/// The maximum number of chunks in flight per direction. Further data waits in the sender's
/// buffers.
const CHUNKS: usize = 64;

/// The faults applied to one direction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Way {
    /// Whether traffic is stalled. Data is delayed instead of dropped, as TCP would retransmit it.
    pub held: bool,
    pub delay: Duration,
    /// The maximum random addition to the delay.
    pub jitter: Duration,
    pub bytes_per_second: Option<u32>,
    /// The long-distance line that the traffic crosses. It is not a fault, so healing keeps it.
    pub line: Option<Line>,
}

/// The faults applied to a link's connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether existing and new connections are reset.
    pub cut: bool,
    /// A generation counter. Connections opened in an earlier generation are reset.
    pub resets: u64,
    /// The direction from the client to the master.
    pub there: Way,
    /// The direction from the master to the client.
    pub back: Way,
}

impl Rules {
    /// Clears all faults but keeps the reset generation and the lines.
    pub fn heal(&mut self) {
        let healed = |way: &mut Way| Way {
            line: way.line.take(),
            ..Way::default()
        };
        *self = Rules {
            cut: false,
            resets: self.resets,
            there: healed(&mut self.there),
            back: healed(&mut self.back),
        };
    }
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    There,
    Back,
}

impl Direction {
    fn of(self, rules: &Rules) -> &Way {
        match self {
            Direction::There => &rules.there,
            Direction::Back => &rules.back,
        }
    }
}

/// Serves a connection until it ends or is reset.
pub async fn run(client: TcpStream, real: SocketAddr, rules: watch::Receiver<Rules>) {
    let mut watched = rules.clone();
    let born = watched.borrow().resets;
    let reset = ends(&mut watched, born);
    // A client that was paused while connecting may arrive late.
    let server = tokio::select! {
        () = reset => None,
        server = TcpStream::connect(real) => server.ok(),
    };
    let Some(server) = server else {
        abort(&client);
        return;
    };
    // Disable Nagle's algorithm so that the proxy adds no delay. A failure here only makes it
    // slower.
    drop(client.set_nodelay(true));
    drop(server.set_nodelay(true));
    let (client_end, server_end) = (socket(&client), socket(&server));
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let there = pump(from_client, to_server, rules.clone(), Direction::There);
    let back = pump(from_server, to_client, rules, Direction::Back);
    let was_reset = tokio::select! {
        () = ends(&mut watched, born) => true,
        both = async { tokio::try_join!(there, back) } => both.is_err(),
    };
    if was_reset {
        linger_not(client_end.as_ref());
        linger_not(server_end.as_ref());
    }
}

/// Waits until connections of this generation are reset.
async fn ends(rules: &mut watch::Receiver<Rules>, born: u64) {
    let ended = rules.wait_for(|rules| rules.cut || rules.resets != born);
    drop(ended.await.map(|_| ()));
}

/// Duplicates a socket's handle, so that its options can be set after it is split.
fn socket(stream: &TcpStream) -> Option<socket2::Socket> {
    socket2::SockRef::from(stream).try_clone().ok()
}

fn linger_not(socket: Option<&socket2::Socket>) {
    if let Some(socket) = socket {
        // If this fails, the connection closes with FIN instead of RST, which also works.
        drop(socket.set_linger(Some(Duration::ZERO)));
    }
}

fn abort(stream: &TcpStream) {
    drop(socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO)));
}

/// The error for a broken connection.
#[derive(Debug)]
struct Broken;

/// Moves bytes in one direction.
async fn pump(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut rules: watch::Receiver<Rules>,
    direction: Direction,
) -> Result<(), Broken> {
    let (chunks, mut arrived) = mpsc::channel::<(Instant, Bytes)>(CHUNKS);
    let watched = rules.clone();
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let count = match from.read(&mut buffer).await {
                Ok(0) => return Ok(()),
                Ok(count) => count,
                Err(_) => return Err(Broken),
            };
            let due = Instant::now() + delay(direction.of(&watched.borrow()));
            let chunk = Bytes::copy_from_slice(&buffer[..count]);
            if chunks.send((due, chunk)).await.is_err() {
                return Ok(());
            }
        }
    };
    let write = async {
        while let Some((due, chunk)) = arrived.recv().await {
            // Even a timer that is due waits for the next millisecond.
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            let open = rules.wait_for(|rules| !direction.of(rules).held).await;
            let way = open.map(|rules| direction.of(&rules).clone());
            let way = way.map_err(|_| Broken)?;
            if let Some(line) = &way.line {
                line.carry(due, chunk.len()).await;
            }
            if let Some(limit) = way.bytes_per_second.filter(|l| *l > 0) {
                let seconds = chunk.len() as f64 / f64::from(limit);
                tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            }
            if to.write_all(&chunk).await.is_err() {
                return Err(Broken);
            }
        }
        to.shutdown().await.map_err(|_| Broken)
    };
    tokio::try_join!(read, write).map(|_| ())
}

fn delay(way: &Way) -> Duration {
    let delay = way.delay + way.line.as_ref().map_or(Duration::ZERO, Line::delay);
    if way.jitter.is_zero() {
        return delay;
    }
    delay + rand::rng().random_range(Duration::ZERO..way.jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn linked() -> (TcpStream, TcpStream, watch::Sender<Rules>) {
        let real = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let front = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(front.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, _) = front.accept().await.unwrap();
        let rules = watch::Sender::new(Rules::default());
        let address = real.local_addr().unwrap();
        tokio::spawn(run(accepted, address, rules.subscribe()));
        let (server, _) = real.accept().await.unwrap();
        (client, server, rules)
    }

    #[tokio::test]
    async fn stalled_direction_resumes_where_it_stopped() {
        let (mut client, mut server, rules) = linked().await;
        rules.send_modify(|r| r.there.held = true);
        client.write_all(b"late").await.unwrap();
        server.write_all(b"back").await.unwrap();
        let mut buffer = [0; 4];
        client.read_exact(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"back");
        let mut nothing = [0; 1];
        assert!(server.try_read(&mut nothing).is_err());
        rules.send_modify(Rules::heal);
        server.read_exact(&mut buffer).await.unwrap();
        assert_eq!(&buffer, b"late");
    }

    #[tokio::test]
    async fn reset_closes_both_sides() {
        let (mut client, mut server, rules) = linked().await;
        rules.send_modify(|r| r.resets += 1);
        let mut buffer = [0; 1];
        assert!(!client.read(&mut buffer).await.is_ok_and(|n| n > 0));
        assert!(!server.read(&mut buffer).await.is_ok_and(|n| n > 0));
    }
}
