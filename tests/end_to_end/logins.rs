//! The access of people with tokens of a provider. The browser tests of the console log in at a
//! real one.

use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use caprock_auth::jwt::{KeySet, SigningKey};
use caprock_local_cluster::Signal;
use caprock_tests::cluster::{LASTING_LEADER, test_dir};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::secure_cluster::SecureCluster;

/// Publishes the discovery document and a key.
async fn serve_issuer(listener: TcpListener, url: String, keys: KeySet) -> Result<()> {
    let document = json!({"issuer": url, "jwks_uri": url, "keys": json!(keys)["keys"]});
    let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{document}");
    loop {
        let (mut stream, mut head) = (BufReader::new(listener.accept().await?.0), String::new());
        while stream.read_line(&mut head).await? > 2 {}
        stream.write_all(answer.as_bytes()).await?;
    }
}

/// Returns a script that runs `caprock` with the token in a file, at the gateway.
fn with_token(file: &str, arguments: &str) -> String {
    let flags = "--identity none --ca-file master-1/tls/authorities.pem --masters $GATEWAY";
    format!("export CAPROCK_TOKEN_FILE={file}; caprock {arguments} {flags}")
}

#[tokio::test]
async fn person_has_only_the_rights_of_teams_and_loses_them_when_revoked() -> Result<()> {
    let (listener, key) = (
        TcpListener::bind("127.0.0.1:0").await?,
        SigningKey::generate()?,
    );
    let (url, files) = (format!("http://{}", listener.local_addr()?), test_dir()?);
    tokio::spawn(serve_issuer(listener, url.clone(), KeySet::of([&key])));
    let oidc = files.path().join("oidc.json");
    fs::write(
        &oidc,
        json!({"provider": {"issuer": url, "client_id": "caprock"}}).to_string(),
    )?;
    let flag = format!("--oidc={}", oidc.display());
    // Only a leader that has seen a person's token knows the groups.
    let flags = [&LASTING_LEADER[..], &[flag.as_str()]].concat();
    let cluster = SecureCluster::start("127.0.0.1", &[], &flags).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    for (name, groups) in [("Dora", json!(["shop"])), ("eve", Value::Null)] {
        let claims = json!({"iss": url, "aud": "caprock", "iat": now, "exp": now + 900,
            "email": format!("{name}@example.com"), "groups": groups});
        fs::write(cluster.path(name), key.sign(&claims)?)?;
    }
    let members = "caprock team create shop --users $ME && \
                   caprock team add shop group:shop oidc:DORA@example.com dora@example.com";
    cluster
        .prints(members, "nobody can log in as 'dora@example.com'")
        .await?;

    cluster
        .until(&with_token("eve", "whoami"), "no claim 'groups'")
        .await;
    for command in [
        "agent list",
        "secret list",
        "job submit --name a --command true",
    ] {
        cluster
            .fails(&with_token("eve", command), "no team and no ACL names")
            .await?;
    }
    cluster
        .prints(&with_token("Dora", "whoami"), "shop (submitter)")
        .await?;
    cluster
        .fails(&with_token("Dora", "team create blog"), "manage_teams")
        .await?;

    let submit = with_token("Dora", "job submit --name sweep --command true");
    cluster.output(&submit).await?;
    for list in ["job list --submitter", "cluster audit --who"] {
        for (name, is_found) in [("DORA@Example.com", true), ("eve@example.com", false)] {
            let text = cluster
                .output(&format!("caprock {list} oidc:{name}"))
                .await?;
            ensure!(text.contains("sweep") == is_found, "{list} {name}: {text}");
        }
    }

    let remove = "caprock team remove shop oidc:dora@example.com";
    cluster
        .prints(remove, "shop: still a member through group:shop")
        .await?;
    let stream = "curl -sN --cacert master-1/tls/authorities.pem -H \"Authorization: Bearer $(cat \
                  Dora)\" -H Content-Type:application/json -d '{\"type\":\"SUBSCRIBE\"}' \
                  https://$GATEWAY/api/v1";
    let background = format!("({stream} > events; touch closed) > /dev/null 2>&1 &");
    cluster.output(&background).await?;
    cluster
        .until("cat events && test ! -e closed", "SUBSCRIBED")
        .await;
    fs::write(
        cluster.path("lab.yaml"),
        "{name: lab, command: sleep 9, identity: true}",
    )?;
    cluster
        .output(&with_token("Dora", "job submit lab.yaml"))
        .await?;
    cluster
        .output("caprock team update shop --jobs-submit-jobs")
        .await?;
    let revoke = "caprock user revoke oidc:Dora@example.com 2>&1";
    cluster
        .prints(revoke, "their team's jobs: 2 (lab@shop). Stop")
        .await?;
    cluster
        .fails(&with_token("Dora", "job list"), "has revoked")
        .await?;
    cluster.until("test -e closed", "").await;
    cluster
        .output("caprock user restore oidc:dora@example.com")
        .await?;
    cluster.output(&with_token("Dora", "job list")).await?;

    fs::write(&oidc, "provider: []")?;
    cluster.masters[2].signal(Signal::HUP);
    let refusal = "member 3 has refused to reload --oidc";
    cluster.until("caprock status; true", refusal).await;
    Ok(())
}
