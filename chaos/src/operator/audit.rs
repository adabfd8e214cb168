//! What the operator does between the procedures: backups, deployments, and a check of everything
//! that the cluster should have kept.

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::seq::IteratorRandom;
use serde_json::Value;

use super::cli::eventually;
use super::event::{Event, Item};
use super::tasks::{LASTING_SECRET, SERVICE, STORE, value_of};
use super::{Backup, Operator, load};
use crate::clock;

const SERVICES: usize = 3;

fn service_name(number: u64) -> String {
    format!("{SERVICE}{number}")
}

fn names(rows: &[Value]) -> impl Iterator<Item = String> {
    rows.iter()
        .filter_map(|row| Some(row["name"].as_str()?.to_owned()))
}

/// Returns the service of a row of `volume list`, whose ID is `jobs.SERVICE.INDEX.NAME`.
fn volume_of(row: &Value) -> Option<Item> {
    let service = row["id"].as_str()?.split('.').nth(1)?;
    Some(Item::Volume(service.to_owned()))
}

impl Operator {
    /// Creates the first secret, service and backup.
    pub(super) async fn prepare(&mut self) -> Result<()> {
        eventually("the first secret", async || {
            let is_set = load::set_secret(&self.cli, &self.journal, LASTING_SECRET).await?;
            ensure!(is_set, "it is refused");
            Ok(())
        })
        .await?;
        self.deploy().await?;
        self.restart_service().await?;
        Box::pin(self.install_store()).await?;
        self.save_backup().await
    }

    /// Makes the backup outdated, or renews it.
    pub(super) async fn days_pass(&mut self) -> Result<()> {
        match self.random.random_range(0..6) {
            0 => Box::pin(self.save_backup()).await,
            1 => Box::pin(self.restart_service()).await,
            2 | 3 => Box::pin(self.deploy()).await,
            _ => Ok(()),
        }
    }

    pub(super) async fn save_backup(&mut self) -> Result<()> {
        self.backup = eventually("a backup", async || {
            let name = format!("backup-{}", self.next_serial());
            let (file, began) = (self.cli.dir.join(&name), clock::now());
            self.cli.once(&["snapshot", "save", &name]).await?;
            Ok(Backup { file, began })
        })
        .await?;
        Ok(())
    }

    /// Starts a new service, and cancels the oldest one if there are too many.
    pub(super) async fn deploy(&mut self) -> Result<()> {
        let number = self.next_serial();
        self.services.insert(number, false);
        if self.services.len() > SERVICES
            && let Some((oldest, _)) = self.services.pop_first()
        {
            let item = Item::Job(service_name(oldest));
            self.journal.note(Event::Released { item });
        }
        eventually("the services", async || self.apply_services().await).await
    }

    /// Restarts a service, so that it reports what is in its volume.
    async fn restart_service(&mut self) -> Result<()> {
        let instances = self.tasks.instances().into_iter();
        let old = instances
            .choose(&mut self.random)
            .context("no service runs")?;
        let name = old.name.clone();
        self.journal.note(Event::Agreed { name });
        // A second attempt could restart it twice.
        let words = ["job", "restart", &old.name, "--timeout=1mins"];
        self.cli.once(&words).await?;
        eventually("a restarted service", async || {
            let mut instances = self.tasks.instances().into_iter();
            ensure!(instances.any(|it| it.name == old.name && it.pid != old.pid));
            Ok(())
        })
        .await
    }

    /// Submits the services that are missing and cancels the others. Fails until exactly the right
    /// ones run.
    pub(super) async fn apply_services(&mut self) -> Result<()> {
        let jobs = self.cli.rows(&["job", "list"]).await?;
        let wanted: Vec<String> = self.services.keys().copied().map(service_name).collect();
        for job in jobs
            .iter()
            .filter(|job| job["kind"] == "service" && job["name"] != STORE)
        {
            let name = job["name"].as_str().context("a job without a name")?;
            if !wanted.iter().any(|it| it == name) && job["state"] != "cancelling" {
                self.journal.note(Event::Agreed {
                    name: name.to_owned(),
                });
                self.cli.once(&["job", "cancel", name]).await?;
            }
        }
        for name in wanted
            .iter()
            .filter(|name| !names(&jobs).any(|it| it == **name))
        {
            let job = self.tasks.service(name);
            load::submit(&self.cli, &self.journal, name, &job).await?;
        }
        let instances = self.tasks.instances();
        let is_listed = |id: u64| {
            jobs.iter()
                .any(|job| job["id"] == id && job["state"] != "cancelling")
        };
        let mut running: Vec<&String> = instances.iter().map(|it| &it.name).collect();
        running.sort_by_key(|name| wanted.iter().position(|it| it == *name));
        ensure!(
            running.iter().copied().eq(&wanted) && instances.iter().all(|it| is_listed(it.id)),
            "the services should be {wanted:?}, but {instances:?} run, and the jobs are {}",
            Value::from(jobs.clone())
        );
        for (number, has_started) in &mut self.services {
            if !std::mem::replace(has_started, true) {
                let (item, began) = (Item::Volume(service_name(*number)), clock::now());
                self.journal.note(Event::Acknowledged { item, began });
            }
        }
        Ok(())
    }

    /// Makes any member the leader, has it use its keys, and records what the cluster contains.
    pub(super) async fn audit(&mut self) -> Result<()> {
        self.site.settle().await?;
        let chosen = self.random.random_range(0..self.site.members.len());
        self.lead(chosen).await?;
        self.site.token("agent", "unused").await?;
        let began = clock::now();
        let (secrets, jobs, volumes) = eventually("the lists", async || {
            let secrets = self.cli.rows(&["secret", "list"]).await?;
            let jobs = self.cli.rows(&["job", "list", "--all"]).await?;
            Ok((secrets, jobs, self.cli.rows(&["volume", "list"]).await?))
        })
        .await?;
        let items = names(&secrets).map(Item::Secret);
        let items = items.chain(names(&jobs).map(Item::Job));
        let items = items.chain(volumes.iter().filter_map(volume_of)).collect();
        self.journal.note(Event::Listed { items, began });
        let newest = secrets.iter().max_by_key(|row| row["updated_at"].as_i64());
        let newest = newest.and_then(|row| row["name"].as_str());
        self.read_secrets(newest.unwrap_or(LASTING_SECRET)).await
    }

    /// Makes the member at this position the leader.
    pub(super) async fn lead(&mut self, at: usize) -> Result<()> {
        let id = self.site.members[at].id;
        eventually("a transfer of leadership", async || {
            let rows = self.site.quorum().await?;
            if !rows
                .iter()
                .any(|row| row["member_id"] == id && row["serving"] == true)
            {
                let to = format!("--to={id}");
                self.cli.once(&["quorum", "transfer-leader", &to]).await?;
            }
            Ok(())
        })
        .await
    }

    /// Runs a job that reports the oldest secret and another one.
    async fn read_secrets(&mut self, secret: &str) -> Result<()> {
        let name = eventually("a job to be accepted", async || {
            let name = format!("reader-{}", self.next_serial());
            let job = self.tasks.reader(&name, secret);
            ensure!(load::submit(&self.cli, &self.journal, &name, &job).await?);
            Ok(name)
        })
        .await?;
        let found = eventually("a task with secrets", async || {
            self.tasks.read_by(&name).context("it has not started")
        })
        .await;
        self.journal.note(Event::Read {
            expected: format!("{},{}", value_of(LASTING_SECRET), value_of(secret)),
            found: found.as_ref().cloned().unwrap_or_default(),
        });
        self.journal.note(Event::Released {
            item: Item::Job(name),
        });
        found.map(drop)
    }
}
