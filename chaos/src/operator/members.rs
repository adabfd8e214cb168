//! The procedures that change the members: grow, shrink, replace and move.

use std::time::Duration;

use anyhow::{Result, ensure};
use caprock_local_cluster::{Process, Signal};
use rand::RngExt;

use super::Operator;
use super::site::{Master, free_address};

/// How long a command waits for a new master that the operator has not started properly.
const SHORT_DEADLINE: &str = "--deadline=4secs";
/// How long the operator leaves a mistake in place, unless it ends by itself.
const OVERSIGHT: Duration = Duration::from_secs(8);

/// Gives masters that should not run some time to do harm, and then kills them.
pub async fn overlook(mut masters: Vec<Process>) {
    let exited = async {
        for master in &mut masters {
            master.wait_for_exit(OVERSIGHT).await?;
        }
        anyhow::Ok(())
    };
    // They need not exit. The checkers judge the consequences.
    drop(tokio::time::timeout(OVERSIGHT, exited).await);
}

impl Operator {
    pub(super) fn any_member(&mut self) -> usize {
        self.random.random_range(0..self.site.members.len())
    }

    /// Adds and removes members until there are this many.
    pub(super) async fn resize(&mut self, count: usize) -> Result<()> {
        while self.site.members.len() < count {
            Box::pin(self.add()).await?;
        }
        while self.site.members.len() > count {
            Box::pin(self.remove_any()).await?;
        }
        self.site.settle().await.map(drop)
    }

    /// Grows the cluster until it tolerates the loss of a member.
    pub(super) async fn ensure_tolerance(&mut self) -> Result<()> {
        self.resize(self.site.members.len().max(3)).await
    }

    pub(super) async fn grow(&mut self) -> Result<()> {
        self.resize(self.site.members.len().min(4)).await?;
        self.resize((self.site.members.len() + 2).min(5)).await
    }

    pub(super) async fn shrink(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        if self.site.members.len() == 3 && self.errs("removes a master while another is down") {
            self.site.stop(0, Signal::KILL).await?;
            let id = self.site.members[1].id.to_string();
            let removed = self.cli.run(&["quorum", "remove", &id, "--yes"]).await?;
            ensure!(!removed.is_ok, "a removal has left no usable majority");
            self.site.start(0)?;
            self.site.settle().await?;
        }
        self.resize(self.site.members.len() - 2).await
    }

    async fn add(&mut self) -> Result<()> {
        let new = self.site.new_machine()?;
        let member = format!("{}={}", new.id, new.address);
        self.join(new, &["quorum", "add", &member]).await
    }

    /// Starts a new master, and repeats the command that admits it until it has a vote.
    async fn join(&mut self, mut new: Master, words: &[&str]) -> Result<()> {
        let hasty = [words, &[SHORT_DEADLINE]].concat();
        // A user's context names the new master before the old one disappears.
        let addresses = [self.site.addresses(), vec![new.address]].concat();
        if self.errs("admits a master before starting it") {
            let is_admitted = self.cli.run(&hasty).await?.is_ok;
            ensure!(!is_admitted, "a master that does not run has got a vote");
        }
        new.token = Some(
            self.site
                .token("master", &format!("master-{}", new.id))
                .await?,
        );
        let spec = self.site.spec(&new, &self.site.members);
        self.cli.set_masters(&addresses);
        let mut is_admitted = false;
        if let Some(key) = self.site.unlock_key.clone()
            && self.errs("starts a new master without its key")
        {
            let mut keyless = spec.clone();
            keyless.arguments.retain(|it| *it != key);
            new.process = Some(keyless.start()?);
            // If that is accepted, the operator does not notice the mistake.
            is_admitted = self.cli.run(&hasty).await?.is_ok;
        }
        if !is_admitted {
            new.process = None;
            new.process = Some(spec.start()?);
            self.may_interrupt(words).await?;
        }
        self.site.members.push(new);
        self.cli.insist(words).await?;
        self.may_repeat(words).await?;
        self.site.publish();
        Ok(())
    }

    async fn remove_any(&mut self) -> Result<()> {
        self.site.settle().await?;
        let at = self.any_member();
        let old = self.site.members.remove(at);
        let id = old.id.to_string();
        let words = ["quorum", "remove", &id, "--yes"];
        self.may_interrupt(&words).await?;
        self.cli.insist(&words).await?;
        self.may_repeat(&words).await?;
        self.retire(old.process).await
    }

    /// Switches the machine of a removed master off.
    async fn retire(&mut self, process: Option<Process>) -> Result<()> {
        self.site.publish();
        if let Some(mut process) = process
            && self.errs("starts a removed master again")
        {
            process.kill()?;
            process.start_again()?;
            overlook(vec![process]).await;
        }
        Ok(())
    }

    pub(super) async fn replace_any(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        let at = self.any_member();
        if self.random.random_bool(0.5) {
            self.site.stop(at, Signal::KILL).await?;
        }
        self.replace(at).await
    }

    pub(super) async fn replace_only_master(&mut self) -> Result<()> {
        self.resize(1).await?;
        self.replace(0).await
    }

    /// Replaces a member, which may be running or down.
    pub(super) async fn replace(&mut self, at: usize) -> Result<()> {
        let new = self.site.new_machine()?;
        let old = &mut self.site.members[at];
        // It exits when it is removed.
        let process = old.process.take();
        let (id, with) = (old.id, format!("--with={}", new.address));
        let words = ["quorum", "replace", &id.to_string(), &with, "--yes"];
        Box::pin(self.join(new, &words)).await?;
        self.site.members.remove(at);
        self.retire(process).await
    }

    pub(super) async fn move_master(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        let at = self.any_member();
        self.site.stop(at, Signal::TERM).await?;
        if self.errs("moves a master twice") {
            self.site.members[at].address = free_address()?;
            self.site.start(at)?;
            let pause = self.random.random_range(100..1500);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            self.site.stop(at, Signal::KILL).await?;
        }
        self.site.members[at].address = free_address()?;
        self.site.publish();
        self.site.start(at)
    }
}
