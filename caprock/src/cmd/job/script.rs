//! Turns a script into a job, as `sbatch` does. The job contains the text of the script, so later
//! edits of the file do not change it.

mod directives;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use caprock_jobs::Spec;
use caprock_jobs::spec::{File, shell_word};
use caprock_process::source;

const DEFAULT_OUTPUT: &str = "caprock-%j.out";
const JOB_FILE_EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const SCRIPT_EXTENSIONS: [&str; 7] = ["sh", "bash", "py", "pl", "r", "sbatch", "slurm"];
/// In Slurm, each task of an array has a number of its own. The factor exceeds every index, and is
/// odd so that remainders, from which scripts derive ports, also differ between jobs.
const ID_IN_ARRAY: &str = "$((CAPROCK_JOB_ID * 1000003 + CAPROCK_JOB_INDEX))";
const NO_SRUN: &str = "there is no srun, so this command would fail: run its program directly, \
                       and pass --gang and --count for several ranks";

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

    /// Makes a job run the script, and applies its `#SBATCH` lines. Returns warnings. `cpus` is
    /// the flag that will override the script's CPUs.
    pub fn fill_in(&self, spec: &mut Spec, cpus: Option<f64>) -> anyhow::Result<Vec<String>> {
        let place = |line: usize| format!("{}:{line}", self.path.display());
        // The current directory does not exist in a container.
        if spec.image.is_none() {
            spec.work_dir = Some(absolute(".")?);
            spec.output = Some(DEFAULT_OUTPUT.to_owned());
        }
        let interpreter = self.interpreter().with_context(|| place(1))?;
        let mut notes = directives::apply(&self.text, spec, cpus)
            .map_err(|(line, error)| error.context(place(line)))?;
        let mut lines = (1..).zip(self.text.lines());
        let srun = lines.find(|(_, line)| names_in(line).any(|name| name == "srun"));
        notes.extend(srun.map(|(number, _)| (number, NO_SRUN.to_owned())));
        let file = format!("script/{}", self.name());
        let script = format!(r#""$MESOS_SANDBOX"/{}"#, shell_word(&file));
        let arguments = self.arguments.iter().map(|word| shell_word(word));
        let words: Vec<String> = [interpreter, script].into_iter().chain(arguments).collect();
        spec.command = format!("exec {}", words.join(" "));
        spec.files.insert(file, File::Text(self.text.clone()));
        let notes = notes.into_iter();
        Ok(notes
            .map(|(line, text)| format!("{}: {text}", place(line)))
            .collect())
    }

    /// Sets the variables of Slurm that the script needs, once the flags have been applied. Returns
    /// warnings about the others. Setting all would make libraries such as MPI look for Slurm.
    pub fn add_slurm_variables(&self, spec: &mut Spec) -> anyhow::Result<Vec<String>> {
        let is_array = spec.count > 1 && !spec.gang;
        let words = self.text.lines().flat_map(names_in);
        let mut names: Vec<&str> = words.filter(|it| it.starts_with("SLURM_")).collect();
        names.extend(is_array.then_some("SLURM_ARRAY_TASK_ID"));
        names.retain(|name| !spec.env.contains_key(*name));
        names.sort_unstable();
        names.dedup();
        let (mut exports, mut warnings) = (String::new(), Vec::new());
        for name in names {
            let value = match &name["SLURM_".len()..] {
                "JOB_ID" | "JOBID" if is_array => ID_IN_ARRAY.to_owned(),
                "JOB_ID" | "JOBID" | "ARRAY_JOB_ID" => "$CAPROCK_JOB_ID".to_owned(),
                "JOB_NAME" => shell_word(&spec.name),
                "ARRAY_TASK_ID" => "$CAPROCK_JOB_INDEX".to_owned(),
                "ARRAY_TASK_COUNT" => spec.count.to_string(),
                "CPUS_PER_TASK" => spec.cpus.ceil().to_string(),
                "SUBMIT_DIR" => shell_word(&absolute(".")?),
                _ => {
                    let path = self.path.display();
                    warnings.push(format!("{path}: Caprock does not set {name}"));
                    continue;
                }
            };
            exports += &format!("export {name}={value}; ");
        }
        spec.command.insert_str(0, &exports);
        Ok(warnings)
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
            Some((program, rest)) => format!("{} {}", shell_word(program), shell_word(rest.trim())),
            None => shell_word(line),
        })
    }
}

/// Returns the names of commands and variables in a line, unless it is a comment.
fn names_in(line: &str) -> impl Iterator<Item = &str> {
    let code = if line.trim_start().starts_with('#') {
        ""
    } else {
        line
    };
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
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
