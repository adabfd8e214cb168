//! The operator profile: a careless operator performs the manual's procedures with the CLI, while
//! a user sets secrets and submits jobs.
//!
//! Reading order: [`event`], [`cli`], [`site`]; [`load`], [`store`] and [`tasks`] (the workload);
//! [`members`], [`disasters`] and [`keys`] (the procedures); [`audit`]; [`check`].

mod audit;
pub mod check;
mod cli;
mod disasters;
pub mod event;
mod keys;
mod load;
mod members;
mod site;
mod store;
mod tasks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::history::History;
use crate::settings::Settings;
use cli::Cli;
use event::{Event, Journal};
use site::Site;
use store::Store;
use tasks::Tasks;

/// The time within which a step succeeds on a healthy cluster, even on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy)]
enum Procedure {
    Replace,
    ReplaceOnlyMaster,
    Grow,
    Shrink,
    Move,
    Recover,
    Restore,
    RestoreRecentBackup,
    RotateCa,
    ChangeUnlockKey,
    Rehearse,
    RepairFromBackup,
    RecoverHealthyCluster,
}

impl Procedure {
    const ALL: [Self; 13] = [
        Self::Replace,
        Self::ReplaceOnlyMaster,
        Self::Grow,
        Self::Shrink,
        Self::Move,
        Self::Recover,
        Self::Restore,
        Self::RestoreRecentBackup,
        Self::RotateCa,
        Self::ChangeUnlockKey,
        Self::Rehearse,
        Self::RepairFromBackup,
        Self::RecoverHealthyCluster,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Replace => "replace",
            Self::ReplaceOnlyMaster => "replace the only master",
            Self::Grow => "grow",
            Self::Shrink => "shrink",
            Self::Move => "move",
            Self::Recover => "recover",
            Self::Restore => "restore",
            Self::RestoreRecentBackup => "restore a recent backup",
            Self::RotateCa => "rotate the CA",
            Self::ChangeUnlockKey => "change the unlock key",
            Self::Rehearse => "rehearse a restore",
            Self::RepairFromBackup => "repair one master from the backup",
            Self::RecoverHealthyCluster => "recover a healthy cluster",
        }
    }
}

/// A snapshot file, and when `snapshot save` was started.
#[derive(Debug, Clone, Default)]
struct Backup {
    file: PathBuf,
    began: u64,
}

#[derive(Debug)]
struct Operator {
    site: Site,
    cli: Cli,
    journal: Journal,
    tasks: Tasks,
    random: StdRng,
    backup: Backup,
    /// The services that should run, each with whether it is known to have started.
    services: BTreeMap<u64, bool>,
    store: Store,
    serial: u64,
}

/// Performs a run. Its outcome is in the history, even if a procedure could not be completed.
pub async fn run(settings: &Settings, history: History) -> Result<()> {
    let journal = Journal(history);
    let cli = Cli::new(settings, journal.clone());
    let tasks = Tasks::new(&settings.dir, journal.clone())?;
    let mut operator = Operator {
        site: Site::new(settings, cli.clone(), journal.clone()),
        cli: cli.clone(),
        journal: journal.clone(),
        tasks: tasks.clone(),
        random: StdRng::seed_from_u64(settings.seed),
        backup: Backup::default(),
        services: BTreeMap::new(),
        store: Store::FIRST,
        serial: 0,
    };
    let work = async {
        operator.site.install(settings.agents).await?;
        operator.prepare().await?;
        journal.note(Event::Available);
        tokio::select! {
            ended = load::run(&cli, &journal, &tasks) => ended?,
            ended = Box::pin(operator.work(Duration::from_secs(settings.seconds))) => {
                if let Err(error) = ended {
                    journal.note(Event::Stuck { error: format!("{error:#}") });
                }
            }
        }
        journal.note(Event::Unavailable);
        operator.site.note_exits()?;
        tasks.look()
    };
    tokio::select! {
        ended = Box::pin(work) => ended,
        ended = tasks.watch() => ended,
        stopped = crate::run::interrupted() => stopped,
    }
}

impl Operator {
    /// Performs all procedures in a random order, again and again.
    async fn work(&mut self, span: Duration) -> Result<()> {
        let started = Instant::now();
        // There is no way back from an unlock key, so some rounds have generated keys.
        let rounds_without_key = self.random.random_range(0..3);
        for round in 0..u32::MAX {
            let mut procedures = Procedure::ALL;
            procedures.shuffle(&mut self.random);
            for procedure in procedures {
                if started.elapsed() >= span {
                    return Ok(());
                }
                if matches!(procedure, Procedure::ChangeUnlockKey) && round < rounds_without_key {
                    continue;
                }
                eprintln!("{:>5} s  {}", started.elapsed().as_secs(), procedure.name());
                self.days_pass().await?;
                self.perform(procedure).await?;
                Box::pin(self.audit()).await?;
                let name = procedure.name().to_owned();
                self.journal.note(Event::Performed { name });
            }
        }
        Ok(())
    }

    async fn perform(&mut self, procedure: Procedure) -> Result<()> {
        match procedure {
            Procedure::Replace => Box::pin(self.replace_any()).await,
            Procedure::ReplaceOnlyMaster => Box::pin(self.replace_only_master()).await,
            Procedure::Grow => Box::pin(self.grow()).await,
            Procedure::Shrink => Box::pin(self.shrink()).await,
            Procedure::Move => Box::pin(self.move_master()).await,
            Procedure::Recover => Box::pin(self.recover()).await,
            Procedure::Restore => Box::pin(self.restore()).await,
            Procedure::RestoreRecentBackup => {
                Box::pin(self.save_backup()).await?;
                Box::pin(self.restore()).await
            }
            Procedure::RotateCa => Box::pin(self.rotate_ca()).await,
            Procedure::ChangeUnlockKey => Box::pin(self.change_unlock_key()).await,
            Procedure::Rehearse => Box::pin(self.rehearse()).await,
            Procedure::RepairFromBackup => Box::pin(self.repair_from_backup()).await,
            Procedure::RecoverHealthyCluster => Box::pin(self.recover_healthy_cluster()).await,
        }
    }

    /// Decides whether to make a mistake, and records it if so.
    fn errs(&mut self, mistake: &str) -> bool {
        let errs = self.random.random_bool(0.35);
        if errs {
            self.note_mistake(mistake);
        }
        errs
    }

    fn note_mistake(&self, name: &str) {
        eprintln!("           mistake: {name}");
        let name = name.to_owned();
        self.journal.note(Event::Mistake { name });
    }

    /// Sometimes starts a command and kills it early. Returns whether it did.
    async fn may_interrupt(&mut self, words: &[&str]) -> Result<bool> {
        let errs = self.errs("interrupts a command");
        let after = Duration::from_millis(self.random.random_range(20..700));
        if errs {
            self.cli.run_for(words, after).await?;
        }
        Ok(errs)
    }

    /// Sometimes runs a command that has succeeded once more. It may be refused.
    async fn may_repeat(&mut self, words: &[&str]) -> Result<()> {
        if self.errs("repeats a command") {
            self.cli.run(words).await?;
        }
        Ok(())
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}
