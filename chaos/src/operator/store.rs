//! A replicated store whose every release converts its volumes. The operator updates, scales and
//! moves it after a backup, and submits it again after the restore.

use anyhow::{Result, ensure};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::Operator;
use super::tasks::STORE;

const TEAMS: [&str; 2] = ["shop", "blog"];

/// What the operator has last deployed.
#[derive(Debug, Clone, Copy)]
pub struct Store {
    pub release: u64,
    pub count: u32,
    pub team: &'static str,
}

impl Store {
    pub const FIRST: Self = Self {
        release: 1,
        count: 2,
        team: TEAMS[0],
    };
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Update,
    Scale,
    Move,
}

impl Operator {
    /// Creates the teams, and deploys two releases.
    pub(super) async fn install_store(&mut self) -> Result<()> {
        let id = tokio::process::Command::new("id")
            .arg("-un")
            .output()
            .await?;
        ensure!(id.status.success(), "cannot find the name of this user");
        let users = format!("--users={}", String::from_utf8(id.stdout)?.trim());
        for team in TEAMS {
            // The replicas report to a file in the run's directory, which confinement may hide.
            let words = ["team", "create", team, &users, "--relax=all"];
            self.cli.once(&words).await?;
        }
        self.submit_store().await?;
        self.apply_change(Change::Update).await
    }

    /// Makes at least two kinds of changes, in any order.
    pub(super) async fn change_store(&mut self) -> Result<()> {
        let mut changes = [Change::Update, Change::Scale, Change::Move];
        changes.shuffle(&mut self.random);
        for change in changes.into_iter().take(self.random.random_range(2..=3)) {
            self.apply_change(change).await?;
        }
        Ok(())
    }

    async fn apply_change(&mut self, change: Change) -> Result<()> {
        eprintln!("           store: {change:?}");
        let team = format!("--team={}", self.store.team);
        let (verb, value) = match change {
            Change::Update => {
                self.store.release += 1;
                return self.submit_store().await;
            }
            Change::Scale => {
                self.store.count = 2 + (self.store.count - 2 + self.random.random_range(1..3)) % 3;
                ("scale", self.store.count.to_string())
            }
            Change::Move => {
                self.store.team = TEAMS[usize::from(self.store.team == TEAMS[0])];
                ("move", self.store.team.to_owned())
            }
        };
        let words = ["job", verb, STORE, &value, &team, "--wait"];
        self.cli.insist(&words).await.map(drop)
    }

    /// Sometimes lets a replica exit, which the masters must not replace with an older release.
    pub(super) fn may_crash_replica(&mut self) -> Result<()> {
        if self.errs("lets a replica crash before submitting it again") {
            self.tasks
                .crash_replica(self.random.random_range(0..self.store.count))?;
        }
        Ok(())
    }

    /// Submits the current file, and waits until all replicas are ready.
    pub(super) async fn submit_store(&self) -> Result<()> {
        let file = self.cli.file("store.json", &self.tasks.store(self.store))?;
        let words = ["job", "submit", "--wait", &file.to_string_lossy()];
        self.cli.insist(&words).await.map(drop)
    }
}
