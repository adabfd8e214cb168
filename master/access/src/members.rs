//! Checks that adding or removing a member does what the administrator expects.

use caprock_auth::names::{self, GROUP, JOB, PERSON};
use caprock_model::team::{self, Team, Teams};
use caprock_proto::caprock::registry::change_team::Change;
use caprock_proto::caprock::registry::{ChangeTeam, IdentityRole, TeamMember};

use crate::Access;

/// Writes the member of a change as its team lists it, or would list it.
pub fn respell(teams: &Teams, call: &mut ChangeTeam) {
    let Some(Change::PutMember(TeamMember { principal, .. }) | Change::RemoveMember(principal)) =
        &mut call.change
    else {
        return;
    };
    let team = teams.get(team::stored(&call.name));
    if !team.is_some_and(|it| it.members.contains_key(principal.as_str())) {
        let mut members = team.into_iter().flat_map(|it| it.members.keys());
        let listed = members.find(|member| names::same(member, principal));
        *principal = listed
            .cloned()
            .unwrap_or_else(|| names::canonical(principal));
    }
}

/// Why a change of a member may not do what its sender expects.
#[derive(Debug, Default)]
pub struct Review {
    /// The members through which a removed person still belongs to the team.
    pub through: Vec<String>,
    pub warning: Option<String>,
}

pub fn review(access: &Access, teams: &Teams, call: &ChangeTeam) -> Review {
    match (&call.change, teams.get(team::stored(&call.name))) {
        (Some(Change::PutMember(TeamMember { principal, .. })), _) => Review {
            through: Vec::new(),
            warning: why_nobody_is(access, principal)
                .map(|reason| format!("nobody can log in as '{principal}' now: {reason}")),
        },
        (Some(Change::RemoveMember(name)), Some(team)) if name.starts_with(PERSON) => {
            remains(access, team, name)
        }
        _ => Review::default(),
    }
}

/// Returns why nobody can act under this name, if that is so.
fn why_nobody_is(access: &Access, name: &str) -> Option<String> {
    let (authenticator, registry) = (&access.authenticator, access.published.registry());
    if registry.is_revoked(&names::canonical(name)) {
        return Some("it is revoked; see 'caprock user restore'".to_owned());
    }
    if name.starts_with(JOB) {
        let text = "a job cannot be a member; see --jobs-submit-jobs of 'caprock team update'";
        return Some(text.to_owned());
    }
    if names::is_external(name) {
        return (authenticator.logins.why_no_token_matches(name)).map(str::to_owned);
    }
    let mut certificates = registry.pki().certificates_of(IdentityRole::Operator, name);
    let is_known = authenticator.password_of(name).is_some() || certificates.next().is_some();
    // Without a provider, it is usual to add a member before its first login.
    let is_suspicious = name.contains(':') || authenticator.logins.has_provider();
    (is_suspicious && !is_known).then(|| {
        "no password and no certificate of the cluster's CA has that name; write oidc:NAME for a \
         person, group:NAME for a group and ci:NAME for a pipeline"
            .to_owned()
    })
}

/// Finds out whether a person is still a member once this name is removed.
fn remains(access: &Access, team: &Team, removed: &str) -> Review {
    let (person, known) = (
        names::canonical(removed),
        access.authenticator.logins.callers.groups(),
    );
    let is_own = |group: &str| known.get(&person).is_some_and(|own| own.contains(group));
    let members = team.members.keys().filter(|it| *it != removed);
    let keeps =
        |it: &&String| names::same(it, &person) || it.strip_prefix(GROUP).is_some_and(is_own);
    let through = Vec::from_iter(members.clone().filter(keeps).cloned());
    let groups = Vec::from_iter(members.filter(|it| it.starts_with(GROUP)).cloned());
    let state = match through.is_empty() {
        false => format!("is still a member through {}", through.join(", ")),
        // The groups of a person are known only from a recent token.
        true if !groups.is_empty() && !known.contains_key(&person) => {
            format!("is still a member if it is in {}", groups.join(" or "))
        }
        true => return Review::default(),
    };
    let warning = format!(
        "'{person}' {state}: change its groups at the provider, or end all its access now with \
         'caprock user revoke {person}'"
    );
    Review {
        through,
        warning: Some(warning),
    }
}
