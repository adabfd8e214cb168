//! Proxies and clients in a cluster with teams.

use anyhow::{Context, Result};
use caprock_tests::cluster::free_ports;
use caprock_tests::{Cluster, wire};
use serde_json::{Value, json};

use super::{DNS_HOST, HAPROXY, TRAEFIK, start_agents, submit, traefik, wait_for_versions, web};

/// The default team has a service of the same name, which the team's clients must not reach.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_and_proxies_of_a_team_reach_its_own_service() -> Result<()> {
    let dns = format!("{DNS_HOST}:{}", free_ports(1)?[0]);
    let mut cluster = Cluster::start_with(1, 0, &[&format!("--dns-listen={dns}")]).await?;
    start_agents(&mut cluster).await?;
    let user = std::process::Command::new("id").arg("-un").output()?.stdout;
    let team = json!({"name": "shop", "users": [String::from_utf8(user)?.trim()]});
    cluster
        .operator()
        .post_path("/teams", team.to_string())
        .await?;
    for team in ["default", "shop"] {
        let mut service = web(team, 0);
        service["team"] = team.into();
        service["service"]["routes"] = if team == "shop" {
            "127.0.0.1"
        } else {
            "a.example"
        }
        .into();
        submit(&cluster, &service.to_string())?;
    }
    let command = r#"for url in $CAPROCK_DISCOVERY; do
        web=$(curl -fs "$url/web?format=text" | head -n 1) && break; done
        test "$(curl -fs "$web")" = shop"#;
    let client = json!({"name": "client", "team": "shop", "command": command});
    submit(&cluster, &client.to_string())?;

    let master = cluster.addresses();
    for (path, teams) in [
        ("/services", json!([null, "shop"])),
        ("/services?team=shop", json!(["shop"])),
        ("/services?team=default", json!([null])),
    ] {
        let list: Value = serde_json::from_slice(&wire::get(&master, path).await?.body)?;
        let rows = list["services"].as_array().context("a list")?.iter();
        assert_eq!(rows.map(|it| it["team"].clone()).collect::<Value>(), teams);
    }

    let recipe = HAPROXY.replace("http: 31990", "http: auto");
    let recipe = (1..=3).fold(recipe, |it, n| {
        it.replace(&format!("10.0.0.{n}:8600"), &dns)
    });
    let recipe = recipe.replace("_tcp.jobs.", "_tcp.shop.jobs.");
    submit(&cluster, &format!("team: shop\n{recipe}"))?;
    wait_for_versions(&master, "haproxy@shop", &["shop"]).await;
    let Some(traefik) = traefik() else {
        return Ok(());
    };
    let recipe = TRAEFIK.replace("exec traefik", &format!("exec {traefik}"));
    let recipe = recipe.replace("http: 31980", "http: auto");
    submit(&cluster, &format!("team: shop\n{recipe}"))?;
    wait_for_versions(&master, "traefik@shop", &["shop"]).await;
    Ok(())
}
