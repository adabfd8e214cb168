//! The team and the user of jobs that are about to be submitted.

use caprock_client::ClientError;
use caprock_job_file::sbatch::Credentials;
use caprock_jobs::Spec;
use caprock_jobs::view::{JobKind, State, Summary};
use caprock_model::team;

use super::{Client, encoded};

/// Returns the team that a job goes to if its submitter acts in `current`.
pub fn team_of<'a>(spec: &'a Spec, current: Option<&'a str>) -> Option<&'a str> {
    spec.team.as_deref().or(current).and_then(team::stored)
}

/// Gives a user to the default team's jobs that name none. A service or a schedule that exists
/// keeps its own, because another one would replace its instances and be unable to read its data.
pub async fn complete_users(
    client: &Client,
    specs: &mut [Spec],
    current: Option<&str>,
) -> anyhow::Result<()> {
    for spec in specs.iter_mut() {
        if spec.user.is_empty() && !spec.is_batch() && team_of(spec, current).is_none() {
            spec.user = present_user(client, &spec.name).await?.unwrap_or_default();
        }
    }
    fill_in_users(specs, current);
    Ok(())
}

/// Returns the user of a service or a schedule of the default team, if the caller may see it.
async fn present_user(client: &Client, name: &str) -> anyhow::Result<Option<String>> {
    let is_denied = |error: &anyhow::Error| {
        let error = error.downcast_ref::<ClientError>();
        error.is_some_and(|it| it.access_problem().is_some())
    };
    let jobs: Vec<Summary> = match client.get(&format!("/jobs?name={}", encoded(name))).await {
        Err(error) if is_denied(&error) => return Ok(None),
        other => other?,
    };
    let job = jobs.into_iter().find(|job| {
        let is_updatable = job.kind != JobKind::Batch && job.state != State::Cancelling;
        is_updatable && job.name == name && job.team.is_none()
    });
    Ok(job.map(|job| job.user))
}

/// Makes the current user that of the default team's jobs that name none. The leader gives the jobs
/// of another team that team's first user.
pub fn fill_in_users(specs: &mut [Spec], current: Option<&str>) {
    let user = std::cell::LazyCell::new(crate::user::current);
    for spec in specs {
        if spec.user.is_empty() && team_of(spec, current).is_none() {
            spec.user.clone_from(&user);
        }
    }
}

/// Gives a script its submitter's credentials, or says why it does not. The job needs its user.
pub fn give_credentials(credentials: Credentials, specs: &mut [Spec], current: Option<&str>) {
    let Some(spec) = specs.iter_mut().find(|spec| spec.slurm.is_some()) else {
        return;
    };
    let team = team_of(spec, current).map(str::to_owned);
    let own_user = crate::user::current();
    if let Some(warning) = credentials.give_if_private(spec, team.as_deref(), &own_user) {
        eprintln!("warning: {}", crate::output::visible(&warning));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_jobs_of_the_default_team_run_as_the_current_user() {
        for (own, current, is_filled) in [
            (None, None, true),
            (None, Some("default"), true),
            (None, Some("shop"), false),
            (Some("shop"), None, false),
            (Some("default"), Some("shop"), true),
        ] {
            let mut specs = [Spec::new("a", "true")];
            specs[0].team = own.map(str::to_owned);
            fill_in_users(&mut specs, current);
            assert_eq!(!specs[0].user.is_empty(), is_filled, "{own:?} {current:?}");
        }
    }
}
