//! The team and the user of jobs that are about to be submitted.

use caprock_jobs::Spec;
use caprock_model::team;

/// Returns the team that a job goes to if its submitter acts in `current`.
pub fn team_of<'a>(spec: &'a Spec, current: Option<&'a str>) -> Option<&'a str> {
    spec.team.as_deref().or(current).and_then(team::stored)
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
