//! The URL at which a task looks up its team's services through its agent. It contains a token that
//! only this agent accepts, and only for lookups, so a task needs neither a login nor a CA.

use caprock_agent_core::LaunchSpec;
use caprock_auth::token::{Claims, Key};
use caprock_model::secrets::IDENTITY_VARIABLE;

use crate::containerizer::Settings;

/// The path that the token follows. Clients that want the masters skip URLs that contain it.
pub const PREFIX: &str = "/task-lookup/";
const VARIABLE: &str = "CAPROCK_DISCOVERY";

/// The task that a URL was made for.
#[derive(Debug, PartialEq, Eq)]
pub struct Holder {
    pub agent: String,
    pub task: String,
}

/// Puts the URL before those of the masters. A task with a token of the cluster may see more with
/// that, and keeps its list.
pub fn add(settings: &Settings, spec: &LaunchSpec, variables: &mut [(String, String)]) {
    let has_identity = variables.iter().any(|(name, _)| name == IDENTITY_VARIABLE);
    let task = spec.task_id.clone();
    let Some(task) = task.filter(|_| spec.is_job && !has_identity) else {
        return;
    };
    let Some((_, urls)) = variables.iter_mut().find(|(name, _)| name == VARIABLE) else {
        return;
    };
    // A job can set the variable itself, for example to the masters of another cluster.
    let mut masters = settings.secrets.masters().addresses().into_iter();
    let is_own = masters.any(|it| urls.contains(&format!("://{it}/services")));
    let Some((_, team)) = urls.rsplit_once("/services").filter(|_| is_own) else {
        return;
    };
    let settings = &settings.environment;
    let claims = [("agent", spec.agent_id.clone()), ("task", task)];
    let claims = Claims::from(claims.map(|(name, value)| (name.to_owned(), value)));
    let (endpoint, token) = (&settings.endpoint, settings.signing_key.sign(&claims));
    *urls = format!("http://{endpoint}{PREFIX}{token}/services{team} {urls}");
}

/// Verifies the path of a request. Returns the task, and the path to ask a master for.
pub fn parse<'a>(key: &Key, path: &'a str) -> Option<(Holder, &'a str)> {
    let rest = path.strip_prefix(PREFIX)?;
    let (token, wanted) = rest.split_at(rest.find('/')?);
    let mut claims = key.verify(token)?;
    let holder = Holder {
        agent: claims.remove("agent")?,
        task: claims.remove("task")?,
    };
    // The agent's certificate must not be lent to any other route.
    let decoded = percent_encoding::percent_decode_str(wanted).decode_utf8_lossy();
    let mut segments = decoded.split('/').skip(1);
    let is_lookup = segments.next() == Some("services") && segments.all(|it| it != "..");
    is_lookup.then_some((holder, wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_valid_only_for_lookups_on_its_own_agent() {
        let key = Key::new(b"secret");
        let claims = [("agent", "S0"), ("task", "web.1.0.0")];
        let token = key.sign(&claims.map(|(a, b)| (a.to_owned(), b.to_owned())).into());
        let wanted = |key: &Key, path: &str| {
            let path = format!("{PREFIX}{token}{path}");
            parse(key, &path).map(|(holder, path)| format!("{} {path}", holder.task))
        };
        let found = wanted(&key, "/services/@shop/db");
        assert_eq!(found.as_deref(), Some("web.1.0.0 /services/@shop/db"));
        for path in ["", "/jobs", "/services/../jobs", "/services/%2e%2e/jobs"] {
            assert_eq!(wanted(&key, path), None, "{path}");
        }
        assert_eq!(wanted(&Key::new(b"other"), "/services"), None);
    }
}
