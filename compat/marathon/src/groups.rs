//! Finds the apps in a definition, and gives their jobs unique names.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::source::{Notes, Source};
use crate::{Converted, Error, Note, Service, app, pod};

/// Leaves room for a suffix within a DNS label.
const NAME_MAX: usize = 58;

/// Converts an app, a pod, a list of them, a group, or a response of `/v2/apps`, `/v2/pods` or
/// `/v2/groups`.
///
/// # Errors
/// Fails if the text is none of these.
pub fn convert(json: &str) -> Result<Vec<Converted>, Error> {
    let mut walk = Walk::default();
    walk.visit(serde_json::from_str(json).map_err(Error::Json)?, "")?;
    match walk.results.is_empty() {
        true => Err(Error::Empty),
        false => Ok(walk.results),
    }
}

#[derive(Default)]
struct Walk {
    results: Vec<Converted>,
    names: BTreeSet<String>,
}

impl Walk {
    fn visit(&mut self, value: Value, parent: &str) -> Result<(), Error> {
        let mut fields = match value {
            Value::Array(items) => {
                return items
                    .into_iter()
                    .try_for_each(|item| self.visit(item, parent));
            }
            Value::Object(fields) => fields,
            _ => return Err(Error::NotAnApp),
        };
        let id = fields.remove("id");
        let id = id
            .as_ref()
            .and_then(Value::as_str)
            .map(|id| absolute(parent, id));
        let is_group = ["apps", "groups", "pods"]
            .iter()
            .any(|it| fields.contains_key(*it));
        match id {
            _ if is_group => self.group(id.as_deref().unwrap_or(parent), fields)?,
            // `/v2/groups` and `/v2/pods/::status` list a pod by its status, around its definition.
            Some(_) if fields.get("spec").is_some_and(Value::is_object) => {
                self.visit(fields["spec"].take(), parent)?;
            }
            Some(id) if fields.contains_key("containers") => {
                let name = self.name(&id);
                self.record(&id, fields, |source| pod::convert(source, &id, &name));
            }
            Some(id) => {
                let name = self.name(&id);
                self.record(&id, fields, |app| Some(app::convert(app, &id, &name)));
            }
            None => self.visit(fields.remove("app").ok_or(Error::NotAnApp)?, parent)?,
        }
        Ok(())
    }

    fn group(&mut self, id: &str, mut fields: Map<String, Value>) -> Result<(), Error> {
        let members = ["apps", "groups", "pods"].map(|name| fields.remove(name));
        self.record(id, fields, |mut group| {
            group.take("version");
            group.unsupported("dependencies", app::DEPENDENCIES);
            None
        });
        let mut members = members.into_iter().flatten().filter(|it| !it.is_null());
        members.try_for_each(|member| self.visit(member, id))
    }

    fn record(
        &mut self,
        id: &str,
        fields: Map<String, Value>,
        convert: impl FnOnce(Source<'_>) -> Option<Service>,
    ) {
        let notes = Notes::default();
        let job = convert(Source::new(fields, &notes));
        // The containers of a pod share some fields, and each reports them.
        let (mut notes, mut seen) = (notes.into_inner(), BTreeSet::new());
        notes.retain(|note| seen.insert(note.line()));
        if job.is_some() || !notes.is_empty() {
            self.results.push(Converted {
                id: if id.is_empty() { "/" } else { id }.to_owned(),
                problem: (job.as_ref())
                    .and_then(|job| problem(job).or_else(|| lost_volume(&notes))),
                job,
                notes,
            });
        }
    }

    /// Derives a job name from an app ID. For example, `/prod/web` becomes `prod-web`.
    fn name(&mut self, id: &str) -> String {
        let words = id.split(|c: char| !c.is_ascii_alphanumeric());
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let mut base = words.join("-").to_ascii_lowercase();
        if base.chars().all(|c| c.is_ascii_digit()) {
            base.insert_str(0, "app");
        }
        // The end of an ID is its most specific part.
        let base = base[base.len().saturating_sub(NAME_MAX)..].trim_start_matches('-');
        let (mut name, mut number) = (base.to_owned(), 1);
        while !self.names.insert(name.clone()) {
            number += 1;
            name = format!("{base}-{number}");
        }
        name
    }
}

fn absolute(parent: &str, id: &str) -> String {
    let parent = if id.starts_with('/') { "" } else { parent };
    let mut parts = Vec::new();
    for part in parent.split('/').chain(id.split('/')) {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            _ => parts.push(format!("/{part}")),
        }
    }
    parts.concat()
}

fn lost_volume(notes: &[Note]) -> Option<String> {
    let note = notes.iter().find(|it| it.drops_volume)?;
    Some(format!(
        "the job lacks the volume of {}, so it would lose what it writes there: add a persistent \
         volume or a host path to 'volumes', or remove the volume from the definition",
        note.field
    ))
}

/// Applies the checks of `caprock job submit`.
fn problem(job: &Service) -> Option<String> {
    match caprock_jobs::read(Value::Object(job.fields.clone())) {
        Err(error) => Some(error.to_string()),
        Ok((_, unknown)) if !unknown.is_empty() => Some(format!("unknown field {}", unknown[0])),
        Ok((mut spec, _)) => {
            if spec.user.is_empty() {
                "submitter".clone_into(&mut spec.user);
            }
            caprock_jobs::check(&spec).err().map(|it| it.to_string())
        }
    }
}
