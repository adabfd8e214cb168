//! Tests that metrics name only the principals, frameworks and roles that their reader may see.

use anyhow::{Result, ensure};
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::FrameworkInfo;
use caprock_proto::mesos::v1::scheduler::call;
use caprock_tests::framework::info;
use caprock_tests::scheduler::of_type;
use caprock_tests::wire::{self, JSON, WireScheduler};
use caprock_tests::{Cluster, eventually};
use serde_json::json;

const CREDENTIALS: &str = r#"--credentials=[{"principal":"alice","secret":"a"},
    {"principal":"bob","secret":"b"},{"principal":"eve","secret":"e"},
    {"principal":"ops","secret":"o"}]"#;
const ALICE: (&str, &str) = ("Authorization", "Basic YWxpY2U6YQ==");
const BOB: (&str, &str) = ("Authorization", "Basic Ym9iOmI=");
const EVE: (&str, &str) = ("Authorization", "Basic ZXZlOmU=");
const OPS: (&str, &str) = ("Authorization", "Basic b3BzOm8=");

#[tokio::test]
async fn metrics_hide_the_objects_of_other_teams() -> Result<()> {
    let acls = json!({"role_bindings": [
        {"role": "admin", "principals": ["ops"]},
        {"role": "viewer", "principals": ["eve"]},
    ]});
    let acls = format!("--acls={acls}");
    let realms = [
        "--authenticate-http-readonly",
        "--authenticate-http-readwrite",
    ];
    let cluster = Cluster::start_with(1, 0, &[CREDENTIALS, &acls, realms[0], realms[1]]).await?;
    let address = cluster.addresses();
    let member = json!({"permissions": "submitter"});
    let quota = json!({"role": "bakery", "limits": {"cpus": {"value": 1}}});
    let quota = json!({"type": "UPDATE_QUOTA", "update_quota": {"quota_configs": [quota]}});
    for (request, body) in [
        ("POST /teams", json!({"name": "bakery"})),
        ("POST /teams", json!({"name": "garage"})),
        ("PUT /teams/bakery/members/alice", member.clone()),
        ("PUT /teams/garage/members/bob", member),
        ("POST /api/v1", quota),
    ] {
        let body = body.to_string();
        eventually(request, async || {
            let answer = wire::send(&address, request, &[OPS, JSON], body.as_bytes()).await?;
            ensure!(answer.status == 200, "{}", answer.text());
            Ok(())
        })
        .await;
    }
    let info = FrameworkInfo {
        principal: Some("alice".to_owned()),
        user: "bakery".to_owned(),
        roles: vec!["bakery".to_owned()],
        ..info("oven")
    };
    let oven = WireScheduler::subscribe(&address, MediaType::Json, info).await?;
    assert_eq!(oven.call(of_type(call::Type::Revive)).await?.status, 202);
    for (request, body) in [
        ("GET /metrics", ""),
        ("GET /metrics/snapshot", ""),
        ("POST /api/v1", r#"{"type":"GET_METRICS","get_metrics":{}}"#),
    ] {
        for (who, sees_team, sees_load) in [
            (OPS, true, true),
            (ALICE, true, true),
            (EVE, true, false),
            (BOB, false, false),
        ] {
            let answer = wire::send(&address, request, &[who, JSON], body.as_bytes()).await?;
            let text = answer.text();
            assert!(text.contains("master/elected"), "{request}: {text}");
            for name in ["oven", "alice", "bakery", "quota/roles"] {
                assert_eq!(text.contains(name), sees_team, "{request} {who:?}: {name}");
            }
            let has_load = text.contains(r#"client_load{principal="alice""#);
            assert_eq!(has_load, sees_load && request == "GET /metrics", "{who:?}");
        }
    }
    Ok(())
}
