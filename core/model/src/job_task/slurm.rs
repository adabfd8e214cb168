//! The shell code that the task of a batch script finds in its sandbox.
//!
//! The log has only a placeholder for each file. The agent fills it in, or the master that sends
//! the task to a Mesos agent.

use caprock_proto::mesos::v1::ContainerInfo;

/// The file that the task's command reads first.
pub const PROLOGUE: &str = ".slurm-prologue";
/// The secret file that sets the submitter's environment.
pub const ENVIRONMENT: &str = ".slurm-environment";
/// The contents of a file that has not been filled in.
pub const PLACEHOLDER: &str = "caprock:built-in";
/// The variable in which the agent names a directory that it deletes when the task has finished.
pub const TMPDIR_VARIABLE: &str = "CAPROCK_TMPDIR";
/// The beginning of that directory's path.
pub const TMPDIR_PREFIX: &str = "/tmp/caprock-task.";
/// The paths of the files in the sandbox, and their contents.
pub const FILES: [(&str, &str); 2] = [
    (PROLOGUE, include_str!("slurm/prologue.sh")),
    (".slurm-commands", include_str!("slurm/commands.sh")),
];

/// Returns whether a container runs a batch script.
pub fn is_script(container: &ContainerInfo) -> bool {
    let mut volumes = container.volumes.iter();
    volumes.any(|it| it.container_path == PROLOGUE)
}

/// Replaces the placeholders in a container's files.
pub fn fill(container: &mut ContainerInfo) {
    for (path, text) in FILES {
        let mut volumes = container.volumes.iter_mut();
        let volume = volumes.rfind(|it| it.container_path == path);
        let value = volume.and_then(|it| it.source.as_mut()?.secret.as_mut()?.value.as_mut());
        if let Some(value) = value.filter(|it| it.data == PLACEHOLDER.as_bytes()) {
            value.data = text.as_bytes().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::PrologueFailure;

    #[test]
    fn prologue_uses_the_names_of_the_contract() {
        let (prologue, commands, mark) = (FILES[0].1, FILES[1].0, PrologueFailure::MARK);
        for name in [ENVIRONMENT, TMPDIR_VARIABLE, TMPDIR_PREFIX, commands, mark] {
            assert!(prologue.contains(name), "{name}");
        }
        for failure in [PrologueFailure::Output, PrologueFailure::Input] {
            assert!(prologue.contains(&format!("_stop {} ", failure as u8)));
        }
    }
}
