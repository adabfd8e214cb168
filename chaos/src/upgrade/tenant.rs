//! A team with a secret, a service that needs it, a finished job and a job on hold.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::cli::line;
use crate::world::World;

const JOBS: [&str; 3] = ["web", "done", "held"];

#[derive(Debug)]
pub(super) struct Tenant {
    team: String,
    /// What the masters showed after the last change.
    expected: Vec<Value>,
}

impl Tenant {
    pub async fn create(world: &World, cli: &Path, team: &str) -> Result<Self> {
        let mut tenant = Self {
            team: team.to_owned(),
            expected: Vec::new(),
        };
        line(world, cli, &format!("team create {team} --users nobody")).await?;
        std::fs::write(world.settings.dir.join("token"), team)?;
        tenant
            .run(world, cli, "secret set token --file token")
            .await?;
        let mut held = tenant.job("held", "true");
        held["after"] = json!("gate:any");
        let jobs = json!([
            tenant.job("done", "true"),
            tenant.job("gate", "sleep 1000"),
            held
        ]);
        std::fs::write(world.settings.dir.join("jobs.json"), jobs.to_string())?;
        for command in [
            "job submit jobs.json",
            "job hold held",
            "job cancel gate",
            "job wait done",
        ] {
            tenant.run(world, cli, command).await?;
        }
        tenant.deploy(world, cli, team).await?;
        Ok(tenant)
    }

    /// Returns a job that fails unless it receives the team's secret.
    fn job(&self, name: &str, command: &str) -> Value {
        json!({
            "name": name, "cpus": 0.01, "mem": 32, "secrets": {"TOKEN": "token"},
            "command": format!("test $TOKEN = {} && exec {command}", self.team),
        })
    }

    async fn run(&self, world: &World, cli: &Path, command: &str) -> Result<String> {
        line(world, cli, &format!("{command} --team {}", self.team)).await
    }

    /// Deploys a new version of the service.
    pub async fn deploy(&mut self, world: &World, cli: &Path, stage: &str) -> Result<()> {
        let mut web = self.job("web", "sleep 1000000");
        (web["count"], web["service"]) = (json!(2), json!({"parallel": 2}));
        web["env"] = json!({"STAGE": stage});
        std::fs::write(world.settings.dir.join("jobs.json"), web.to_string())?;
        self.run(world, cli, "job submit --wait jobs.json").await?;
        self.expected = self.observe(world, cli).await?;
        Ok(())
    }

    async fn observe(&self, world: &World, cli: &Path) -> Result<Vec<Value>> {
        let mut facts = Vec::new();
        for name in JOBS {
            let shown = self
                .run(world, cli, &format!("job status {name} -o json"))
                .await?;
            let job: Value = serde_json::from_str(&shown)?;
            let all = |list: &str| job[list].as_array().into_iter().flatten();
            // The instances of the previous version may still be stopping.
            let is_current = |run: &&Value| name != "web" || run["version"] == job["version"];
            let tasks: Vec<_> = all("runs")
                .filter(is_current)
                .map(|run| &run["id"])
                .collect();
            let versions: Vec<_> = all("history").map(|it| &it["version"]).collect();
            facts.push(json!({
                "id": job["id"], "spec": job["spec"], "state": job["state"],
                "on_hold": job["on_hold"], "tasks": tasks, "versions": versions,
                "deployments": all("deployments").count(),
            }));
        }
        Ok(facts)
    }

    /// Checks that no job has changed, and that no task was started or replaced.
    pub async fn check(&self, world: &World, cli: &Path) -> Result<()> {
        for (found, expected) in self.observe(world, cli).await?.iter().zip(&self.expected) {
            ensure!(found == expected, "a job was {expected}, and is {found}");
        }
        Ok(())
    }

    /// Runs the job that was on hold, and stops the service.
    pub async fn finish(&self, world: &World, cli: &Path) -> Result<()> {
        for command in ["job release held", "job wait held", "job cancel web"] {
            self.run(world, cli, command).await?;
        }
        Ok(())
    }
}
