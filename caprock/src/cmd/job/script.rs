//! Turns a script into a job, as `sbatch` does. The job contains the text of the script, so later
//! edits of the file do not change it.
//!
//! `caprock_job_file::sbatch` parses its `#SBATCH` lines.

pub mod arguments;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use caprock_job_file::sbatch::{Credentials, Directives, Export, Overrides};
use caprock_jobs::Spec;
use caprock_jobs::spec::Contents;
use caprock_model::shell;
use caprock_process::source;

use crate::cli::job::FieldFlags;

const DEFAULT_OUTPUT: &str = "caprock-%j.out";
const DEFAULT_ARRAY_OUTPUT: &str = "caprock-%A_%a.out";
/// Runs a script after a login profile, which has removed `srun` from `PATH`.
const AFTER_PROFILE: &str = r#"PATH=$MESOS_SANDBOX/.slurm/bin:$PATH; . "$0""#;
const NAME_BYTES_MAX: usize = 64;
const JOB_FILE_EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const SCRIPT_EXTENSIONS: [&str; 7] = ["sh", "bash", "py", "pl", "r", "sbatch", "slurm"];

/// What a script inherits from the process that submits it.
#[derive(Debug, Default)]
pub struct Submitter {
    variables: BTreeMap<String, String>,
    /// The variables that a job cannot hold, because they are not UTF-8.
    unreadable: Vec<String>,
    directory: String,
    host: String,
    umask: u32,
}

impl Submitter {
    pub fn current() -> anyhow::Result<Self> {
        // The umask can only be read by replacing it. No other thread creates files yet.
        let umask = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
        rustix::process::umask(umask);
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let mut submitter = Self {
            directory: absolute(".")?,
            host: host.trim().to_owned(),
            umask: umask.as_raw_mode(),
            ..Self::default()
        };
        for (name, value) in std::env::vars_os() {
            let name = name.to_string_lossy().into_owned();
            match value.into_string() {
                Ok(value) => drop(submitter.variables.insert(name, value)),
                Err(_) => submitter.unreadable.push(name),
            }
        }
        // The job compares it with its own user, to decide whether `HOME` applies.
        let user = submitter.variables.entry("USER".to_owned());
        user.or_insert_with(crate::user::current);
        Ok(submitter)
    }
}

/// A script with its arguments.
#[derive(Debug)]
pub struct Script {
    path: PathBuf,
    text: String,
    arguments: Vec<String>,
}

impl Script {
    /// Reads the first of the command line's words, unless it is a job file.
    pub fn read(words: &[PathBuf]) -> anyhow::Result<Option<Self>> {
        // A pipe could not be read again as a job file.
        let Some((path, arguments)) = words.split_first().filter(|it| it.0.is_file()) else {
            return Ok(None);
        };
        let has_extension = |list: &[&str]| {
            let extension = path.extension().unwrap_or_default();
            list.iter().any(|it| extension.eq_ignore_ascii_case(it))
        };
        if has_extension(&JOB_FILE_EXTENSIONS) {
            return Ok(None);
        }
        let text = source::read_file(path)?.replace("\r\n", "\n");
        let first = text.lines().next().unwrap_or_default();
        if !first.starts_with("#!") {
            ensure!(
                !has_extension(&SCRIPT_EXTENSIONS) && !text.contains("\n#SBATCH"),
                "{}:1: a script must begin with its interpreter, such as #!/bin/bash",
                path.display()
            );
            return Ok(None);
        }
        // An executable job file has Caprock as its interpreter.
        let mut words = first[2..].split_whitespace();
        if words.any(|word| Path::new(word).ends_with("caprock")) {
            return Ok(None);
        }
        let arguments = arguments.iter().map(|word| utf8(word));
        Ok(Some(Self {
            path: path.clone(),
            text,
            arguments: arguments.collect::<Result<_, _>>()?,
        }))
    }

    /// Returns the name of the script's file.
    pub fn name(&self) -> String {
        let name = self.path.file_name().unwrap_or_default();
        name.to_string_lossy().into_owned()
    }

    /// Returns the job of the script, the credentials that it may still get, and warnings.
    /// `apply_flags` overrides its `#SBATCH` lines.
    pub fn job(
        &self,
        submitter: &Submitter,
        flags: &FieldFlags,
        apply_flags: impl FnOnce(&mut Spec) -> anyhow::Result<()>,
    ) -> anyhow::Result<(Spec, Credentials, Vec<String>)> {
        let (file, mut spec) = (self.path.display().to_string(), Spec::new("", ""));
        let text = (file.as_str(), self.text.as_str());
        let overrides = Overrides {
            cpus: flags.cpus,
            mem: flags.mem,
            gpus: flags.gpus,
            time_limit: flags.time_limit,
        };
        let mut found = Directives::apply(text, &submitter.variables, (&mut spec, &overrides));
        match self.interpreter() {
            Ok(interpreter) => self.set_command(&mut spec, interpreter),
            Err(error) => found.refusals.insert(0, format!("{file}:1: {error}")),
        }
        match &found.refusals[..] {
            [] => {}
            [only] => bail!("{only}"),
            all => bail!("{file} has {} problems:\n{}", all.len(), all.join("\n")),
        }
        self.set_defaults(&mut spec, submitter, flags)?;
        apply_flags(&mut spec)?;
        // The current directory does not exist in a container, and its `PATH` is another.
        let is_on_host = spec.image.is_none();
        let has_output = spec.output.is_some() || flags.output_file.is_some();
        if is_on_host && !has_output && !spec.uses_store() {
            let is_array = spec.is_array();
            let output = if is_array {
                DEFAULT_ARRAY_OUTPUT
            } else {
                DEFAULT_OUTPUT
            };
            spec.output = Some(output.to_owned());
        }
        let export = match (&flags.export, found.export) {
            (Some(text), _) => Export::parse(text).context("--export")?,
            (None, Some(export)) => export,
            (None, None) if is_on_host => Export::all(),
            (None, None) => Export::none(),
        };
        let is_in_script =
            flags.export.is_none() && !submitter.variables.contains_key("SBATCH_EXPORT");
        let credentials = export.apply(&submitter.variables, is_in_script, &mut spec);
        let environment = &mut spec.slurm.get_or_insert_default().environment;
        if !environment.is_empty() {
            // It is not part of the definition, because a request may be repeated on another host.
            environment.insert("SLURM_SUBMIT_HOST".to_owned(), submitter.host.clone());
            let skipped = |name| format!("${name} is not copied, because it is not UTF-8");
            found
                .warnings
                .extend(submitter.unreadable.iter().map(skipped));
        }
        caprock_jobs::spec::slurm::check_environment(environment)
            .map_err(|it| anyhow::anyhow!(it.0))?;
        Ok((spec, credentials, found.warnings))
    }

    fn set_command(&self, spec: &mut Spec, interpreter: String) {
        let file = format!("script/{}", self.name());
        let script = format!(r#""$MESOS_SANDBOX"/{}"#, shell::word(&file));
        let arguments = self.arguments.iter().map(|word| shell::word(word));
        let words: Vec<String> = [interpreter, script].into_iter().chain(arguments).collect();
        spec.command = format!("exec {}", words.join(" "));
        spec.files
            .insert(file, Contents::Text(self.text.clone()).into());
    }

    /// Sets the names, the directory and what else every script gets.
    fn set_defaults(
        &self,
        spec: &mut Spec,
        submitter: &Submitter,
        flags: &FieldFlags,
    ) -> anyhow::Result<()> {
        let slurm = spec.slurm.get_or_insert_default();
        let file = self.name();
        let stem = file
            .split('.')
            .find(|it| !it.is_empty())
            .unwrap_or_default();
        spec.name = job_name(slurm.job_name.as_deref().unwrap_or(stem));
        let own = slurm.job_name.take().unwrap_or(file);
        slurm.job_name = (flags.name.is_none() && own != spec.name).then_some(own);
        slurm.umask = Some(format!("{:04o}", submitter.umask));
        // These flags mean that the agents do not share the current directory.
        if flags.workspace.is_some() || !flags.results.is_empty() || !flags.inputs.is_empty() {
            let export = r#"export SLURM_SUBMIT_DIR="$MESOS_SANDBOX"; "#;
            spec.command.insert_str(0, export);
            return Ok(());
        }
        let here = Path::new(&submitter.directory);
        spec.work_dir = match &spec.work_dir {
            Some(directory) => Some(utf8(
                &here.join(directory).components().collect::<PathBuf>(),
            )?),
            None => flags.image.is_none().then(|| submitter.directory.clone()),
        };
        let directory = submitter.directory.clone().into();
        spec.env.insert("SLURM_SUBMIT_DIR".to_owned(), directory);
        Ok(())
    }

    /// Returns the words of the `#!` line. As in Linux, the rest of the line is one argument.
    fn interpreter(&self) -> anyhow::Result<String> {
        let line = self.text.lines().next().unwrap_or_default()[2..].trim();
        if line.is_empty() {
            bail!("no interpreter follows '#!': write one, such as #!/bin/bash");
        }
        if line.contains('\r') {
            bail!("the lines end with CR alone: save the script with LF line endings");
        }
        Ok(match line.split_once([' ', '\t']) {
            Some((program, rest)) if is_posix_login_shell(program, rest.trim()) => {
                format!(
                    "{} -l -c {}",
                    shell::word(program),
                    shell::word(AFTER_PROFILE)
                )
            }
            Some((program, rest)) => {
                format!("{} {}", shell::word(program), shell::word(rest.trim()))
            }
            None => shell::word(line),
        })
    }
}

/// Returns whether an interpreter needs [`AFTER_PROFILE`]. Bash has `BASH_ENV` for that purpose.
fn is_posix_login_shell(program: &str, option: &str) -> bool {
    let name = program.rsplit('/').next().unwrap_or_default();
    ["sh", "dash", "ksh", "zsh"].contains(&name) && ["-l", "--login"].contains(&option)
}

/// Returns the name under which Caprock lists a job whose name in Slurm may be any text.
fn job_name(text: &str) -> String {
    let fits = |c: char| c.is_alphanumeric() || c == '_';
    let mut name = text.replace(|c| !fits(c), "-");
    if name.chars().all(|c| c.is_ascii_digit()) || name.starts_with('-') {
        name = format!("job-{}", name.trim_start_matches('-'));
    }
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    name
}

/// Resolves a directory that the user has named relative to the current one.
pub fn absolute(path: &str) -> anyhow::Result<String> {
    // The job's checks explain that these are not expanded.
    if path.starts_with(['~', '$']) {
        return Ok(path.to_owned());
    }
    let resolved = std::path::absolute(path);
    utf8(&resolved.with_context(|| format!("cannot resolve the directory '{path}'"))?)
}

fn utf8(word: &Path) -> anyhow::Result<String> {
    let text = word.to_str().map(str::to_owned);
    text.with_context(|| format!("'{}' is not UTF-8, which a job requires", word.display()))
}

#[cfg(test)]
mod tests;
