//! The CLI with a master of a release that it does not support.

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::command::run;

/// Serves only `/version`, and reports each request line.
async fn serve(
    listener: TcpListener,
    version: &str,
    requests: mpsc::UnboundedSender<String>,
) -> Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await?.unwrap_or_default();
        while lines.next_line().await?.is_some_and(|it| !it.is_empty()) {}
        let (status, body) = if request.starts_with("GET /version ") {
            ("200 OK", format!(r#"{{"caprock_version":"{version}"}}"#))
        } else {
            ("404 Not Found", "404 Not Found".to_owned())
        };
        requests.send(request)?;
        let length = body.len();
        let answer = format!(
            "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        stream.write_all(answer.as_bytes()).await?;
    }
}

/// Runs a command that must fail, and returns its output and its requests.
async fn failure(version: &'static str, line: &str) -> Result<(String, Vec<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let masters = format!("--masters={}", listener.local_addr()?);
    let (sender, mut requests) = mpsc::unbounded_channel();
    let server = tokio::spawn(serve(listener, version, sender));
    let flags = [masters.as_str(), "--identity=none"];
    let ended = run(&Vec::from_iter(line.split(' ').chain(flags))).await?;
    server.abort();
    ensure!(!ended.success, "{line}: {ended:?}");
    let requests = std::iter::from_fn(|| requests.try_recv().ok());
    Ok((ended.stdout + &ended.stderr, requests.collect()))
}

#[tokio::test]
async fn rejected_command_names_the_version_only_if_it_is_too_old() -> Result<()> {
    for line in ["status -o json", "job list", "service list", "whoami"] {
        let (text, _) = failure("0.3.0", line).await?;
        ensure!(text.contains("runs Caprock 0.3.0"), "{line}: {text}");
        let (text, _) = failure(caprock_model::release::PREVIOUS, line).await?;
        ensure!(!text.contains("runs Caprock"), "{line}: {text}");
    }
    Ok(())
}

#[tokio::test]
async fn older_master_gets_no_request_whose_condition_it_would_ignore() -> Result<()> {
    for line in [
        "job cancel --state=queued",
        "agent drain a --force-after=1m --yes",
        "token create --voter",
        "token create --role=agent --name=a",
        "job cancel web --team=shop",
        "job submit --command=true --team=shop",
        "job logs web --team=shop",
        "secret delete pw --team=shop",
        "service list --team=shop",
        "task kill web --yes --team=shop",
        "framework teardown web --yes --team=shop",
        "run --name=a --command=true --team=shop",
        "team create shop",
    ] {
        let (text, requests) = failure("0.3.0", line).await?;
        ensure!(text.contains("runs Caprock 0.3.0"), "{line}: {text}");
        // After a failure, the CLI checks whether the address is that of an agent.
        let harmless = ["/version", "/teams", "/redirect", "/api/v1/executor"];
        for request in requests {
            let path = request.strip_prefix("GET ").unwrap_or_default();
            let is_harmless = harmless.iter().any(|it| path.starts_with(it));
            ensure!(is_harmless, "{line}: {request}");
        }
    }
    Ok(())
}
