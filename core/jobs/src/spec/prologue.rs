//! The shell commands that enter a job's `work_dir` and open its `output`.
//!
//! They precede the job's command in the same shell, so they run as the task's user and inside its
//! container. The agent never touches these paths: it could not on NFS with root squashing, a link
//! could mislead it, and a file server that hangs would block it. A blocked task can be killed.

mod pattern;
pub mod slurm;

use std::fmt::Write;

use caprock_model::exit::{ExitReport, PrologueFailure};
use caprock_model::{DurationMs, Invalid, shell};

use super::Spec;
use crate::ids::{Index, JobId};
use pattern::Value::{Shell, Text};

/// A task that has run for longer is assumed to have passed its prologue, if its agent is too old
/// to report that.
const DURATION_MAX: DurationMs = DurationMs::from_secs(10);
/// Each of the task's two logs names the file that replaces it.
const OUTPUT_NOTE: &str = "the output is in %s";
const ERROR_NOTE: &str = "the standard error is in %s";
const SANDBOX: &str = r#""$MESOS_SANDBOX"/"#;

/// Returns the job's command with its prologue.
pub fn shell_command(spec: &Spec, (job, index): (JobId, Index)) -> String {
    let mut text = String::new();
    // The shell has no positional parameters, so `$1` holds each path without hiding a variable.
    // Writing to a string cannot fail.
    if let Some(path) = &spec.work_dir {
        let base = if path.starts_with('/') { "" } else { SANDBOX };
        let _ = write!(text, "set -- {base}{}; ", shell::word(path));
        // The `cd` of dash does not report the cause, but a redirection does.
        let _ = write!(
            text,
            r#"cd "$1" 2>/dev/null || {{ true <"$1/."; {}}}; "#,
            fail(PrologueFailure::WorkDir, "cannot enter the work_dir %s"),
        );
    }
    if let Some(slurm) = &spec.slurm {
        return text + &slurm::shell_command((spec, slurm), (job, index.0));
    }
    if let Some(pattern) = &spec.output {
        let base = base_of(spec, pattern);
        // Submitted patterns are valid.
        let path =
            output_path(spec, pattern, (job, index)).unwrap_or_else(|_| shell::word(pattern));
        let _ = write!(
            text,
            r#"set -- {base}{path}; {}{}{}exec >>"$1" 2>&1; "#,
            open(),
            report(OUTPUT_NOTE, 1),
            report(ERROR_NOTE, 2),
        );
    }
    if !text.is_empty() {
        text.push_str("set --; ");
    }
    text + &spec.command
}

/// Returns the directory that precedes a path, as the beginning of a word of the shell.
fn base_of(spec: &Spec, path: &str) -> &'static str {
    match &spec.work_dir {
        _ if path.starts_with('/') => "",
        Some(_) => r#""$PWD"/"#,
        None => SANDBOX,
    }
}

/// Returns commands that create the file in `$1`, or end the task.
fn open() -> String {
    let fifo = "the output %s is a FIFO, which could block the task: name a file";
    let exit = |why| format!("{{ {}}}", fail(PrologueFailure::Output, why));
    let (fifo, failed) = (exit(fifo), exit("cannot open the output %s"));
    format!(r#"[ ! -p "$1" ] || {fifo}; true >>"$1" || {failed}; "#)
}

/// Returns commands that report a problem with the path in `$1`, leave the mark, and end the task.
fn fail(failure: PrologueFailure, format: &str) -> String {
    let (mark, code) = (PrologueFailure::MARK, failure as u8);
    // Unlike `:`, `true` does not end the shell if its redirection fails.
    report(format, 2) + &format!("true >{SANDBOX}{mark}; exit {code}; ")
}

/// Returns a command that writes a line about the path in `$1` to one of the task's logs.
fn report(format: &str, descriptor: u8) -> String {
    format!(r#"printf 'caprock: {format}\n' "$1" >&{descriptor}; "#)
}

/// Fills in the placeholders of an `output`, and returns one word of the shell.
pub(crate) fn output_path(
    spec: &Spec,
    pattern: &str,
    (job, index): (JobId, Index),
) -> Result<String, Invalid> {
    pattern::fill(pattern, |it| {
        Ok(match it.letter {
            // In Slurm, each task of an array has a job ID of its own.
            Some('j') if spec.count > 1 && !spec.gang => Text(format!("{}_{index}", it.pad(job.0))),
            Some('j' | 'A') => Text(it.pad(job.0)),
            Some('a' | 't') => Text(it.pad(index.0)),
            Some('x') => Text(spec.name.clone()),
            Some('u') => Text(spec.user.clone()),
            Some('N') => Shell(r#""$(uname -n)""#.to_owned()),
            Some('%') => Text("%".to_owned()),
            _ => {
                return Err(Invalid::from(format!(
                    "there is no placeholder '{it}': use %j, %A, %a, %t, %x, %u or %N, or %% for \
                     a percent sign"
                )));
            }
        })
    })
}

/// Explains the exit of a task, if its prologue has caused it.
pub fn explain_exit(spec: &Spec, exit: &ExitReport, ran_for: Option<DurationMs>) -> Option<String> {
    let was_brief = ran_for.is_none_or(|it| it <= DURATION_MAX);
    if !exit.prologue_failed.unwrap_or(was_brief) {
        return None;
    }
    let what = match exit.as_prologue_failure()? {
        PrologueFailure::WorkDir => format!("enter its work_dir '{}'", spec.work_dir.as_ref()?),
        PrologueFailure::Output if spec.slurm.as_ref().is_some_and(|it| it.error.is_some()) => {
            "open one of its output files".to_owned()
        }
        PrologueFailure::Output => format!("open its output '{}'", spec.output.as_ref()?),
        PrologueFailure::Input => {
            format!("open its input '{}'", spec.slurm.as_ref()?.input.as_ref()?)
        }
    };
    Some(format!(
        "the status of a task that cannot {what}; 'caprock job logs' shows the cause"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_have_their_meanings_from_slurm() {
        let mut spec = Spec::new("fit", "true");
        spec.user = "ann".to_owned();
        for (count, gang, pattern, expected) in [
            (1, false, "%x-%j.out", "fit-17.out"),
            (4, false, "%j.out", "17_3.out"),
            (4, true, "%j.%t", "17.3"),
            (4, false, "/%u/%A_%3a", "/ann/17_003"),
            (1, false, "%99j", "0000000017"),
            (1, false, "it's 5%%j", r"'it'\''s 5%j'"),
            (1, false, "a.%N.b", r#"a."$(uname -n)".b"#),
        ] {
            (spec.count, spec.gang) = (count, gang);
            let path = output_path(&spec, pattern, (JobId(17), Index(3)));
            assert_eq!(path.unwrap(), expected);
        }
    }

    #[test]
    fn job_without_these_fields_keeps_its_command_and_its_exit_codes() {
        let spec = Spec::new("fit", "true");
        assert_eq!(shell_command(&spec, (JobId(1), Index(0))), "true");
        let exit = ExitReport::of_wait_status(200 << 8);
        assert_eq!(explain_exit(&spec, &exit, None), None);
    }

    #[test]
    fn report_of_the_agent_decides_and_only_an_older_one_leaves_a_guess() {
        let mut spec = Spec::new("fit", "true");
        spec.work_dir = Some("/data".to_owned());
        for (reported, seconds, expected) in [
            (Some(true), 600, true),
            (Some(false), 0, false),
            (None, 0, true),
            (None, 600, false),
        ] {
            let mut exit = ExitReport::of_wait_status(200 << 8);
            exit.prologue_failed = reported;
            let explained = explain_exit(&spec, &exit, Some(DurationMs::from_secs(seconds)));
            assert_eq!(explained.is_some(), expected, "{reported:?} {seconds}");
        }
    }
}
