//! `caprock job convert`: converts Marathon app definitions to a job file.

use std::process::ExitCode;

use anyhow::{Context, ensure};
use caprock_process::{json_keys, source};

use crate::cli::{ConvertFlags, ConvertFormat};
use crate::output;

pub fn run(flags: &ConvertFlags) -> anyhow::Result<ExitCode> {
    let (name, text) = source::read_argument(&flags.file)?;
    let results = caprock_marathon::convert(&text);
    let results = results.with_context(|| format!("cannot convert {name}"))?;
    for mistake in json_keys::repeated(&text) {
        eprintln!("warning: {name}: {}", output::visible(&mistake));
    }
    match flags.output {
        ConvertFormat::Json => output::print_one(&results)?,
        ConvertFormat::Yaml => output::write_out(caprock_marathon::job_file(&results).as_bytes())?,
    }
    for result in &results {
        let notes = result.notes.iter().map(|note| ("note", note.line()));
        for (kind, text) in notes.chain(result.problem.clone().map(|text| ("invalid", text))) {
            eprintln!(
                "{kind}: {}",
                output::visible(&format!("{}: {text}", result.id))
            );
        }
    }
    let jobs = results.iter().filter(|it| it.job.is_some()).count();
    let invalid = results.iter().filter(|it| it.problem.is_some()).count();
    let notes: usize = results.iter().map(|it| it.notes.len()).sum();
    ensure!(jobs > 0, "{name} contains no app that can be converted");
    ensure!(
        invalid == 0,
        "{invalid} of {jobs} jobs cannot be submitted yet: correct the output"
    );
    ensure!(
        !flags.strict || notes == 0,
        "the conversion is not exact, and --strict is set: see the notes"
    );
    Ok(ExitCode::SUCCESS)
}
