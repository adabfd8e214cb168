//! Applies the `#SBATCH` lines of a script. An option without an equivalent is refused, unless the
//! job computes the same without it.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail, ensure};
use caprock_jobs::Spec;
use caprock_jobs::spec::Megabytes;
use caprock_jobs::spec::slurm::{PARTITION_VARIABLE, Slurm, Warning};

use super::allocation::Allocation;
use super::environment::Export;
use super::{Overrides, options, values};

/// What the directives of a script ask for. A later option replaces an earlier one.
#[derive(Debug, Default)]
pub struct Directives {
    /// The file's name, for messages.
    file: String,
    allocation: Allocation,
    slurm: Slurm,
    /// The constraints of each option that selects agents.
    constraints: BTreeMap<&'static str, Vec<String>>,
    /// Where each option was set last.
    places: BTreeMap<&'static str, String>,
    ignored: Vec<String>,
    pub export: Option<Export>,
    pub warnings: Vec<String>,
    pub refusals: Vec<String>,
}

impl Directives {
    /// Applies the directives in a text to a job, and then the variables that override them.
    pub fn apply(
        (file, text): (&str, &str),
        variables: &BTreeMap<String, String>,
        (spec, flags): (&mut Spec, &Overrides),
    ) -> Self {
        let mut this = Self {
            file: file.to_owned(),
            ..Self::default()
        };
        this.read(text, spec);
        for (variable, name) in options::VARIABLES {
            if let Some(value) = variables.get(variable) {
                this.take(&format!("${variable}"), Ok((name, value.clone())), spec);
            }
        }
        spec.slurm = Some(std::mem::take(&mut this.slurm));
        let constraints = std::mem::take(&mut this.constraints);
        spec.constraints.extend(constraints.into_values().flatten());
        if let Err((name, error)) = this.allocation.check_one_node() {
            let place = this.places.get(name).unwrap_or(&this.file);
            this.refusals.push(format!("{place}: --{name}: {error}"));
        }
        if let Err(error) = this.allocation.apply(spec, flags) {
            this.refusals.push(format!("{file}: {error}"));
        }
        // A variable may override the script's way to state its memory.
        let is_in_script = |name: &&str| {
            let place = this.places.get(*name);
            place.is_some_and(|it| !it.starts_with("$SBATCH_"))
        };
        let sizes = ["mem", "mem-per-cpu", "mem-per-gpu"].into_iter();
        if sizes.filter(is_in_script).count() > 1 {
            let text = "--mem, --mem-per-cpu and --mem-per-gpu exclude each other: keep one";
            this.refusals.push(format!("{file}: {text}"));
        }
        if this.places.contains_key("signal") && spec.time_limit.or(flags.time_limit).is_none() {
            this.ignore("signal (there is no --time)");
        }
        if !this.ignored.is_empty() {
            let list = this.ignored.join(", ");
            let text = format!("{file}: these options have no effect in Caprock: {list}");
            this.warnings.push(text);
        }
        this
    }

    fn read(&mut self, text: &str, spec: &mut Spec) {
        let (mut is_header, mut late, mut indented, mut foreign) = (true, None, None, None);
        let mut has_directives = false;
        for (number, line) in (1..).zip(text.lines()) {
            let has_option = |rest: &&str| rest.trim_start().starts_with('-');
            let old = || line.strip_prefix("#SLURM").filter(has_option);
            let trimmed = line.trim_start();
            match line.strip_prefix("#SBATCH").or_else(old) {
                Some(rest) if is_header => {
                    has_directives = true;
                    let place = format!("{}:{number}", self.file);
                    for option in options::parse(rest) {
                        self.take(&place, option, spec);
                    }
                }
                Some(_) => late = late.or(Some(number)),
                None if !is_header => {}
                None if trimmed.starts_with("#SBATCH") => indented = indented.or(Some(number)),
                None if is_foreign_directive(line) => foreign = foreign.or(Some(number)),
                None => is_header = trimmed.is_empty() || trimmed.starts_with('#'),
            }
        }
        // A script for several schedulers repeats its options for each of them.
        if let Some(number) = foreign.take_if(|_| !has_directives) {
            let text = "#PBS, #BSUB and #$ lines are not read: write their options as #SBATCH \
                        lines, or remove them";
            self.refusals
                .push(format!("{}:{number}: {text}", self.file));
        }
        for (number, text) in [
            (indented, "#SBATCH after spaces is ignored, as in Slurm"),
            (foreign, "only #SBATCH lines apply, not #PBS, #BSUB or #$"),
            (
                late,
                "#SBATCH after the first command is ignored, as in Slurm",
            ),
        ] {
            let warning = number.map(|number: usize| format!("{}:{number}: {text}", self.file));
            self.warnings.extend(warning);
        }
    }

    fn take(
        &mut self,
        place: &str,
        option: anyhow::Result<(&'static str, String)>,
        spec: &mut Spec,
    ) {
        let (name, value) = match option {
            Ok(option) => option,
            Err(error) => return self.refusals.push(format!("{place}: {error}")),
        };
        self.places.insert(name, place.to_owned());
        let is_text = ["job-name", "output", "error", "input", "chdir", "export"].contains(&name);
        match self.set(name, &value, spec) {
            Err(error) => self.refusals.push(format!("{place}: --{name}: {error:#}")),
            Ok(()) if is_text && value.contains('$') => self.warnings.push(format!(
                "{place}: --{name}: the variable in '{value}' is not expanded, as in Slurm"
            )),
            Ok(()) => {}
        }
    }

    fn ignore(&mut self, option: &str) {
        let option = format!("--{option}");
        if !self.ignored.contains(&option) {
            self.ignored.push(option);
        }
    }

    fn set(&mut self, name: &'static str, value: &str, spec: &mut Spec) -> anyhow::Result<()> {
        match name {
            _ if self.allocation.set(name, value)? => {}
            "job-name" => self.slurm.job_name = Some(text(value)?),
            "output" => spec.output = Some(file(value)?),
            "error" => self.slurm.error = Some(file(value)?),
            "input" => self.slurm.input = Some(file(value)?),
            "chdir" => {
                ensure!(!value.starts_with(['~', '$']), not_expanded(value));
                spec.work_dir = Some(text(value)?);
            }
            "open-mode" => match value.chars().next() {
                Some('a' | 'A') => self.slurm.append = true,
                Some('t' | 'T') => self.slurm.append = false,
                _ => bail!("'{value}' is not a mode: write append or truncate"),
            },
            "time" => spec.time_limit = values::time_limit(value)?,
            "tmp" => spec.disk = Megabytes(values::megabytes(value)?),
            "export" => self.export = Some(Export::parse(value)?),
            "signal" => {
                Warning::parse(value).map_err(|error| anyhow!("{error}"))?;
                self.slurm.signal = Some(value.to_owned());
            }
            "array" => {
                let (indexes, limit) = values::array(value)?;
                spec.set_array(indexes);
                spec.max_running = limit;
            }
            "dependency" => {
                let found = values::dependencies(value)?;
                (spec.after, self.slurm.singleton) = (found.after, found.singleton);
                if found.by_index {
                    let text = "aftercorr waits until the whole array has succeeded";
                    self.warnings.push(format!("{}: {text}", self.places[name]));
                }
            }
            "gres" => {
                let (gpus, others) = values::gres(value)?;
                self.allocation.gres = gpus;
                for other in others {
                    self.ignore(&format!("gres={other}"));
                }
            }
            "tres-per-task" => {
                for part in value.split(',') {
                    match part.strip_prefix("cpu=").or(part.strip_prefix("cpu:")) {
                        Some(cpus) => self.set("cpus-per-task", cpus, spec)?,
                        None => match values::gres(part)? {
                            (gpus, others) if others.is_empty() => {
                                self.allocation.gpus_per_task = gpus;
                            }
                            _ => self.ignore(&format!("{name}={part}")),
                        },
                    }
                }
            }
            "exclusive" if ["user", "mcs"].contains(&value) => {
                self.ignore(&format!("{name}={value}"));
            }
            "exclusive" => self.allocation.exclusive = true,
            "constraint" | "batch" => {
                self.constraints.insert(name, values::constraints(value)?);
            }
            "nodelist" | "exclude" => self.select_hosts(name, value)?,
            _ => self.set_other(name, value, spec)?,
        }
        Ok(())
    }

    fn select_hosts(&mut self, name: &'static str, value: &str) -> anyhow::Result<()> {
        let hosts = values::hosts(value)?;
        let operator = if name == "exclude" { "!=" } else { "==" };
        if name == "nodelist" {
            self.allocation.listed_nodes = hosts.len();
        }
        // Slurm knows nodes by their short names.
        let names: Vec<String> = hosts.iter().map(|it| format!("{it}, {it}.*")).collect();
        let constraint = format!("hostname {operator} {}", names.join(", "));
        let constraints = Vec::from_iter((!hosts.is_empty()).then_some(constraint));
        self.constraints.insert(name, constraints);
        Ok(())
    }

    /// Accepts, ignores or refuses an option that has no equivalent.
    fn set_other(&mut self, name: &str, value: &str, spec: &mut Spec) -> anyhow::Result<()> {
        match name {
            "requeue" | "no-requeue" => self.slurm.no_requeue = name == "no-requeue",
            "ignore-pbs" => {}
            "kill-on-invalid-dep" if value == "yes" => {}
            "begin" if value.eq_ignore_ascii_case("now") => {}
            "partition" if value.is_empty() => _ = spec.env.remove(PARTITION_VARIABLE),
            // The leader knows whether agents define the partition.
            "partition" => {
                let variable = PARTITION_VARIABLE.to_owned();
                spec.env.insert(variable, value.to_owned().into());
            }
            "account" | "qos" | "reservation" => {
                let variable = format!("SLURM_JOB_{}", name.to_uppercase());
                spec.env.insert(variable, value.to_owned().into());
                self.ignore(name);
            }
            "begin" | "hold" => {
                let advice = "remove it; 'caprock job hold' holds a job that is queued";
                bail!("a submission cannot be held back: {advice}")
            }
            "deadline" => {
                bail!("a job cannot expire in the queue: remove it, and limit the run with --time")
            }
            "wait" => bail!("remove it, and pass --wait before the script"),
            "test-only" => bail!("remove it, and use 'caprock job plan'"),
            "uid" | "gid" => bail!("remove it, and pass --user"),
            "container" | "container-id" | "runtime" => bail!("remove it, and pass --image"),
            "export-file" => bail!("the file is not read: set its variables before you submit"),
            "nodefile" => bail!("the file is not read: write --nodelist"),
            "bb" | "bbf" => bail!("there are no burst buffers: copy the files in the script"),
            "wrap" | "help" | "usage" | "version" => bail!("it does not belong in a script"),
            "acctg-freq"
            | "cluster-constraint"
            | "clusters"
            | "comment"
            | "consolidate-segments"
            | "contiguous"
            | "core-spec"
            | "cpu-freq"
            | "delay-boot"
            | "distribution"
            | "extra"
            | "get-user-env"
            | "gpu-bind"
            | "gpu-freq"
            | "gres-flags"
            | "hint"
            | "kill-on-invalid-dep"
            | "licenses"
            | "mail-type"
            | "mail-user"
            | "mcs-label"
            | "mem-bind"
            | "mem-update"
            | "network"
            | "nice"
            | "no-kill"
            | "ntasks-per-core"
            | "ntasks-per-socket"
            | "oom-kill-step"
            | "oversubscribe"
            | "parsable"
            | "power"
            | "prefer"
            | "priority"
            | "profile"
            | "propagate"
            | "quiet"
            | "reboot"
            | "resources"
            | "resv-ports"
            | "segment"
            | "spread-job"
            | "spread-segments"
            | "stepmgr"
            | "switches"
            | "thread-spec"
            | "time-min"
            | "tres-bind"
            | "use-min-nodes"
            | "verbose"
            | "wait-all-nodes"
            | "wckey" => {
                self.ignore(name);
            }
            _ => bail!("it is not supported: remove it"),
        }
        Ok(())
    }
}

/// Returns whether a line has an option for PBS, LSF or Grid Engine.
fn is_foreign_directive(line: &str) -> bool {
    let prefixes = ["#PBS", "#BSUB", "#$"].into_iter();
    let mut options = prefixes.filter_map(|prefix| line.strip_prefix(prefix));
    options.any(|it| it.trim_start().starts_with('-'))
}

fn not_expanded(path: &str) -> String {
    format!("'{path}' is not expanded, in Slurm either: write the absolute path")
}

fn text(value: &str) -> anyhow::Result<String> {
    ensure!(
        !value.is_empty(),
        "its value is empty: write one, or remove it"
    );
    Ok(value.to_owned())
}

/// Checks the pattern of a file name.
fn file(pattern: &str) -> anyhow::Result<String> {
    ensure!(
        !pattern.ends_with('/'),
        "'{pattern}' is a directory: add a file name, such as %j.out"
    );
    match pattern.starts_with(['~', '$']) {
        true if pattern.contains('/') => bail!(not_expanded(pattern)),
        true => Ok(format!("./{pattern}")),
        false if pattern.eq_ignore_ascii_case("none") => Ok("/dev/null".to_owned()),
        false => text(pattern),
    }
}
