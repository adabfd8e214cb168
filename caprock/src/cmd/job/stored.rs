//! The lines of `caprock job status` about a job's workspace, inputs and results.

use caprock_jobs::view::Detail;

use super::workspace::size_text;
use crate::output::{self, Fact};

pub(super) fn facts(detail: &Detail) -> Vec<Fact> {
    let spec = &detail.spec;
    let mut facts = Vec::from_iter(spec.workspace.iter().map(|it| Fact::new("workspace", it)));
    let changes = if spec.dirty {
        " with uncommitted changes"
    } else {
        ""
    };
    facts.extend(
        spec.commit
            .iter()
            .map(|it| Fact::new("commit", &format!("{it}{changes}"))),
    );
    let mut inputs = Vec::from_iter(detail.inputs.iter().map(ToString::to_string));
    // A leader of the previous release does not name the jobs.
    if inputs.is_empty() {
        inputs.clone_from(&spec.inputs);
    }
    for (name, values) in [("inputs", &inputs), ("results", &spec.results)] {
        facts.extend((!values.is_empty()).then(|| Fact::new(name, &values.join(", "))));
    }
    facts.extend(stored(detail).map(|text| Fact::new("stored", &text)));
    facts
}

/// Describes the results of the tasks that the status shows.
fn stored(detail: &Detail) -> Option<String> {
    let (first, count) = (detail.results.first()?, detail.spec.count as usize);
    let all = detail.results.iter().filter_map(|it| it.files.as_ref());
    let (lost, files): (Vec<_>, Vec<_>) = all.partition(|it| it.lost);
    let size = size_text(files.iter().map(|it| it.size).sum());
    let is_excerpt = !detail.details_expired && detail.runs.len() < count;
    let what = match (files.len(), count) {
        (0, _) if !lost.is_empty() => return Some("the results are lost".to_owned()),
        (0, _) => "only logs".to_owned(),
        (_, 1) => size,
        (tasks, _) if is_excerpt => format!("{size} from {tasks} of the tasks below"),
        (tasks, _) => format!("{size} from {tasks} of {count} tasks"),
    };
    let until = match first.expires_at {
        Some(at) => format!("until {}", output::utc(at.0)),
        None => "kept while a job needs them".to_owned(),
    };
    Some(match lost.len() {
        0 => format!("{what}, {until}"),
        tasks => format!("{what}, {until}; {tasks} lost"),
    })
}
