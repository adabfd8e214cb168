//! `GET /usage`: what the tasks of jobs were allocated and have used.

use caprock_auth::acl::Owner;
use caprock_http::{Reply, query, reply};
use caprock_jobs::usage::{Day, Query};
use caprock_process::{clock, threads};
use http::request::Parts;

use super::JobContext;
use super::http::not_ready;
use crate::access::JobAccess;

const PARAMETERS: [&str; 4] = ["from", "to", "by", "team"];

/// Answers with the totals of the teams and users whose jobs the caller may see.
pub async fn handle(
    master: &JobContext,
    principal: Option<String>,
    parts: &Parts,
) -> Result<Reply, Box<Reply>> {
    let selection = master.acls.selected_team(principal.as_deref(), parts)?;
    let query = parse(parts)?;
    let days = query.days.clone();
    let totals = master
        .jobs
        .ask(move |jobs, now| jobs.usage_totals(now, &days), |_| None);
    let totals = totals.await.ok_or_else(not_ready)?;
    let access = JobAccess::new(master, principal.clone());
    let is_visible = |team: Option<&str>, user: &str| {
        // A person who has left a team sees nothing of it.
        let is_own = team.is_none() && principal.as_deref() == Some(user);
        selection.lists(team) && (is_own || access.may_see(Owner { team, user }))
    };
    let text = threads::compute(true, || {
        serde_json::to_string(&totals.report(&query, is_visible))
    });
    let text = text.expect("a report is plain data");
    Ok(reply::json(&parts.headers, None, text))
}

fn parse(parts: &Parts) -> Result<Query, Box<Reply>> {
    let bad = |text: String| Box::new(reply::bad_request(text));
    let given = query::parse(parts.uri.query().unwrap_or_default());
    if let Some(name) = given
        .keys()
        .find(|name| !PARAMETERS.contains(&name.as_str()))
    {
        let known = PARAMETERS.join(", ");
        return Err(bad(format!("Unknown parameter '{name}': use {known}")));
    }
    let values = ["from", "to", "by"].map(|name| given.get(name).map(String::as_str));
    Query::parse(Day::of(clock::wall()), values).map_err(|error| bad(error.to_string()))
}
