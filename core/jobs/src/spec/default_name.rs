//! The names that jobs get when their user has chosen none.

use super::Spec;

impl Spec {
    /// Derives a job name from the first word of a command.
    pub fn default_name(command: &str) -> String {
        let program = command.split_whitespace().next().unwrap_or_default();
        let program = program.rsplit('/').next().unwrap_or_default();
        let fits = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let name: String = program.chars().take_while(fits).take(64).collect();
        match name.chars().any(|c| c.is_ascii_alphabetic()) {
            true => name,
            false => "job".to_owned(),
        }
    }

    /// Returns whether the job is only named after its program or its script. Such a name says
    /// little about the work: `python3` may print its version, or train a model.
    pub fn has_default_name(&self) -> bool {
        let script = self.slurm.as_ref().map(|slurm| {
            let name = slurm.job_name.as_ref().unwrap_or(&self.name);
            format!("script/{name}")
        });
        script.is_some_and(|file| self.files.contains_key(&file))
            || self.name == Self::default_name(&self.command)
    }
}
