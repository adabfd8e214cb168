//! Checks that the scripts and job files of the old release keep working.
//!
//! Their results with the old CLI before the upgrade are the reference for every later stage.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;

use super::job_files;
use super::transcript::{Kind, Step, Transcript, compare};
use crate::nemesis::complain;
use crate::world::World;

const COMMANDS: &str = include_str!("commands.txt");

/// The reference results.
#[derive(Debug, Default)]
pub(super) struct Programs {
    script: Transcript,
    job_files: Vec<(PathBuf, Transcript)>,
    names: AtomicU32,
}

impl Programs {
    /// Runs everything with the old release.
    pub async fn record(world: &World) -> Result<Self> {
        let mut programs = Self::default();
        let manual = world.settings.old_manual.as_ref();
        let manual = manual.context("an upgrade needs --old-manual")?;
        let old = &world.settings.caprock;
        std::fs::write(world.settings.dir.join("secret"), "password")?;
        programs.script = run_script(world, old, &programs.new_name()).await?;
        // A command that fails for another reason would fail alike in every stage.
        for (status, _, line) in commands()? {
            let step = &programs.script[&describe(line)];
            ensure!(
                step.status == Some(status),
                "before the upgrade, `caprock {line}` does not exit with {status}: {step:?}"
            );
        }
        let files = job_files::collect(world, manual).await?;
        let results = programs.run_job_files(world, old, &files).await?;
        let ran = results.iter().filter(|it| job_files::has_succeeded(it));
        let (commands, read, ran) = (programs.script.len(), files.len(), ran.count());
        eprintln!("recorded {commands} commands and {read} job files, of which {ran} have run");
        ensure!(ran > 0, "no job file in {} has run", manual.display());
        programs.job_files = files.into_iter().zip(results).collect();
        Ok(programs)
    }

    /// Returns a name that no other name contains.
    fn new_name(&self) -> String {
        format!("script{}x", self.names.fetch_add(1, Ordering::Relaxed))
    }

    /// Runs the commands with both CLIs, and reports each difference.
    pub async fn check_scripts(&self, world: &World, new: &Path, stage: &str) -> Result<()> {
        let check = async |cli: &str, program: &Path| {
            let found = run_script(world, program, &self.new_name()).await?;
            let what = format!("{stage}, commands of the {cli} CLI");
            report(world, &what, &compare(&self.script, &found));
            anyhow::Ok(())
        };
        tokio::try_join!(check("old", &world.settings.caprock), check("new", new))?;
        Ok(())
    }

    /// Runs the job files with the new release, and reports each difference.
    pub async fn check_job_files(&self, world: &World, new: &Path) -> Result<()> {
        let files = Vec::from_iter(self.job_files.iter().map(|(file, _)| file.clone()));
        let results = self.run_job_files(world, new, &files).await?;
        for ((file, before), after) in self.job_files.iter().zip(&results) {
            report(world, &file.to_string_lossy(), &compare(before, after));
        }
        Ok(())
    }

    async fn run_job_files(
        &self,
        world: &World,
        program: &Path,
        files: &[PathBuf],
    ) -> Result<Vec<Transcript>> {
        let runs = files
            .iter()
            .map(|file| job_files::run(world, program, self.new_name(), file));
        futures::future::try_join_all(runs).await
    }
}

fn report(world: &World, what: &str, differences: &[String]) {
    eprintln!("{what}: {} differences", differences.len());
    for difference in differences {
        complain(world, &format!("{what}: {difference}"));
    }
}

fn describe(line: &str) -> String {
    format!("`caprock {line}`")
}

/// Returns the exit status, the kind of output and the arguments of each command.
fn commands() -> Result<Vec<(i32, Kind, &'static str)>> {
    let parse = |line: &'static str| {
        let (status, rest) = line.split_once(' ').context("no kind")?;
        let (kind, arguments) = rest.split_once(' ').context("no arguments")?;
        let kind = Kind::from_str(kind, false).map_err(|error| anyhow!(error))?;
        anyhow::Ok((status.parse()?, kind, arguments.trim()))
    };
    COMMANDS
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| parse(line).with_context(|| format!("invalid line in commands.txt: {line}")))
        .collect()
}

async fn run_script(world: &World, program: &Path, name: &str) -> Result<Transcript> {
    let mut transcript = Transcript::new();
    for (_, kind, line) in commands()? {
        let step = Step::run(world, program, name, (kind, line)).await?;
        transcript.insert(describe(line), step);
    }
    Ok(transcript)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A transcript has one result for each line.
    #[test]
    fn commands_are_valid_and_distinct() {
        let commands = commands().unwrap();
        let lines = BTreeSet::from_iter(commands.iter().map(|it| it.2));
        assert_eq!(lines.len(), commands.len());
    }
}
