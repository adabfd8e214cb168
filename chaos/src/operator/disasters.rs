//! Recovery and restore, when they are needed and when they are not.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caprock_local_cluster::{Process, Signal};
use rand::RngExt;
use serde_json::Value;

use super::Operator;
use super::cli::{eventually, flag};
use super::event::Event;
use super::members::overlook;
use super::site::{Master, free_address};
use super::tasks::{SERVICE, STORE};
use crate::clock;

/// How long the operator takes to look at what is held after a recovery or restore.
const HESITATION: Duration = Duration::from_secs(4);

fn words(line: &[String]) -> Vec<&str> {
    line.iter().map(String::as_str).collect()
}

async fn copy_disk(from: &Path, to: &Path) -> Result<()> {
    let mut copy = tokio::process::Command::new("cp");
    let status = copy.arg("-a").arg(from).arg(to).status().await?;
    ensure!(status.success(), "cannot copy {}", from.display());
    Ok(())
}

impl Operator {
    /// Loses all members but one, and recovers from that.
    pub(super) async fn recover(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        let at = self.any_member();
        let data_dir = flag("data-dir", &self.site.members[at].data_dir);
        let confirmed = ["quorum", "recover", &data_dir, "--yes"];
        if self.errs("recovers a running master") {
            let is_ok = self.cli.run(&confirmed).await?.is_ok;
            ensure!(!is_ok, "the directory of a running master was recovered");
        }
        let since = self.catch_up(at).await?;
        if self.errs("recovers from a master that has missed a deployment") {
            let process = self.site.members[at].process.as_mut();
            process.context("the master is not running")?.kill()?;
            self.deploy().await?;
            Box::pin(self.change_store()).await?;
        }
        let mut dropped = self.lose_all_masters().await?;
        let mut survivor = dropped.remove(at);
        if !self.errs("skips the inspection") {
            self.cli.once(&confirmed[..3]).await?;
        }
        self.may_interrupt(&confirmed).await?;
        self.cli.insist(&confirmed).await?;
        self.may_repeat(&confirmed).await?;
        self.journal.note(Event::Forfeited { since });
        // Its usual command line still names the dropped members.
        let process = survivor.process.as_mut().context("no command line")?;
        process.start_again()?;
        self.site.members.push(survivor);
        self.site.publish();
        self.resume(dropped).await
    }

    /// Returns a time up to which a member has every acknowledged change.
    async fn catch_up(&self, at: usize) -> Result<u64> {
        let (id, since) = (self.site.members[at].id, clock::now());
        let applied = |rows: &[Value], is_wanted: &dyn Fn(&Value) -> bool| {
            let row = rows.iter().find(|row| is_wanted(row));
            row.and_then(|row| row["applied_index"].as_u64())
                .context("no such member")
        };
        let goal = eventually("the leader", async || {
            applied(&self.site.quorum().await?, &|row| row["serving"] == true)
        })
        .await?;
        eventually("a member to catch up", async || {
            let rows = self.site.quorum().await?;
            ensure!(applied(&rows, &|row| row["member_id"] == id)? >= goal);
            Ok(since)
        })
        .await
    }

    /// Cuts the power of all masters, and returns their machines.
    async fn lose_all_masters(&mut self) -> Result<Vec<Master>> {
        // The user's changes of this time are the ones in doubt.
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..1500))).await;
        self.site.note_exits()?;
        self.journal.note(Event::Unavailable);
        let mut lost = std::mem::take(&mut self.site.members);
        for process in lost.iter_mut().filter_map(|it| it.process.as_mut()) {
            process.kill()?;
        }
        Ok(lost)
    }

    /// Returns the command that restores the backup onto a machine.
    fn restore_command(&self, onto: &Master) -> Vec<String> {
        let line = [
            "snapshot".to_owned(),
            "restore".to_owned(),
            self.backup.file.display().to_string(),
            flag("data-dir", &onto.data_dir),
            format!("--id={}", onto.id),
            format!("--listen={}", onto.address),
        ];
        line.into_iter()
            .chain(self.site.unlock_key.clone())
            .collect()
    }

    /// Loses all members, and restores a backup that lacks a service and changes of the store.
    pub(super) async fn restore(&mut self) -> Result<()> {
        self.deploy().await?;
        Box::pin(self.change_store()).await?;
        let mut dropped = self.lose_all_masters().await?;
        let mut new = self.site.new_machine()?;
        let keeps_address = self.random.random_bool(0.5);
        if keeps_address {
            new.address = dropped.remove(0).address;
        }
        let line = self.restore_command(&new);
        let was_interrupted = self.may_interrupt(&words(&line)).await?;
        let restored = self.cli.run(&words(&line)).await?;
        // The interrupted command may have been complete. If not, the master refuses to start.
        ensure!(restored.is_ok || was_interrupted, "{}", restored.errors);
        self.may_repeat(&words(&line)).await?;
        let since = self.backup.began;
        self.journal.note(Event::Forfeited { since });
        self.site.members.push(new);
        self.site.start(0)?;
        self.site.publish();
        self.site.log_in().await?;
        if !keeps_address {
            if self.errs("restarts the agents late") {
                tokio::time::sleep(HESITATION).await;
            }
            self.site.restart_agents().await?;
        }
        self.resume(dropped).await
    }

    /// Does what follows a recovery or restore.
    async fn resume(&mut self, dropped: Vec<Master>) -> Result<()> {
        self.may_crash_replica()?;
        self.site.log_in().await?;
        self.site.settle().await?;
        self.journal.note(Event::Available);
        if !dropped.is_empty() && self.errs("starts the dropped masters again") {
            // The user's context still names them.
            let old = dropped.iter().map(|it| it.address);
            let addresses: Vec<_> = old.chain(self.site.addresses()).collect();
            self.cli.set_masters(&addresses);
            let mut old: Vec<_> = dropped.into_iter().filter_map(|it| it.process).collect();
            old.iter_mut().try_for_each(Process::start_again)?;
            overlook(old).await;
            self.site.publish();
        }
        tokio::time::sleep(HESITATION).await;
        if self.errs("adds masters before resolving what is held") {
            self.ensure_tolerance().await?;
            let chosen = self.any_member();
            self.lead(chosen).await?;
        }
        Box::pin(self.submit_store()).await?;
        eventually("the services", async || {
            self.resolve().await?;
            self.apply_services().await
        })
        .await
    }

    /// Discards some of the batch jobs that are held, and agrees to everything else.
    async fn resolve(&mut self) -> Result<()> {
        let status = self.cli.json(&["restore", "status"]).await?;
        let held = status["held"].as_array().context("no list of held items")?;
        let (mut agreed, mut discarded) = (Vec::new(), Vec::new());
        for entry in held {
            let (item, name) = (entry["item"].as_str(), entry["name"].as_str());
            let (item, name) = item.zip(name).context("a held item has no name")?;
            ensure!(
                !name.starts_with(STORE),
                "{item} is held after its submission"
            );
            // The choice must not use the seed, because the list depends on timing.
            if !name.contains(SERVICE) && name.ends_with(['0', '2', '4', '6', '8']) {
                discarded.push(item);
            } else {
                self.journal.note(Event::Agreed {
                    name: name.to_owned(),
                });
                agreed.push(item);
            }
        }
        for (items, flags) in [(discarded, &["--discard"][..]), (agreed, &[])] {
            if !items.is_empty() {
                let words = [&["restore", "resolve", "--yes"], flags, &items].concat();
                self.cli.once(&words).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn rehearse(&mut self) -> Result<()> {
        let file = self.backup.file.display().to_string();
        let mut line = vec!["snapshot".to_owned(), "rehearse".to_owned(), file];
        line.extend(self.site.unlock_key.clone());
        self.cli.once(&words(&line)).await.map(drop)
    }

    /// One member loses its disk. The operator restores the backup onto it, and only afterwards
    /// replaces it.
    pub(super) async fn repair_from_backup(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        self.note_mistake("restores the backup onto one master of a healthy quorum");
        let at = self.any_member();
        self.site.stop(at, Signal::KILL).await?;
        std::fs::remove_dir_all(&self.site.members[at].data_dir)?;
        let line = self.restore_command(&self.site.members[at]);
        // The command cannot refuse if no address in the backup is that of a member any more.
        if self.cli.run(&words(&line)).await?.is_ok {
            self.note_mistake("starts a second cluster beside a healthy quorum");
            let member = &self.site.members[at];
            for others in [&self.site.members[..], &[]] {
                let process = self.site.spec(member, others).start()?;
                overlook(vec![process]).await;
            }
        }
        self.replace(at).await
    }

    /// Recovers the disk of one member, or a copy of it, while the others have a leader.
    pub(super) async fn recover_healthy_cluster(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        let at = self.any_member();
        let spec = self.site.stop(at, Signal::TERM).await?;
        if self.random.random_bool(0.5) {
            self.note_mistake("recovers one master of a healthy quorum");
            let data_dir = flag("data-dir", &self.site.members[at].data_dir);
            let words = ["quorum", "recover", &data_dir, "--yes"];
            if !self.cli.run(&words).await?.is_ok {
                return self.site.start(at);
            }
            self.note_mistake("starts a second cluster beside a healthy quorum");
            overlook(vec![spec.start()?]).await;
            return self.replace(at).await;
        }
        self.note_mistake("recovers a copied disk");
        let name = format!("copy-{}", self.next_serial());
        let copy = Master {
            id: self.site.members[at].id,
            address: free_address()?,
            data_dir: self.cli.dir.join(name),
            token: None,
            process: None,
        };
        copy_disk(&self.site.members[at].data_dir, &copy.data_dir).await?;
        self.site.start(at)?;
        let data_dir = flag("data-dir", &copy.data_dir);
        let words = ["quorum", "recover", &data_dir, "--yes"];
        if self.cli.run(&words).await?.is_ok {
            self.note_mistake("starts a second cluster beside a healthy quorum");
            overlook(vec![self.site.spec(&copy, &self.site.members).start()?]).await;
        }
        Ok(())
    }
}
