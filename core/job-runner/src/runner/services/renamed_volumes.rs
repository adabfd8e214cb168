//! Refuses to give a service another persistent volume at the path of one that holds its data.
//!
//! A volume is found by its name, so the instances would become ready with an empty directory.

use std::path::{Component, Path};

use caprock_jobs::spec::Spec;

use crate::runner::requests::submit::invalid;
use crate::runner::{Jobs, Refusal};

impl Jobs {
    pub(crate) fn check_volume_names(&self, spec: &Spec) -> Result<(), Refusal> {
        let name = spec.qualified_name();
        if !spec.is_stateful() || self.services.volumes.of(&name).next().is_none() {
            return Ok(());
        }
        // Volumes outlive a cancellation, so the last service of this name need not be running.
        let Some(last) = self.jobs.named(&name).rfind(|job| job.is_service()) else {
            return Ok(());
        };
        for (old_volume, old, _) in last.spec.persistent_volumes() {
            let path = &old_volume.path;
            let mut volumes = spec.persistent_volumes();
            let successor = volumes.find(|it| parts(&it.0.path).eq(parts(path)));
            if let Some((_, new, _)) = successor.filter(|it| it.1 != old) {
                let text = format!(
                    "'{path}' has the volume '{old}', and '{new}' would not have its data: keep \
                     the name '{old}', or run 'caprock job submit --force' to change the volume"
                );
                return Err(invalid(spec, "volumes", text));
            }
        }
        Ok(())
    }
}

fn parts(path: &str) -> impl Iterator<Item = Component<'_>> {
    let all = Path::new(path).components();
    all.filter(|part| *part != Component::CurDir)
}
