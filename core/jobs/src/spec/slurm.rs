//! The field `slurm` of a job, which makes its command run as a batch script runs under Slurm.
//!
//! `caprock job submit` fills it in from the `#SBATCH` lines of a script, and `prologue/slurm.rs`
//! applies it. The submitter's environment may hold tokens, so it never reaches a job record: the
//! leader stores it as a secret, and the job keeps only that secret's name.

use std::collections::BTreeMap;
use std::fmt::Write;

use caprock_model::{Invalid, shell};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Spec, is_default};

/// The names of stored environments begin with this. No secret of a user can.
pub const ENVIRONMENT_PREFIX: &str = "caprock:environment:";
/// Stands for the name of an environment that has not been stored.
pub const NOT_STORED: &str = "(hidden)";
/// The variable in a job's `env` that holds the value of `--partition`.
pub const PARTITION_VARIABLE: &str = "SLURM_JOB_PARTITION";
const ENVIRONMENT_BYTES_MAX: usize = 160 * 1024;
/// These describe the submitter's account, and would be wrong for another user.
const PERSONAL: [&str; 6] = [
    "HOME",
    "LOGNAME",
    "MAIL",
    "SHELL",
    "USER",
    "XDG_RUNTIME_DIR",
];
/// The signals that may announce the time limit, with their numbers in Linux.
#[rustfmt::skip]
const SIGNALS: [(&str, &str); 12] = [
    ("HUP", "1"), ("INT", "2"), ("QUIT", "3"), ("ABRT", "6"), ("KILL", "9"), ("USR1", "10"),
    ("USR2", "12"), ("ALRM", "14"), ("TERM", "15"), ("CONT", "18"), ("URG", "23"), ("XCPU", "24"),
];

/// What a batch script gets besides Slurm's variables, its file name patterns and `srun`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Slurm {
    /// The name in `%x` and `$SLURM_JOB_NAME`, if it is not the job's.
    #[serde(skip_serializing_if = "is_default")]
    pub job_name: Option<String>,
    /// The number of processes that `srun` starts. They share the task's CPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub ntasks: Option<u32>,
    /// The file to read as standard input.
    #[serde(skip_serializing_if = "is_default")]
    pub input: Option<String>,
    /// The file for standard error, instead of `output`.
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
    /// Appends to the output files instead of truncating them.
    #[serde(skip_serializing_if = "is_default")]
    pub append: bool,
    /// The umask in octal, such as "0022".
    #[serde(skip_serializing_if = "is_default")]
    pub umask: Option<String>,
    /// A signal before the time limit, as in `sbatch --signal`, such as "B:USR1@60".
    #[serde(skip_serializing_if = "is_default")]
    pub signal: Option<String>,
    /// Waits until the user's earlier jobs with the same name have finished.
    #[serde(skip_serializing_if = "is_default")]
    pub singleton: bool,
    /// A task that is interrupted, for example by a drain, fails instead of starting again.
    #[serde(skip_serializing_if = "is_default")]
    pub no_requeue: bool,
    /// Each task gets all CPUs of an agent that has at least `cpus`.
    #[serde(skip_serializing_if = "is_default")]
    pub all_cpus: bool,
    /// Each task gets all memory of an agent that has at least `mem`.
    #[serde(skip_serializing_if = "is_default")]
    pub all_memory: bool,
    /// Variables that override all others. They are stored encrypted, and never returned.
    #[serde(skip_serializing_if = "is_default")]
    pub environment: BTreeMap<String, String>,
    /// Replaces `environment` in a submitted job. Only the same principal can submit it again.
    #[serde(skip_serializing_if = "is_default")]
    pub stored_environment: Option<String>,
}

/// A signal that announces the time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The name without `SIG`.
    pub signal: &'static str,
    pub seconds_before: u16,
    /// Whether the script gets it, instead of the programs that `srun` has started.
    pub is_for_script: bool,
}

impl Warning {
    /// Parses `[B:]SIGNAL[@SECONDS]`.
    ///
    /// # Errors
    /// The text has another form.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let upper = text.to_ascii_uppercase();
        let (flags, rest) = upper.split_once(':').unwrap_or(("", &upper));
        let (name, seconds) = rest.split_once('@').unwrap_or((rest, "60"));
        let name = name.strip_prefix("SIG").unwrap_or(name);
        let signal = SIGNALS.iter().find(|it| name == it.0 || name == it.1);
        match (signal, seconds.parse()) {
            (Some((signal, _)), Ok(seconds_before)) if flags.chars().all(|c| "BR".contains(c)) => {
                Ok(Self {
                    signal,
                    seconds_before,
                    is_for_script: flags.contains('B'),
                })
            }
            _ => Err(Invalid(format!(
                "invalid signal '{text}': write [B:]SIGNAL[@SECONDS] with one of {}",
                SIGNALS.map(|it| it.0).join(", ")
            ))),
        }
    }
}

impl Spec {
    /// Removes the values of the environment from a job that is only shown.
    pub fn hide_environment(&mut self) {
        if let Some(slurm) = self.slurm.as_mut().filter(|it| !it.environment.is_empty()) {
            slurm.environment.clear();
            slurm.stored_environment = Some(NOT_STORED.to_owned());
        }
    }

    /// Returns the name of the secret that holds the job's environment.
    pub fn stored_environment(&self) -> Option<&str> {
        self.slurm.as_ref()?.stored_environment.as_deref()
    }

    /// Returns the job's name as its script knows it.
    pub fn slurm_name(&self) -> &str {
        let own = self.slurm.as_ref().and_then(|it| it.job_name.as_deref());
        own.unwrap_or(&self.name)
    }

    /// Returns the resources of which a task takes all that its agent has.
    pub fn whole_resources(&self) -> impl Iterator<Item = &'static str> {
        let slurm = self.slurm.iter();
        let all = slurm.flat_map(|it| {
            // No other task could use the remaining GPUs without a CPU.
            let gpus = ("gpus", it.all_cpus && self.gpus > 0);
            [("cpus", it.all_cpus), ("mem", it.all_memory), gpus]
        });
        all.filter(|it| it.1).map(|it| it.0)
    }
}

/// Returns the shell commands that set an environment. Names that a shell cannot export, such as
/// those of Bash's functions, are added to the positional parameters, which are passed to `env`.
pub fn environment_file(environment: &BTreeMap<String, String>) -> String {
    let submitter = environment.get("USER").or(environment.get("LOGNAME"));
    let (mut personal, mut text) = (String::new(), String::new());
    for (name, value) in environment {
        let pair = shell::word(&format!("{name}={value}"));
        let is_plain = !name.starts_with(|c: char| c.is_ascii_digit())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        // Writing to a string cannot fail.
        let _ = match is_plain {
            true if submitter.is_some() && PERSONAL.contains(&name.as_str()) => {
                write!(personal, " {pair}")
            }
            true => writeln!(text, "export {pair}"),
            false => writeln!(text, r#"set -- "$@" {pair}"#),
        };
    }
    match submitter.map(|it| shell::word(it)) {
        Some(user) => format!("[ \"$USER\" != {user} ] || export{personal}\n{text}"),
        None => text,
    }
}

/// Checks that Linux can pass an environment to a process. The error contains no value.
///
/// # Errors
/// A variable is invalid, or all are too large.
pub fn check_environment(environment: &BTreeMap<String, String>) -> Result<(), Invalid> {
    let is_invalid = |(name, value): &(&String, &String)| {
        name.is_empty() || name.contains(['=', '\0']) || value.contains('\0')
    };
    if environment.iter().any(|it| is_invalid(&it)) {
        let text = "a variable has no name, '=' in its name, or a NUL byte: remove it";
        return Err(Invalid(text.to_owned()));
    }
    let sizes = environment.iter().map(|it| (it.0.len() + it.1.len(), it.0));
    let size: usize = sizes.clone().map(|it| it.0).sum();
    match sizes.max().filter(|_| size > ENVIRONMENT_BYTES_MAX) {
        Some((_, largest)) => Err(Invalid(format!(
            "the environment has {size} bytes, more than {ENVIRONMENT_BYTES_MAX}: unset its \
             largest variable, {largest}, or name the necessary ones with --export"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_has_the_forms_of_sbatch() {
        for (text, expected) in [
            ("B:USR1@90", Some(("USR1", 90, true))),
            ("sigterm", Some(("TERM", 60, false))),
            ("RB:12@0", Some(("USR2", 0, true))),
            ("X:USR1", None),
            ("USR1@65536", None),
            ("USR3", None),
        ] {
            let parsed = Warning::parse(text).ok();
            let parsed = parsed.map(|it| (it.signal, it.seconds_before, it.is_for_script));
            assert_eq!(parsed, expected, "{text}");
        }
    }

    #[test]
    fn error_about_an_environment_names_no_value() {
        let large = [("A", "sesame".to_owned()), ("B", "x".repeat(200_000))];
        let large = large.map(|(name, value)| (name.to_owned(), value)).into();
        let text = check_environment(&large).unwrap_err().0;
        assert!(text.contains(", B, ") && !text.contains("sesame"), "{text}");
    }
}
