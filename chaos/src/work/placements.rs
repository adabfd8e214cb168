//! Asks the masters and the agents which tasks are live on each agent.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{book, operators};
use crate::history::Fact;
use crate::http::Http;
use crate::nemesis::eventually;
use crate::world::World;

/// The two are asked at different times, so a task that starts or exits can show a difference.
const AGREEMENT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(500);

/// Records both views once they agree, or else after a timeout.
pub async fn note(world: &World) {
    let (http, started) = (Http::default(), Instant::now());
    loop {
        let views = eventually("the tasks of the agents", async || ask(world, &http).await);
        let fact = match views.await {
            Ok((masters, agents)) if masters != agents && started.elapsed() < AGREEMENT => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            Ok((masters, agents)) => Fact::Placements { masters, agents },
            Err(error) => Fact::Settled {
                ok: false,
                detail: format!("{error:#}"),
            },
        };
        return world.history.fact("run", fact);
    }
}

async fn ask(world: &World, http: &Http) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
    let state = &get(http, &world.fronts()[0], "GET_STATE").await?["get_state"];
    let masters = live(&state["get_tasks"]["tasks"]).collect();
    let mut agents = BTreeSet::new();
    for agent in elements(&state["get_agents"]["agents"]) {
        let pid = agent["pid"].as_str().and_then(|it| it.split_once('@'));
        let (_, address) = pid.context("an agent has no address")?;
        let tasks = &get(http, address, "GET_TASKS").await?["get_tasks"];
        for list in ["pending_tasks", "queued_tasks", "launched_tasks"] {
            agents.extend(live(&tasks[list]));
        }
    }
    Ok((masters, agents))
}

async fn get(http: &Http, address: &str, kind: &str) -> Result<Value> {
    let call = json!({"type": kind});
    let answer = http.call(address, operators::PATH, None, &call).await;
    answer.body.context(answer.end.error)
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Names the tasks that are not terminal, each with its agent.
fn live(tasks: &Value) -> impl Iterator<Item = String> {
    elements(tasks).filter_map(|task| {
        let id = task["task_id"]["value"].as_str()?;
        let agent = task["agent_id"]["value"].as_str()?;
        (!book::is_terminal(task["state"].as_str()?)).then(|| format!("{id} on {agent}"))
    })
}
