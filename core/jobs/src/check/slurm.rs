//! Validates the field `slurm`.

use super::Problem;
use crate::spec::Spec;
use crate::spec::slurm::{Warning, check_environment};

const TEXT_BYTES_MAX: usize = 1024;

pub(crate) fn check(spec: &Spec) -> Result<(), Problem> {
    let Some(slurm) = &spec.slurm else {
        return Ok(());
    };
    let is_bad = |text: &String| {
        text.is_empty() || text.len() > TEXT_BYTES_MAX || text.contains(char::is_control)
    };
    let mut texts = [&slurm.job_name, &slurm.input, &slurm.error].into_iter();
    let is_umask =
        |text: &String| (1..=4).contains(&text.len()) && text.chars().all(|c| c.is_digit(8));
    let is_lasting = spec.service.is_some() || spec.schedule.is_some();
    let text = if spec.command.is_empty() {
        "it needs a 'command'".to_owned()
    } else if texts.any(|it| it.as_ref().is_some_and(is_bad)) {
        format!("a name or path needs 1 to {TEXT_BYTES_MAX} bytes, and no control character")
    } else if slurm.ntasks == Some(0) {
        "'ntasks' must be at least 1".to_owned()
    } else if slurm.umask.as_ref().is_some_and(|it| !is_umask(it)) {
        "'umask' is not octal: write one such as \"0022\"".to_owned()
    } else if slurm.singleton && is_lasting {
        "a service or a schedule cannot be a singleton: remove the dependency".to_owned()
    } else if slurm.no_requeue && spec.service.is_some() {
        "a service always starts again: remove --no-requeue".to_owned()
    } else if spec.whole_resources().next().is_some() && !spec.sidecars.is_empty() {
        "a task that takes a whole agent cannot have sidecars: remove them".to_owned()
    } else if let Some(Err(error)) = slurm.signal.as_deref().map(Warning::parse) {
        error.0
    } else if let Err(error) = check_environment(&slurm.environment) {
        error.0
    } else {
        return Ok(());
    };
    let field = "slurm";
    Err(Problem { field, text })
}
