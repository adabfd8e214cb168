//! A proxy in front of each member, which drops the traffic that a test selects.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::MemberId;

/// The traffic that the proxy drops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    #[default]
    None,
    /// All traffic is dropped.
    Cut,
    /// Responses to this member's requests are dropped.
    Unanswered { from: MemberId, cluster_id: String },
}

/// Forwards connections to one member.
pub(crate) struct Proxy {
    pub(crate) address: String,
    fault: watch::Sender<Fault>,
}

impl Proxy {
    pub(crate) async fn before(member: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let fault = watch::Sender::new(Fault::None);
        let reported = fault.clone();
        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                tokio::spawn(connection(client, member.clone(), reported.subscribe()));
            }
        });
        Self { address, fault }
    }

    pub(crate) fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }
}

async fn connection(client: TcpStream, member: String, fault: watch::Receiver<Fault>) {
    let mut open = fault.clone();
    if open.wait_for(|fault| *fault != Fault::Cut).await.is_err() {
        return;
    }
    // The member may not be up yet: the client sees the connection end.
    let Ok(server) = TcpStream::connect(member).await else {
        return;
    };
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let (asking, answering) = (fault.clone(), fault);
    tokio::select! {
        () = ask(from_client, to_server, asking, asked.clone()) => {}
        () = answer(from_server, to_client, answering, asked) => {}
    }
}

/// The first bytes that a client sends identify it.
const KEPT_BYTES: usize = 64 * 1024;

async fn ask(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut fault: watch::Receiver<Fault>,
    asked: Arc<Mutex<Vec<u8>>>,
) {
    let mut piece = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut piece).await {
        let piece = &piece[..length];
        {
            let mut asked = asked.lock().unwrap();
            if asked.len() < KEPT_BYTES {
                asked.extend_from_slice(piece);
            }
        }
        let open = fault.wait_for(|fault| *fault != Fault::Cut).await.is_ok();
        if !open || to.write_all(piece).await.is_err() {
            return;
        }
    }
}

async fn answer(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut fault: watch::Receiver<Fault>,
    asked: Arc<Mutex<Vec<u8>>>,
) {
    let mut piece = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut piece).await {
        let passes = |fault: &Fault| match fault {
            Fault::None => true,
            Fault::Cut => false,
            Fault::Unanswered { from, cluster_id } => {
                sender(&asked.lock().unwrap(), cluster_id).is_some_and(|sender| sender != *from)
            }
        };
        // A client that has not identified itself yet may do so while it waits.
        loop {
            let passed = passes(&fault.borrow_and_update());
            if passed {
                break;
            }
            tokio::select! {
                changed = fault.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(std::time::Duration::from_millis(1)) => {}
            }
        }
        if to.write_all(&piece[..length]).await.is_err() {
            return;
        }
    }
}

/// Returns the member that sent these bytes. In a message header, the cluster ID is followed by the
/// field `from` (number 2, a varint).
fn sender(asked: &[u8], cluster_id: &str) -> Option<MemberId> {
    let id = cluster_id.as_bytes();
    let after = asked.windows(id.len()).position(|window| window == id)? + id.len();
    match asked.get(after..after + 2)? {
        [0x10, from @ 1..=0x7f] => Some(MemberId::from(*from)),
        _ => None,
    }
}
