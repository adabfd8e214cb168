//! WebSockets, event streams, gRPC and HTTPS through both proxies, set up as the guide says.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use caprock_tests::eventually;
use serde_json::{Value, json};

use super::edge::Edge;
use super::traefik;
use crate::cli::stderr;
use crate::command::output;

const GUIDE: &str = include_str!("../../../docs/guides/routing.md");
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/routed.py");
/// Debian's Python has the package `python3-grpcio`.
const PYTHON: &str = "/usr/bin/python3";

/// Returns the paragraph of the guide that starts with this text, up to the end of its code block.
fn from_guide(start: &str) -> Result<&'static str> {
    let at = GUIDE
        .find(start)
        .with_context(|| format!("the guide lacks '{start}'"))?;
    GUIDE[at..].split("```").next().context("a code block")
}

fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let ended = Command::new(program).args(arguments).output()?;
    ensure!(ended.status.success(), "{arguments:?}: {}", stderr(&ended));
    Ok(String::from_utf8(ended.stdout)?)
}

/// Stores a key with a self-signed certificate as the secret `NAME-pem`, and returns the path of
/// the certificate.
async fn certificate(edge: &Edge, name: &str) -> Result<String> {
    let path = |kind| format!("{}/{name}.{kind}", edge.cluster.dir.path().display());
    let ([key, certificate, both], host) = (
        ["key", "crt", "pem"].map(path),
        format!("{name}.example.com"),
    );
    let script = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={host} \
         -addext subjectAltName=DNS:{host} -keyout {key} -out {certificate} && \
         cat {certificate} {key} > {both}"
    );
    run("sh", &["-c", &script])?;
    let (secret, masters) = (format!("{name}-pem"), edge.cluster.addresses());
    output(&[
        "secret",
        "set",
        &secret,
        "--file",
        &both,
        "--masters",
        &masters,
    ])
    .await?;
    Ok(certificate)
}

fn service(name: &str, port: &str, routes: &Value) -> Value {
    json!({"name": name, "named_ports": {port: "auto"}, "constraints": "number == 1",
        "command": format!("exec {PYTHON} {PROGRAM} serve-{port} $PORT0"),
        "service": {"health": {"tcp": true, "interval": "1s", "grace": "2m"},
            "min_healthy_time": "0s", "stop_delay": "0s", "routes": routes}})
}

/// Makes each minute of HAProxy's timeouts last a second, so that a short silence exceeds them.
fn sped_up(recipe: &str) -> String {
    let line = |line: &str| match line.trim_start().starts_with("timeout ") {
        true => line.replace("m\n", "s\n").replace("h\n", "m\n"),
        false => line.to_owned(),
    };
    recipe.split_inclusive('\n').map(line).collect()
}

/// Waits until a client of `routed.py` succeeds.
async fn succeeds(arguments: &[&str]) {
    let arguments = [&[PROGRAM], arguments].concat();
    eventually(arguments[1], async || run(PYTHON, &arguments)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_grpc_and_https_pass_through_both_proxies() -> Result<()> {
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let mut edge = Edge::start(1, &traefik).await?;
    let (shop, vault) = (
        certificate(&edge, "shop").await?,
        certificate(&edge, "vault").await?,
    );
    let (ca, other_ca) = (
        std::fs::read_to_string(&vault)?,
        std::fs::read_to_string(&shop)?,
    );
    let [traefik_https, haproxy_https, haproxy_grpc, haproxy_vault] =
        [0, 1, 2, 3].map(|at| edge.ports[0][at]);
    let file = from_guide("  certs/shop.pem:")?;
    let add = |recipe: &str, ports: &str, files: &str| {
        let recipe = recipe.replace("\nfiles:\n", &format!("\nfiles:\n{files}"));
        recipe.replace("named_ports: {", &format!("named_ports: {{{ports}, "))
    };
    edge.recipes[0] = add(&edge.recipes[0], &format!("https: {traefik_https}"), file);
    let sections = from_guide("listen rpc")?
        .lines()
        .map(|it| format!("    {it}\n"));
    let sections = format!("\n{}service:\n", sections.collect::<String>());
    edge.recipes[1] = add(
        &sped_up(&edge.recipes[1].replace("\nservice:\n", &sections)),
        &format!("https: {haproxy_https}, grpc: {haproxy_grpc}, vault: {haproxy_vault}"),
        &format!("{file}  vault-ca.pem: {}\n", json!(ca)),
    );
    let routes = json!([
        {"host": "vault.example.com", "protocol": "https", "ca": ca},
        {"host": "alias", "protocol": "https", "ca": ca, "server_name": "vault.example.com"},
        {"host": "unverified", "protocol": "https", "insecure_skip_verify": true},
        {"host": "other-name", "protocol": "https", "ca": ca},
        {"host": "other-ca", "protocol": "https", "ca": other_ca,
            "server_name": "vault.example.com"},
        {"host": "no-ca", "protocol": "https", "server_name": "vault.example.com"}]);
    let mut secure = service("vault", "https", &routes);
    secure["files"] = json!({"key.pem": {"secret": "vault-pem"}});
    secure["service"]["health"] =
        json!({"http": "/", "tls": true, "interval": "1s", "grace": "2m"});
    let grpc = json!([{"host": "shop.example.com", "path": "/Shop", "protocol": "grpc"}]);
    let web = service("web", "http", &json!(["shop.example.com", "127.0.0.1"]));
    edge.deploy(&[web, service("rpc", "grpc", &grpc), secure])?;
    edge.expect(200, "hello").await;

    let [traefik, haproxy] = edge.proxies.clone();
    let [traefik_https, haproxy_https, haproxy_grpc, haproxy_vault] =
        [traefik_https, haproxy_https, haproxy_grpc, haproxy_vault]
            .map(|it| format!("127.0.0.1:{it}"));
    succeeds(&["get", &traefik_https, &shop]).await;
    succeeds(&["get", &haproxy_https, &shop]).await;
    for client in [["streams", &traefik], ["streams", &haproxy]] {
        run(PYTHON, &[&[PROGRAM][..], &client].concat())?;
    }
    run(PYTHON, &[PROGRAM, "streams", &haproxy_https, &shop])?;
    succeeds(&["call", &traefik]).await;
    succeeds(&["call", &traefik_https, &shop]).await;
    succeeds(&["call", &haproxy_grpc]).await;
    succeeds(&["get", &haproxy_vault]).await;
    for (host, is_trusted) in [
        ("vault.example.com", true),
        ("alias", true),
        ("unverified", true),
        ("other-name", false),
        ("other-ca", false),
        ("no-ca", false),
    ] {
        let (header, url) = (format!("Host: {host}"), format!("http://{traefik}/"));
        let expected = if is_trusted {
            "hello 200"
        } else {
            "Internal Server Error 500"
        };
        eventually(host, async || {
            let text = run(
                "curl",
                &[
                    "-s",
                    "--noproxy",
                    "*",
                    "-w",
                    " %{http_code}",
                    "-H",
                    &header,
                    &url,
                ],
            )?;
            ensure!(text == expected, "{text}");
            Ok(())
        })
        .await;
    }
    Ok(())
}
