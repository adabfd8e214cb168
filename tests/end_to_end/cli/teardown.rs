//! `caprock task run` removes its framework, even if its master is lost just as the command ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::command;

/// The last field of a TEARDOWN call in protobuf, which is its type.
const TEARDOWN: [u8; 2] = [0x10, 0x02];

/// When the connections break.
#[derive(Debug, Clone, Copy)]
enum Loss {
    BeforeTheCall,
    BeforeTheResponse,
}

/// Forwards connections to a master, and closes all of them at the first TEARDOWN.
async fn proxy(listener: TcpListener, master: String, loss: Loss, is_lost: Arc<AtomicBool>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Ok((client, _)) = listener.accept() => {
                let loss = (!is_lost.load(Ordering::SeqCst)).then_some(loss);
                connections.spawn(forward(client, master.clone(), loss));
            }
            Some(ended) = connections.join_next() => if matches!(ended, Ok(Ok(true))) {
                is_lost.store(true, Ordering::SeqCst);
                connections.abort_all();
            }
        }
    }
}

/// Returns whether the connection has ended because of the loss.
async fn forward(mut client: TcpStream, master: String, loss: Option<Loss>) -> Result<bool> {
    let mut server = TcpStream::connect(master).await?;
    let (mut request, mut response) = (vec![0; 65536], vec![0; 65536]);
    let mut drops_response = false;
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let bytes = &request[..length?];
                match loss.filter(|_| bytes.ends_with(&TEARDOWN)) {
                    Some(Loss::BeforeTheCall) => return Ok(true),
                    Some(Loss::BeforeTheResponse) => drops_response = true,
                    None if bytes.is_empty() => return Ok(false),
                    None => {}
                }
                server.write_all(bytes).await?;
            }
            length = server.read(&mut response) => {
                let bytes = &response[..length?];
                if drops_response || bytes.is_empty() {
                    return Ok(drops_response);
                }
                client.write_all(bytes).await?;
            }
        }
    }
}

#[tokio::test]
async fn framework_is_removed_although_the_teardown_or_its_response_is_lost() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let master = cluster.masters[0].address();
    for loss in [Loss::BeforeTheCall, Loss::BeforeTheResponse] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let masters = format!("--masters={}", listener.local_addr()?);
        let is_lost = Arc::new(AtomicBool::new(false));
        let proxy = tokio::spawn(proxy(listener, master.clone(), loss, Arc::clone(&is_lost)));
        let run = [
            "task",
            "run",
            "--command=true",
            "--timeout=30secs",
            &masters,
        ];
        let ended = command::run(&run).await?;
        proxy.abort();
        ensure!(is_lost.load(Ordering::SeqCst), "{loss:?} did not happen");
        let is_clean = ended.success && !ended.stderr.contains("cannot");
        ensure!(is_clean, "{loss:?}: {ended:?}");
        eventually("the removal", async || {
            let state: Value = serde_json::from_str(&wire::get(&master, "/state").await?.text())?;
            ensure!(state["frameworks"] == serde_json::json!([]), "{state}");
            Ok(())
        })
        .await;
    }
    Ok(())
}
