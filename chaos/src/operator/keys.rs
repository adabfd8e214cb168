//! The procedures that rotate the CA and the unlock key.

use anyhow::{Result, ensure};
use caprock_local_cluster::Signal;
use rand::RngExt;

use super::Operator;
use super::cli::{eventually, flag};

impl Operator {
    pub(super) async fn rotate_ca(&mut self) -> Result<()> {
        let leader = self.site.settle().await?;
        let words = ["cert", "rotate-ca", "--yes"];
        self.may_interrupt(&words).await?;
        eventually("a rotation", async || {
            self.site.log_in().await?;
            self.cli.once(&words).await
        })
        .await?;
        self.may_repeat(&words).await?;
        if self.site.members.len() >= 3 && self.errs("reboots the leader during a rotation") {
            self.site.stop(leader, Signal::KILL).await?;
            self.site.start(leader)?;
        }
        eventually("the retirement of the old CA", async || {
            self.site.log_in().await?;
            let authorities = self.cli.rows(&["cert", "list", "--authorities"]).await?;
            ensure!(authorities.len() == 1, "the CAs are {authorities:?}");
            Ok(())
        })
        .await?;
        self.site.log_in().await?;
        // The agents no longer trust the CA in the older backups.
        self.save_backup().await
    }

    /// Gives the masters their first unlock key, or another one.
    pub(super) async fn change_unlock_key(&mut self) -> Result<()> {
        self.ensure_tolerance().await?;
        let name = format!("unlock-{}.key", self.next_serial());
        let key = hex::encode(self.random.random::<[u8; 32]>());
        let key = flag("unlock-key-file", &self.cli.file(&name, &key)?);
        let Some(old) = self.site.unlock_key.replace(key) else {
            self.restart_masters().await?;
            return self.rotate_ca().await;
        };
        self.site.previous_unlock_key = Some(old.replacen("--", "--previous-", 1));
        self.restart_masters().await?;
        // The audit shows that the new key alone is enough.
        self.site.previous_unlock_key = None;
        self.restart_masters().await?;
        self.save_backup().await
    }

    async fn restart_masters(&mut self) -> Result<()> {
        for at in 0..self.site.members.len() {
            self.site.stop(at, Signal::TERM).await?;
            self.site.start(at)?;
            self.site.settle().await?;
        }
        Ok(())
    }
}
