//! Validates the field `identity`.

use caprock_model::secrets::IDENTITY_VARIABLE;

use super::Problem;
use crate::spec::identity::OWN_AUDIENCE;
use crate::spec::{Identity, Spec};

const AUDIENCES_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 32;
const AUDIENCE_BYTES_MAX: usize = 256;

pub(crate) fn check(spec: &Spec) -> Result<(), Problem> {
    let Some(identity) = &spec.identity else {
        return Ok(());
    };
    let problem = |field, text| Err(Problem { field, text });
    let allowed = Identity::TTL_MIN.0..=Identity::TTL_MAX.0;
    if identity.ttl.is_some_and(|ttl| !allowed.contains(&ttl.0)) {
        let text = "it must be between 10s and 1h".to_owned();
        return problem("identity.ttl", text);
    }
    let sidecars = spec.sidecars.iter().map(|it| (&it.env, &it.secrets));
    let mut containers = sidecars.chain([(&spec.env, &spec.secrets)]);
    let name = IDENTITY_VARIABLE;
    if containers.any(|(env, secrets)| env.contains_key(name) || secrets.contains_key(name)) {
        let text = format!("it sets the variable {name}: remove that from 'env' or 'secrets'");
        return problem("identity", text);
    }
    if identity.algorithm.is_some() && identity.audiences.is_empty() {
        let text = "it applies only to the tokens for 'audiences': add one, or remove it";
        return problem("identity.algorithm", text.to_owned());
    }
    if identity.audiences.len() > AUDIENCES_MAX {
        let text = format!("a job can have up to {AUDIENCES_MAX}");
        return problem("identity.audiences", text);
    }
    for (name, audience) in &identity.audiences {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let is_printable = audience.chars().all(|c| c.is_ascii_graphic());
        let text = if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(fits) {
            format!("invalid name '{name}': use 1 to {NAME_BYTES_MAX} letters, digits, '-' and '_'")
        } else if !(1..=AUDIENCE_BYTES_MAX).contains(&audience.len()) || !is_printable {
            format!("'{name}' needs 1 to {AUDIENCE_BYTES_MAX} ASCII characters without spaces")
        } else if audience.starts_with(OWN_AUDIENCE) {
            format!("'{name}' is an audience of Caprock's API: use the file 'token' for that")
        } else {
            continue;
        };
        return problem("identity.audiences", text);
    }
    Ok(())
}
