//! Conditional changes of secrets and teams, and of everything that has no revision.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{Program, service, start};

const FAILED: &str = "precondition_failed";
const CREATE: [(&str, &str); 1] = [("If-None-Match", "*")];

/// Sends a change three times concurrently with one revision, and returns the sorted statuses.
async fn race(
    who: &Program,
    request: &str,
    revision: &str,
    bodies: [Value; 3],
) -> Result<[u16; 3]> {
    let condition = [("If-Match", revision)];
    let [a, b, c] = bodies
        .each_ref()
        .map(|body| who.send(request, &condition, body));
    let (a, b, c) = tokio::try_join!(a, b, c)?;
    let mut statuses = [a.status, b.status, c.status];
    statuses.sort_unstable();
    Ok(statuses)
}

fn revision(object: &Value) -> Result<String> {
    let revision = object["revision"].as_str().context("a revision")?;
    Ok(format!("\"{revision}\""))
}

#[tokio::test]
async fn secret_changes_only_while_its_condition_holds() -> Result<()> {
    let cluster = start(1, 0).await?;
    let ops = Program("ops", cluster.masters[0].address());
    let (put, delete, value) = ("PUT /secrets/db/key", "DELETE /secrets/db/key", json!("a"));
    assert_eq!(ops.code(put, &[("If-Match", "*")], &value).await?, FAILED);
    let once = [CREATE[0], ("Idempotency-Key", "k")];
    let created = ops.insist(put, &once, &value).await;
    assert_eq!(ops.insist(put, &once, &value).await, created, "a retry");
    assert_eq!(ops.code(put, &CREATE, &value).await?, FAILED);
    let first = revision(&created)?;
    assert_eq!(revision(&ops.get("/secrets").await[0])?, first);

    let values = ["b", "c", "d"].map(Value::from);
    assert_eq!(race(&ops, put, &first, values).await?, [200, 412, 412]);
    let stale = [("If-Match", &*first)];
    assert_eq!(ops.code(delete, &stale, &Value::Null).await?, FAILED);
    let second = revision(&ops.get("/secrets").await[0])?;
    ops.insist(delete, &[("If-Match", &second)], &Value::Null)
        .await;

    // The next secret of this name has the first version again, but another revision.
    assert_eq!(ops.code(put, &stale, &value).await?, FAILED);
    assert_eq!(ops.insist(put, &CREATE, &value).await["version"], 1);
    assert_eq!(ops.code(put, &stale, &value).await?, FAILED);
    Ok(())
}

#[tokio::test]
async fn secret_in_use_is_deleted_only_if_force_is_on() -> Result<()> {
    let cluster = start(1, 0).await?;
    let ann = Program("ann", cluster.masters[0].address());
    ann.insist("PUT /secrets/key", &[], &json!("a")).await;
    let mut job = service("true");
    job["secrets"] = json!({"KEY": "key"});
    ann.insist("POST /jobs", &[], &job).await;
    for (force, status) in [
        ("False", 409),
        ("0", 409),
        ("None", 400),
        ("1&tem=blog", 400),
        ("True", 200),
    ] {
        let request = format!("DELETE /secrets/key?force={force}");
        let answer = ann.send(&request, &[], &Value::Null).await?;
        assert_eq!(answer.status, status, "{force}: {}", answer.text());
    }
    Ok(())
}

#[tokio::test]
async fn team_changes_only_while_its_condition_holds() -> Result<()> {
    let cluster = start(1, 0).await?;
    let ops = Program("ops", cluster.masters[0].address());
    let current = async || {
        let list = ops.get("/teams").await;
        let mut teams = list["teams"].as_array().into_iter().flatten();
        revision(teams.find(|it| it["name"] == "shop").context("the team")?)
    };
    let (first, none) = (current().await?, Value::Null);
    let users = ["a", "b", "c"].map(|user| json!({"users": [user]}));
    let statuses = race(&ops, "PUT /teams/shop", &first, users).await?;
    assert_eq!(statuses, [200, 412, 412]);
    let add = "PUT /teams/shop/members/eve";
    for request in [add, "DELETE /teams/shop/members/ann", "DELETE /teams/shop"] {
        let code = ops.code(request, &[("If-Match", &first)], &none).await?;
        assert_eq!(code, FAILED, "{request}");
    }
    let second = current().await?;
    ops.insist(add, &CREATE, &none).await;
    assert_eq!(ops.code(add, &CREATE, &none).await?, FAILED);
    assert_ne!(current().await?, second, "members are part of the revision");
    let again = json!({"name": "shop", "users": ["nobody"]});
    assert_eq!(ops.code("POST /teams", &CREATE, &again).await?, FAILED);
    Ok(())
}

#[tokio::test]
async fn change_without_a_revision_refuses_a_condition() -> Result<()> {
    let cluster = start(1, 0).await?;
    let ops = Program("ops", cluster.masters[0].address());
    let description = ops.get("/openapi.json").await;
    let mut refused = Vec::new();
    for (path, operations) in description["paths"].as_object().context("paths")? {
        for (method, operation) in operations.as_object().context("operations")? {
            let mut parameters = operation["parameters"].as_array().into_iter().flatten();
            if method == "get" || parameters.any(|it| it["name"] == "If-Match") {
                continue;
            }
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let answer = ops.send(&request, &[("If-Match", "*")], &json!({})).await?;
            assert!(answer.text().contains("has no revision"), "{request}");
            assert_eq!(answer.status, 400, "{request}");
            refused.push(request);
        }
    }
    assert!(refused.contains(&"POST /migration-finish".to_owned()));
    Ok(())
}
