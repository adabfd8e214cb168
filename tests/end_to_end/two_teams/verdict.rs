//! Judges responses.

use anyhow::{Result, bail, ensure};

use super::client::{Request, Response};
use super::objects::{Team, volume_id};
use super::probes::{Owner, Probe, Stranger};
use crate::access_table::page::Reference;

/// Besides an ACL action, a 403 may name a membership, a kind of caller or a token's claim.
const REQUIREMENTS: [&str; 6] = [
    "team",
    "certificate",
    "may do this",
    "reserved for",
    "claim",
    "--tls",
];
/// A message quotes this many bytes of a response on each side of a finding.
const QUOTED_BYTES: usize = 120;

/// A text that identifies an object, and the words of a request that asks for that object.
struct Identifier {
    text: String,
    asked_by: Vec<String>,
}

/// Returns the identifiers of a team's objects, longer ones before their parts.
fn identifiers(team: &Team) -> Vec<Identifier> {
    let mut texts = vec![team.token.clone(), team.viewer(), team.host()];
    texts.extend([team.secrets()[1].clone(), team.framework_name()]);
    let frameworks = team.spare_frameworks.iter().chain([&team.framework]);
    texts.extend(frameworks.map(|framework| framework.id.clone()));
    texts.extend(team.volumes.iter().map(|it| volume_id(it).to_owned()));
    for task in &team.tasks {
        // The tasks of frameworks have the same IDs in both teams.
        texts.extend((task.framework == team.runner).then(|| task.id.clone()));
        let containers = std::iter::successors(task.container.as_ref(), |it| it.get("parent"));
        texts.extend(containers.filter_map(|it| it["value"].as_str().map(str::to_owned)));
    }
    let plain = |text: String| Identifier {
        asked_by: vec![text.clone()],
        text,
    };
    let mut all: Vec<Identifier> = texts.into_iter().map(plain).collect();
    let names = team.jobs.iter().map(|job| job.name.clone());
    all.extend(names.chain(team.secrets()).map(|name| Identifier {
        text: format!("{name}@{}", team.name),
        asked_by: vec![name, team.name.to_owned()],
    }));
    for id in team.jobs.iter().map(|job| job.id) {
        let forms = ["\"id\":", "\"job_id\":", "\"job_id\":\"", "job "];
        all.extend(forms.map(|form| Identifier {
            text: format!("{form}{id}"),
            asked_by: vec![id.to_string()],
        }));
    }
    all.sort_by_key(|it| std::cmp::Reverse(it.text.len()));
    all
}

/// Finds a word that is not the start of a longer one.
fn find(text: &str, word: &str) -> Option<usize> {
    let continues = |at: &usize| text[at + word.len()..].starts_with(char::is_alphanumeric);
    text.match_indices(word)
        .map(|it| it.0)
        .find(|at| !continues(at))
}

fn quote(text: &str, at: usize) -> String {
    let range = at.saturating_sub(QUOTED_BYTES)..text.len().min(at + QUOTED_BYTES);
    String::from_utf8_lossy(&text.as_bytes()[range]).into_owned()
}

/// Checks that a response shows nothing of a team. A refusal may repeat what the request named.
pub fn leak(request: Option<&Request>, response: &Response, team: &Team) -> Result<()> {
    let asked = request.filter(|_| !response.is_success());
    let asked = asked.map(ToString::to_string).unwrap_or_default();
    let is_asked = |it: &Identifier| it.asked_by.iter().all(|word| find(&asked, word).is_some());
    let (repeated, hidden): (Vec<_>, Vec<_>) = identifiers(team).into_iter().partition(is_asked);
    let mut text = response.text.clone();
    for identifier in repeated {
        text = text.replace(&identifier.text, "(asked)");
    }
    let mut words = hidden
        .iter()
        .map(|it| it.text.as_str())
        .chain([team.marker]);
    match words.find_map(|word| Some((word, find(&text, word)?))) {
        Some((word, at)) => bail!("{} shows {word}: {}", response.status, quote(&text, at)),
        None => Ok(()),
    }
}

fn expect(is_right: bool, expected: impl std::fmt::Debug, response: &Response) -> Result<()> {
    let (status, start) = (response.status, quote(&response.text, QUOTED_BYTES));
    ensure!(is_right, "expected {expected:?}, but got {status}: {start}");
    Ok(())
}

fn shows_name(probe: &Probe, response: &Response, team: &Team) -> bool {
    probe.is_about_name && response.text.contains(&format!("\"{}\"", team.name))
}

pub fn of_stranger(probe: &Probe, response: &Response, team: &Team) -> Result<()> {
    let status = response.status;
    let is_right = match probe.stranger {
        Stranger::Any => ![401, 405, 500, 501].contains(&status),
        Stranger::Filtered => [200, 403, 404].contains(&status),
        Stranger::Refused => [403, 404].contains(&status),
        Stranger::Rejected => [400, 403, 404, 409].contains(&status),
        Stranger::Forbidden => status == 403,
        Stranger::Unauthenticated => [401, 403].contains(&status),
        Stranger::Ignored => status == 202,
    };
    let is_hidden = !shows_name(probe, response, team);
    expect(is_right && is_hidden, probe.stranger, response)
}

pub fn of_owner(probe: &Probe, response: &Response, team: &Team) -> Result<()> {
    let is_right = match probe.owner {
        Owner::LikeStranger => return of_stranger(probe, response, team),
        Owner::Sees => {
            let shows = leak(None, response, team).is_err() || shows_name(probe, response, team);
            response.is_success() && shows
        }
        Owner::Succeeds => response.is_success(),
        Owner::Reaches => response.is_success() || [400, 409].contains(&response.status),
    };
    expect(is_right, probe.owner, response)
}

/// Checks that a 403 says what is missing.
pub fn explanation(reference: &Reference, response: &Response) -> Result<()> {
    let mut words = reference.actions().chain(REQUIREMENTS);
    let is_right = response.status != 403 || words.any(|word| response.text.contains(word));
    expect(is_right, "the name of what is missing", response)
}
