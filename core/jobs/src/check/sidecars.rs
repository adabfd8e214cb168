//! Validates sidecars, mostly by checking each as if it were a job of its own.

use std::collections::BTreeSet;

use super::{Problem, check_health, check_name, problem};
use crate::spec::{Sidecar, Spec};

const SIDECARS_MAX: usize = 10;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    if spec.sidecars.len() > SIDECARS_MAX {
        return problem("sidecars", format!("a job can have up to {SIDECARS_MAX}"));
    }
    let mut names = BTreeSet::new();
    for sidecar in &spec.sidecars {
        let name = &sidecar.name;
        if !names.insert(name) {
            return problem(
                "sidecars",
                format!("the name '{name}' is used twice: change one"),
            );
        }
        if let Err(Problem { field, text }) = check_one(spec, sidecar) {
            let field = field.trim_start_matches("service.");
            return problem("sidecars", format!("'{name}': {field}: {text}"));
        }
    }
    Ok(())
}

fn check_one(spec: &Spec, sidecar: &Sidecar) -> Result<(), Problem> {
    // The name is the last part of a task ID, where a number would make it the ID of a run's task.
    if !sidecar.name.starts_with(char::is_alphabetic) {
        return problem("name", "it must start with a letter");
    }
    check_name(&sidecar.name)?;
    if let Some(volume) = spec
        .volumes
        .iter()
        .find(|it| sidecar.files.contains_key(&it.path))
    {
        return problem(
            "files",
            format!("'{}' is the path of a volume: change one", volume.path),
        );
    }
    let alone = spec.of_sidecar(sidecar).with_count(1);
    super::check_fields(&alone)?;
    match &sidecar.health {
        Some(_) if sidecar.init => problem("health", "it does not apply with 'init': remove it"),
        Some(health) => check_health(&alone, health),
        None => Ok(()),
    }
}
