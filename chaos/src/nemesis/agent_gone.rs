//! An agent is marked gone while a gateway is paused and the leader changes. The fault brings its
//! own agent and a scheduler that never reconciles, so the rest of the workload is unharmed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::Signal;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{TIMEOUT, eventually, leader_or_any};
use crate::history::{Fact, Outcome};
use crate::http::{Http, Stream};
use crate::work::book::is_terminal;
use crate::work::{self, calls, operators, scheduler};
use crate::world::World;

const KIND: &str = "agent-gone";
const GATEWAY: &str = "gateway-1";
/// Time for the gateway to resume the stream and deliver the missed events.
const CATCH_UP: Duration = Duration::from_secs(30);

/// A scheduler with one task, on the agent whose resources are reserved for its role.
struct Observer {
    name: String,
    http: Http,
    address: String,
    stream: Stream,
    framework: String,
    agent: Option<String>,
    is_running: bool,
    /// The task and the agent, while the scheduler believes them to be active.
    believed: BTreeSet<String>,
}

pub async fn run(world: &World, random: &mut StdRng) -> Result<()> {
    let name = format!("spare-{}", world.faults());
    let resources =
        format!("cpus({name}):1;mem({name}):256;disk({name}):256;ports({name}):[40000-40001]");
    world.start_agent(&name, &resources, &[]).await?;
    let result = inject(world, random, &name).await;
    world.nodes.remove(&name).await;
    result
}

async fn inject(world: &World, random: &mut StdRng, name: &str) -> Result<()> {
    let mut observer = Observer::subscribe(world, name).await?;
    let started = timeout(TIMEOUT, observer.serve_until(|it| it.is_running)).await;
    started.context("the task on the spare agent did not start")??;
    let agent = observer.agent.clone().context("no agent was offered")?;

    let leader = leader_or_any(world, random);
    let fault = world.begin(KIND, &format!("{name}, while {leader} is down"));
    world.nodes.expect_exit(name);
    world.nodes.signal(GATEWAY, Signal::STOP);
    world.nodes.kill(&leader).await;
    let marked = mark_gone(world, &observer.http, &agent).await;
    world.nodes.signal(GATEWAY, Signal::CONT);
    world.nodes.start(&leader)?;
    world.end(fault, KIND);
    marked?;

    // After a timeout the checker reports what the scheduler still believes.
    let caught_up = timeout(CATCH_UP, observer.serve_until(|it| it.believed.is_empty())).await;
    caught_up.unwrap_or(Ok(()))?;
    let recorded = work::active_tasks(world, name).await?;
    let believed = observer.believed.clone();
    world.history.fact(name, Fact::View { believed, recorded });
    let teardown = json!({"type": "TEARDOWN", "framework_id": {"value": observer.framework}});
    observer.call(&teardown).await
}

async fn mark_gone(world: &World, http: &Http, agent: &str) -> Result<()> {
    let call = json!({
        "type": "MARK_AGENT_GONE",
        "mark_agent_gone": {"agent_id": {"value": agent}},
    });
    eventually("MARK_AGENT_GONE", async || {
        for address in world.fronts() {
            let answer = http.call(&address, operators::PATH, None, &call).await;
            if answer.end.outcome == Outcome::Ok {
                return Ok(());
            }
        }
        anyhow::bail!("no master accepted the call")
    })
    .await
}

impl Observer {
    async fn subscribe(world: &World, name: &str) -> Result<Self> {
        let (http, address) = (Http::default(), world.gateways().remove(0));
        let call = calls::subscribe(name, None);
        let open = async || http.subscribe(&address, scheduler::PATH, &call).await;
        let stream = eventually("SUBSCRIBE", open).await?;
        Ok(Self {
            name: name.to_owned(),
            http,
            address,
            stream,
            framework: String::new(),
            agent: None,
            is_running: false,
            believed: BTreeSet::new(),
        })
    }

    async fn call(&self, call: &Value) -> Result<()> {
        let stream = Some(self.stream.id.as_str());
        let answer = self.http.call(&self.address, scheduler::PATH, stream, call);
        let end = answer.await.end;
        ensure!(
            end.outcome != Outcome::Fail,
            "{}: {}",
            call["type"],
            end.error
        );
        Ok(())
    }

    async fn serve_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let text = |id: &Value| id["value"].as_str().unwrap_or_default().to_owned();
        while !is_done(self) {
            let event = self.stream.next().await?.context("the stream ended")?;
            let status = &event["update"]["status"];
            match event["type"].as_str().unwrap_or_default() {
                "SUBSCRIBED" => self.framework = text(&event["subscribed"]["framework_id"]),
                "OFFERS" => {
                    for offer in event["offers"]["offers"].as_array().into_iter().flatten() {
                        let call = self.answer(offer, &text(&offer["id"]));
                        self.call(&call).await?;
                    }
                }
                "UPDATE" => {
                    let state = status["state"].as_str().unwrap_or_default();
                    if !status["uuid"].is_null() {
                        let call = calls::acknowledge(&self.framework, status);
                        self.call(&call).await?;
                    }
                    self.is_running |= state == "TASK_RUNNING";
                    if is_terminal(state) {
                        ensure!(self.is_running, "the task did not start: {status}");
                        self.believed.remove(&text(&status["task_id"]));
                    }
                }
                "FAILURE" => _ = self.believed.remove(&text(&event["failure"]["agent_id"])),
                _ => {}
            }
        }
        Ok(())
    }

    /// Launches the task on the first offer of the spare agent, and declines all other offers.
    fn answer(&mut self, offer: &Value, id: &str) -> Value {
        let is_spare = offer["resources"][0]["reservations"][0]["role"] == *self.name;
        let agent = offer["agent_id"]["value"].as_str();
        let Some(agent) = agent.filter(|_| is_spare && self.agent.is_none()) else {
            return calls::decline(&self.framework, id);
        };
        let task_id = format!("{}-task", self.name);
        let task = json!({
            "name": task_id,
            "task_id": {"value": task_id},
            "agent_id": {"value": agent},
            "resources": offer["resources"],
            "command": {"value": "exec sleep 600"},
        });
        self.agent = Some(agent.to_owned());
        self.believed = [task_id, agent.to_owned()].into();
        calls::accept(&self.framework, id, &[task])
    }
}
