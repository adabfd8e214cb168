//! Validates the fields that give a batch job several independent tasks, or that apply to them.

use caprock_model::template::Placeholder;

use super::{Problem, problem};
use crate::spec::{COUNT_MAX, Spec};

/// Maximum length of one of the `values`, which the status shows with its task.
const VALUE_BYTES_MAX: usize = 4096;

pub(super) fn check(spec: &Spec) -> Result<(), Problem> {
    check_indexes(spec)?;
    check_values(spec)?;
    if spec.max_failures > 0 && spec.service.is_some() {
        return problem("max_failures", "it applies to batch jobs: remove it");
    }
    if spec.max_failures > 0 && spec.gang {
        let text = "a gang fails with its first task: remove it, or set 'retries'";
        return problem("max_failures", text);
    }
    Ok(())
}

fn check_indexes(spec: &Spec) -> Result<(), Problem> {
    let Some(indexes) = &spec.array else {
        return Ok(());
    };
    if spec.service.is_some() {
        return problem("array", "it applies to batch jobs: use 'count'");
    }
    if spec.gang {
        return problem("array", "the ranks of a gang start at 0: use 'count'");
    }
    // A definition that was read from the cluster has both fields.
    if ![1, indexes.count()].contains(&spec.count) {
        return problem("count", "'array' sets the number of tasks: remove it");
    }
    Ok(())
}

fn check_values(spec: &Spec) -> Result<(), Problem> {
    let count = spec.values.len();
    if count == 0 {
        let mut placeholders = spec.placeholders();
        let Some((template, _)) = placeholders.find(|it| it.1 == Placeholder::Value) else {
            return Ok(());
        };
        let text = format!("'{}': 'value' needs a list: add 'values'", template.name);
        return problem(template.field, text);
    }
    if spec.service.is_some() || spec.gang {
        let text = "it applies to batch jobs other than gangs: use 'count' and the task's index";
        return problem("values", text);
    }
    if count > COUNT_MAX as usize {
        let text = format!("{count} values exceed the limit of {COUNT_MAX}: submit several jobs");
        return problem("values", text);
    }
    if let Some(indexes) = (spec.array.as_ref()).filter(|it| it.count() as usize != count) {
        let text = format!(
            "it has {} indexes for {count} values: give each value one index, or remove it",
            indexes.count()
        );
        return problem("array", text);
    }
    if ![1, count].contains(&(spec.count as usize)) {
        return problem("count", "'values' sets the number of tasks: remove it");
    }
    if spec.values.iter().any(|it| it.len() > VALUE_BYTES_MAX) {
        let text = format!("a value has more than {VALUE_BYTES_MAX} bytes: name a file instead");
        return problem("values", text);
    }
    if spec.values.iter().any(|it| it.contains('\0')) {
        let text = "a variable cannot contain a NUL character: encode the value";
        return problem("values", text);
    }
    Ok(())
}
