//! Tests that task output is returned unchanged to every kind of reader.

use anyhow::Result;
use caprock_client::http::Http;
use caprock_client::sandbox;
use caprock_tests::{Cluster, eventually, wire};
use serde_json::Value;

use super::cli::{caprock, stderr};

/// Returns alternating UTF-8 and Latin-1 lines, and their representation in JSON.
fn lines() -> (Vec<u8>, String) {
    let (mut written, mut shown) = (Vec::new(), String::new());
    for number in 0..9000 {
        if number % 2 == 0 {
            let line = format!("{number:040} gr\u{fc}n \u{20ac} \u{1f980}\n");
            written.extend_from_slice(line.as_bytes());
            shown.push_str(&line);
        } else {
            written.extend_from_slice(format!("{number:040} gr").as_bytes());
            written.extend_from_slice(b"\xfcn\n");
            shown.push_str(&format!("{number:040} gr?n\n"));
        }
    }
    (written, shown)
}

#[tokio::test]
async fn task_output_is_returned_unchanged() -> Result<()> {
    let cluster = Cluster::start(1, 1).await?;
    let (written, shown) = lines();
    let file = cluster.dir.path().join("lines");
    std::fs::write(&file, &written)?;
    // Programs write their output in blocks, which can end in the middle of a line or a character.
    let command = format!(
        "--command=head -c 100003 {0}; sleep 2; tail -c +100004 {0}",
        file.display()
    );
    let masters = format!("--masters={}", cluster.addresses());
    let ran = tokio::task::spawn_blocking(move || {
        caprock(&["run", &masters, "--name=lines", &command, "--deadline=60s"])
    });
    let ran = ran.await?;
    assert!(ran.status.success(), "{}", stderr(&ran));
    assert!(ran.stdout == written, "caprock run");

    let agent = cluster.agents[0].address();
    let path = eventually("the sandbox", async || {
        let state: Value = match wire::get(&agent, "/state").await {
            Ok(answer) => serde_json::from_slice(&answer.body).map_err(|e| e.to_string())?,
            Err(error) => return Err(error.to_string()),
        };
        let executor = &state["completed_frameworks"][0]["completed_executors"][0];
        let directory = executor["directory"].as_str().ok_or(state.to_string())?;
        Ok(format!("{directory}/stdout"))
    });
    let path = path.await;

    let (http, mut read) = (Http::default(), Vec::new());
    loop {
        let piece = sandbox::read_bytes(&http, &agent, &path, read.len() as u64).await?;
        if piece.is_empty() {
            break;
        }
        read.extend_from_slice(&piece);
    }
    assert!(read == written, "the client crate");
    assert!(
        as_the_page_does(&agent, &path).await? == written,
        "the page"
    );
    assert!(as_tools_of_mesos_do(&agent, &path).await? == shown, "JSON");
    Ok(())
}

/// Reads like the web UI: first the size, then byte ranges.
async fn as_the_page_does(agent: &str, path: &str) -> Result<Vec<u8>> {
    let answer = wire::get(agent, &format!("/files/read?path={path}")).await?;
    let size = serde_json::from_slice::<Value>(&answer.body)?["offset"].as_u64();
    let size = usize::try_from(size.expect("a size"))?;
    let mut read = Vec::new();
    while read.len() < size {
        let last = size.min(read.len() + 50_000) - 1;
        let range = format!("bytes={}-{last}", read.len());
        let download = format!("/files/download?path={path}");
        let answer = wire::get_with(agent, &download, &[("Range", &range)]).await?;
        assert_eq!(answer.status, 206, "{}", answer.text());
        read.extend_from_slice(&answer.body);
    }
    Ok(read)
}

/// Reads like Mesos tools: advances the offset by the bytes received, until there are none.
async fn as_tools_of_mesos_do(agent: &str, path: &str) -> Result<String> {
    let mut read = String::new();
    loop {
        let next = format!("/files/read?path={path}&offset={}", read.len());
        let answer: Value = serde_json::from_slice(&wire::get(agent, &next).await?.body)?;
        let data = answer["data"].as_str().expect("text");
        if data.is_empty() {
            return Ok(read);
        }
        assert_eq!(answer["offset"], read.len());
        read.push_str(data);
    }
}
