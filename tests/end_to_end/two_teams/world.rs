//! A cluster that requires TLS, with two teams and their objects.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use caprock_tests::cluster::{LASTING_LEADER, free_ports, test_dir};
use caprock_tests::{Cluster, Process, eventually};
use caprock_tls::Material;
use http::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::client::{Caller, Callers, Door, PASSWORD, Request, Stream, To};
use super::objects::{ADMIN, Identity, Team, USER, id, list, reserved_disk, text};
use crate::access_table::world::{EXECUTORS, Security, borrowed, join_flags, material, run};
use crate::command::output;

/// A submitter of the ACL file, who may run tasks as the user of both teams.
pub const SUBMITTER: &str = "old";

const SHOP: Identity = Identity {
    name: "shop",
    admin: "ann",
    marker: "apricot",
    door: Door::Leader,
};
/// The administrator of this team has a certificate instead of a password.
const BLOG: Identity = Identity {
    name: "blog",
    admin: "ben",
    marker: "bramble",
    door: Door::Follower,
};

/// A stream of events that a caller opened before the teams had objects.
pub struct Watch {
    pub caller: &'static str,
    request: Request,
    pub stream: Stream,
}

impl fmt::Display for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the stream of {} from {}", self.caller, self.request)
    }
}

pub struct World {
    pub teams: [Team; 2],
    pub watches: Vec<Watch>,
    pub callers: Callers,
    pub agent_id: String,
    /// The sender of libprocess messages that get no reply.
    pub silent_port: TcpListener,
    admin: Caller,
    _gateway: Process,
    cluster: Cluster,
}

async fn start_processes() -> Result<(Cluster, Process)> {
    let principals = [ADMIN, SUBMITTER, SHOP.admin, BLOG.admin];
    let passwords = json!(principals.map(|name| json!({"principal": name, "secret": PASSWORD})));
    let acls = json!({"role_bindings": [
        {"role": "admin", "principals": [ADMIN]},
        {"role": "submitter", "principals": [SUBMITTER], "users": [USER]},
    ]});
    let (acls, credentials) = (
        format!("--acls={acls}"),
        format!("--credentials={passwords}"),
    );
    let dir = test_dir()?;
    let token = dir.path().join("master.token");
    std::fs::write(&token, output(&["token", "create", "--new-cluster"]).await?)?;
    let token = format!("--join-token-file={}", token.display());
    let flags = ["--tls=require", &token, &acls, &credentials];
    // The test relies on streams, and on who leads.
    let flags = [&flags[..], &LASTING_LEADER].concat();
    let mut cluster = Cluster::start_masters(dir, &free_ports(2)?, &flags)?;

    let security = Security {
        requires_tls: true,
        ..Security::default()
    };
    let key = cluster.dir.path().join("key");
    std::fs::write(&key, "key of executor tokens")?;
    let mut flags = join_flags(&cluster, security, "agent").await?;
    flags.extend([
        acls,
        format!("--http-credentials={passwords}"),
        format!("--jwt-secret-key={}", key.display()),
        EXECUTORS.to_owned(),
        "--executor-registration-timeout=1hrs".to_owned(),
    ]);
    cluster.start_agent(&borrowed(&flags))?;
    let flags = join_flags(&cluster, security, "gateway").await?;
    let gateway = cluster.start_gateway(&borrowed(&flags)).await?;
    Ok((cluster, gateway))
}

/// Waits for the agent, and returns the callers and the agent's ID.
async fn connect(cluster: &Cluster, gateway: &Process) -> Result<(Callers, String)> {
    let data_dir = format!("--data-dir={}/master-1", cluster.dir.path().display());
    run(
        cluster,
        BLOG.admin,
        &["login", &data_dir, "--name", BLOG.admin],
    )
    .await;
    let certificate = material(cluster, BLOG.admin).await;
    let mut callers = Callers {
        leader: cluster.masters[0].address(),
        follower: cluster.masters[1].address(),
        gateway: gateway.address(),
        agent: cluster.agents[0].address(),
        trust: Material {
            own: None,
            ..certificate.clone()
        },
        certified: (BLOG.admin, certificate),
    };
    // A gateway would name itself as the leader.
    let admin = callers.get(ADMIN, Door::Follower)?;
    let state = eventually("the agent", async || {
        let state = admin.json(&Request::get("/state")).await?;
        ensure!(state["slaves"][0]["active"] == true, "{state}");
        Ok(state)
    })
    .await;
    if text(&state["leader"])?.ends_with(&callers.follower) {
        std::mem::swap(&mut callers.leader, &mut callers.follower);
    }
    Ok((callers, text(&state["slaves"][0]["id"])?))
}

async fn create_team(admin: &Caller, team: Identity, agent: &str) -> Result<()> {
    let name = team.name;
    let create = Request::post("/teams", json!({"name": name, "users": [USER]}));
    // The masters accept teams once they know each other's version.
    eventually(name, async || admin.text(&create).await).await;
    for (principal, permissions) in [(team.admin, "admin"), (&team.viewer(), "viewer")] {
        let path = format!("/teams/{name}/members/{principal}");
        let body = json!({ "permissions": permissions });
        admin.text(&Request::new(Method::PUT, path, body)).await?;
    }
    let fields = json!({
        "quota_configs": [{"role": name, "limits": {"cpus": {"value": 100}}}],
        "weight_infos": [{"role": name, "weight": 2}],
        "agent_id": id(agent), "resources": [reserved_disk(100.0, name, ADMIN)],
    });
    for kind in ["UPDATE_QUOTA", "UPDATE_WEIGHTS", "RESERVE_RESOURCES"] {
        admin.text(&Request::call(kind, &fields)).await?;
    }
    Ok(())
}

impl World {
    pub async fn start() -> Result<Self> {
        let (cluster, gateway) = start_processes().await?;
        let (callers, agent_id) = connect(&cluster, &gateway).await?;
        let admin = callers.get(ADMIN, Door::Leader)?;
        create_team(&admin, SHOP, &agent_id).await?;
        create_team(&admin, BLOG, &agent_id).await?;
        let ann = callers.get(SHOP.admin, SHOP.door)?;
        let ben = callers.get(BLOG.admin, BLOG.door)?;
        let submitter = callers.get(SUBMITTER, Door::Follower)?;

        let mut watches = Vec::new();
        for caller in [&ann, &ben, &submitter] {
            let operator = Request::post("/api/v1", json!({"type": "SUBSCRIBE"}));
            for request in [operator, Request::get("/events?follow")] {
                let stream = caller.open(&request).await?;
                ensure!(stream.response().is_success(), "{request}: {stream:?}");
                let caller = caller.name;
                watches.push(Watch {
                    caller,
                    request,
                    stream,
                });
            }
        }

        // These jobs take the lowest IDs, which could not be told from those of the masters.
        let queued = json!({"name": "plain", "user": USER, "command": "true", "cpus": 1000});
        for _ in &cluster.masters {
            let submit = Request::post("/jobs", &queued);
            eventually("the job runner", async || submitter.text(&submit).await).await;
        }
        let shop_jobs = SHOP.submit(&ann, &agent_id).await?;
        let blog_jobs = BLOG.submit(&ben, &agent_id).await?;
        let shop_tasks = Identity::tasks_of(&ann, &shop_jobs).await?;
        let blog_tasks = Identity::tasks_of(&ben, &blog_jobs).await?;
        let shop_framework = SHOP.launch(&ann, &agent_id).await?;
        let blog_framework = BLOG.launch(&ben, &agent_id).await?;
        let teams = tokio::try_join!(
            Box::pin(SHOP.complete(&ann, (shop_jobs, shop_tasks), shop_framework)),
            Box::pin(BLOG.complete(&ben, (blog_jobs, blog_tasks), blog_framework)),
        )?;
        let world = Self {
            teams: teams.into(),
            watches,
            callers,
            agent_id,
            silent_port: TcpListener::bind("127.0.0.1:0").await?,
            admin,
            _gateway: gateway,
            cluster,
        };
        world.wait_for_exits().await?;
        Ok(world)
    }

    /// Waits for the containers that exit by themselves, so that they change no snapshot.
    async fn wait_for_exits(&self) -> Result<()> {
        let tasks = self.teams.iter().flat_map(|team| &team.tasks);
        for parent in tasks.filter_map(|task| task.container.as_ref()) {
            for name in super::objects::REMOVALS {
                let fields = json!({"container_id": {"value": name, "parent": parent}});
                let wait = Request::call("WAIT_CONTAINER", &fields).to(To::Agent);
                self.admin.text(&wait).await?;
            }
        }
        Ok(())
    }

    pub fn work_dir(&self) -> PathBuf {
        self.cluster.dir.path().join("agent-1")
    }

    /// Returns facts that change if anything is created, changed or removed.
    pub async fn snapshot(&self) -> Result<BTreeSet<String>> {
        let get = async |path: &str| self.admin.json(&Request::get(path)).await;
        let mut facts = BTreeSet::new();
        let mut note = |object: &Value, fields: &[&str]| {
            let values = fields
                .iter()
                .map(|name| format!("{name}={} ", object[name]));
            facts.insert(values.collect::<String>());
        };
        for job in list(&get("/jobs?all").await?) {
            let job = get(&format!("/jobs/{}", job["id"])).await?;
            note(
                &job,
                &["id", "state", "version", "spec", "schedule", "volumes"],
            );
            list(&job["runs"]).for_each(|run| note(run, &["id", "state"]));
        }
        let state = get("/state").await?;
        for framework in list(&state["frameworks"]) {
            note(
                framework,
                &["id", "name", "active", "connected", "roles", "labels"],
            );
            list(&framework["tasks"]).for_each(|it| note(it, &["framework_id", "id", "state"]));
        }
        for agent in list(&state["slaves"]) {
            note(agent, &["active", "deactivated", "reserved_resources_full"]);
        }
        let call = Request::call("GET_CONTAINERS", &json!({"show_nested": true}));
        let containers = self.admin.json(&call.to(To::Agent)).await?;
        list(&containers["get_containers"]["containers"])
            .for_each(|it| note(it, &["container_id"]));
        note(&get("/job-queue").await?, &["order", "backfill"]);
        for path in [
            "/teams",
            "/secrets",
            "/quota",
            "/weights",
            "/maintenance/schedule",
        ] {
            facts.insert(format!("{path}: {}", get(path).await?));
        }
        Ok(facts)
    }
}
