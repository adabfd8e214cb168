//! Tests a server with a low open file limit. The limit applies to the whole process, so this is a
//! separate test binary.

mod wire;

use std::time::Duration;

use caprock_process::open_files;
use tokio::net::TcpStream;
use wire::{get, start};

#[tokio::test]
async fn clients_are_rejected_before_agents() {
    open_files::restore(256).unwrap();
    let address = start("");
    assert!(get(address, "/", "").await.starts_with("HTTP/1.1 200 "));

    // Both ends of each connection are files of this process.
    let mut idle = Vec::new();
    for _ in 0..55 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    let refused = loop {
        let answer = get(address, "/", "").await;
        if !answer.starts_with("HTTP/1.1 200 ") {
            break answer;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "no connection was rejected"
        );
        idle.push(TcpStream::connect(address).await.unwrap());
    };
    assert!(refused.starts_with("HTTP/1.1 503 "), "{refused}");
    assert!(refused.contains("\r\nConnection: close\r\n"), "{refused}");
    assert!(refused.contains("256 files"), "{refused}");
    assert!(
        get(address, "/agent", "")
            .await
            .starts_with("HTTP/1.1 200 ")
    );

    drop(idle);
    loop {
        if get(address, "/", "").await.starts_with("HTTP/1.1 200 ") {
            break;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "connections are still rejected"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
