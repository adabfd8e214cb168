//! The `explain` verbs: format the leader's explanation for the terminal.

use std::fmt::Write;
use std::process::ExitCode;

use anyhow::Context;
use caprock_client::{ClientError, Operator};
use caprock_explain::Answer;
use caprock_explain::answer::{
    AgentAnswer, Amounts, FrameworkAnswer, OfferLine, QuotaLine, ReasonLine, RoleAnswer,
    RoleOfFramework, TaskAnswer,
};
use caprock_model::DurationMs;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::lookup::{self, Intent, Named, NoMatch, State};
use crate::block_on;
use crate::cli::{ExplainFlags, Kind};
use crate::output::{Format, number, visible_lines, write_out};
use crate::teams::Selection;

/// The maximum number of printed lines of each type. The rest are only counted.
const LINES: usize = 10;

pub fn run(kind: Kind, flags: &ExplainFlags) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        kind == Kind::Task || flags.framework.is_none(),
        "--framework selects among tasks with the same name, and applies only to 'task explain'"
    );
    let target = &flags.query.target;
    let operator = Operator::new(target.masters.clone(), target.timeout);
    let body = block_on(Box::pin(fetch(&operator, kind, flags)))??;
    match flags.query.output {
        Format::Json => write_out(&[&body[..], b"\n"].concat())?,
        Format::Table => {
            let answer: Answer = serde_json::from_slice(&body)
                .context("cannot parse the master's response; it may run a different version")?;
            let mut text = String::new();
            tell(&answer, &mut text).context("formatting")?;
            write_out(visible_lines(&text).as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Fetches an explanation. The master finds objects by ID or name, and any other text is looked up
/// as an ID prefix. Where teams may use the same names, that lookup comes first.
async fn fetch(
    operator: &Operator,
    kind: Kind,
    flags: &ExplainFlags,
) -> anyhow::Result<bytes::Bytes> {
    let selection = Selection::fetch(operator).await?;
    let as_given = path(kind, &flags.name, flags.framework.as_deref());
    let is_owned = matches!(kind, Kind::Framework | Kind::Task) && selection.sees_teams();
    // In the default team too, a batch job's name means the caller's own job.
    let may_name_job = matches!(kind, Kind::Task) && !flags.name.contains('.');
    if !is_owned && !may_name_job {
        match operator.get_path(&as_given).await {
            Err(ClientError::Status { status: 404, .. }) if !matches!(kind, Kind::Role) => {}
            answer => return Ok(answer?),
        }
    }
    let (cluster, word) = (State::fetch(operator).await?, &flags.name);
    let of_id = |id: &str| path(kind, id, None);
    let found = match kind {
        Kind::Framework => lookup::framework(Intent::Read, &selection, word, &cluster.frameworks)
            .map(|it| of_id(it.id())),
        Kind::Agent => {
            lookup::find(Intent::Read, "agent", word, &cluster.agents).map(|it| of_id(it.id()))
        }
        Kind::Task => {
            let (known, framework) = ((&cluster, &selection), flags.framework.as_deref());
            let id = super::job::task_names::resolve(operator, known, word, framework).await?;
            let found = cluster.task(Intent::Read, &selection, "task", &id, framework, |_| true);
            found.map(|it| path(kind, it.id(), Some(&it.framework_id.value)))
        }
        Kind::Role => Ok(of_id(word)),
    };
    match found {
        Ok(path) => Ok(operator.get_path(&path).await?),
        Err(NoMatch::Unknown { .. }) => Ok(operator.get_path(&as_given).await?),
        Err(other) => Err(other.into()),
    }
}

/// Returns the route that explains an object.
pub(super) fn path(kind: Kind, name: &str, framework: Option<&str>) -> String {
    let noun = match kind {
        Kind::Framework => "framework",
        Kind::Role => "role",
        Kind::Agent => "agent",
        Kind::Task => "task",
    };
    let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
    let mut path = format!("/explain?{noun}={name}");
    if let (Kind::Task, Some(framework)) = (kind, framework) {
        let framework = utf8_percent_encode(framework, NON_ALPHANUMERIC);
        path.push_str(&format!("&framework={framework}"));
    }
    path
}

type Told = Result<(), std::fmt::Error>;

fn tell(answer: &Answer, out: &mut String) -> Told {
    match answer {
        Answer::Framework(answer) => {
            writeln!(out, "Framework {} ({})", answer.name, answer.framework_id)?;
            framework(answer, out)
        }
        Answer::Role(answer) => role(answer, out),
        Answer::Agent(answer) => agent(answer, out),
        Answer::Task(answer) => task(answer, out),
    }
}

fn framework(answer: &FrameworkAnswer, out: &mut String) -> Told {
    writeln!(out, "{}", answer.summary)?;
    for line in &answer.roles {
        role_of_framework(line, out)?;
    }
    offers(&answer.offers, out)?;
    if !answer.refusals.is_empty() {
        writeln!(out, "\nActive decline filters:")?;
        for line in answer.refusals.iter().take(LINES) {
            writeln!(
                out,
                "  {} on {} ({}), expires in {}",
                line.resources,
                line.hostname,
                line.agent_id,
                DurationMs((line.remaining_seconds * 1000.0) as i64).rounded()
            )?;
        }
        rest(answer.refusals.len(), out)?;
    }
    Ok(())
}

fn role_of_framework(line: &RoleOfFramework, out: &mut String) -> Told {
    let suppressed = if line.suppressed { ", suppressed" } else { "" };
    writeln!(
        out,
        "\nIn role {}{suppressed}: allocated {}; framework share {}, role share {} (weight {})",
        line.role,
        amounts(&line.allocated),
        percent(line.share),
        percent(line.role_share),
        number(line.weight)
    )?;
    quota(line.quota.as_ref(), out)?;
    if !line.would_get.is_empty() {
        writeln!(out, "  the next allocation cycle would offer:")?;
        for got in line.would_get.iter().take(LINES) {
            writeln!(
                out,
                "    {} of {} ({})",
                got.resources, got.hostname, got.agent_id
            )?;
        }
        rest(line.would_get.len(), out)?;
    }
    reasons(&line.refused, out)
}

fn reasons(lines: &[ReasonLine], out: &mut String) -> Told {
    for line in lines {
        let agents = if line.agents == 1 { "agent" } else { "agents" };
        write!(
            out,
            "  no more from {} {agents}: {}",
            line.agents, line.text
        )?;
        if !line.examples.is_empty() {
            write!(out, " ({})", line.examples.join(", "))?;
        }
        writeln!(out, "\n    suggestion: {}", line.advice)?;
    }
    Ok(())
}

fn quota(line: Option<&QuotaLine>, out: &mut String) -> Told {
    let Some(line) = line else { return Ok(()) };
    writeln!(
        out,
        "  quota of {}: guaranteed {}, limited to {}; used {}, missing {}, left {}",
        line.role,
        amounts(&line.guarantees),
        amounts(&line.limits),
        amounts(&line.consumed),
        amounts(&line.missing),
        amounts(&line.below_limits)
    )
}

fn role(answer: &RoleAnswer, out: &mut String) -> Told {
    writeln!(
        out,
        "Role {}: allocated {}; share {} (weight {})\n{}",
        answer.role,
        amounts(&answer.allocated),
        percent(answer.share),
        number(answer.weight),
        answer.summary
    )?;
    quota(answer.quota.as_ref(), out)?;
    for line in &answer.frameworks {
        let state = match (line.connected, line.suppressed) {
            (false, _) => ", not connected",
            (true, true) => ", suppressed",
            (true, false) => "",
        };
        writeln!(
            out,
            "\n{} ({}){state}: allocated {}, share {}; the next allocation cycle would offer {} \
             from {} agents",
            line.name,
            line.framework_id,
            amounts(&line.allocated),
            percent(line.share),
            amounts(&line.would_get),
            line.would_get_agents
        )?;
        reasons(&line.refused, out)?;
    }
    Ok(())
}

fn agent(answer: &AgentAnswer, out: &mut String) -> Told {
    writeln!(
        out,
        "Agent {} ({}): {}\n{}\n  has  {}\n  free {}",
        answer.hostname,
        answer.agent_id,
        // JSON keeps the released wording of this state.
        match answer.condition.as_str() {
            "not attached to the leader (yet)" => "disconnected",
            other => other,
        },
        answer.summary,
        answer.total,
        answer.free
    )?;
    offers(&answer.offers, out)?;
    if !answer.candidates.is_empty() {
        writeln!(out, "\nCandidates:")?;
    }
    for line in answer.candidates.iter().take(LINES * 3) {
        let reported = match line.resources.is_empty() {
            true => format!("no: {}", line.text),
            false => line.resources.clone(),
        };
        writeln!(
            out,
            "  {} ({}) in role {}: {reported}",
            line.name, line.framework_id, line.role
        )?;
    }
    Ok(())
}

fn task(answer: &TaskAnswer, out: &mut String) -> Told {
    writeln!(
        out,
        "Task {} ({}), {} in role {}, on {} ({})\n{}",
        answer.task_id,
        answer.name,
        answer.resources,
        answer.role,
        answer.hostname,
        answer.agent_id,
        answer.summary
    )?;
    if let Some(owner) = &answer.framework {
        writeln!(
            out,
            "\nIts framework is {} ({}).",
            owner.name, owner.framework_id
        )?;
        framework(owner, out)?;
    }
    Ok(())
}

fn offers(lines: &[OfferLine], out: &mut String) -> Told {
    if lines.is_empty() {
        return Ok(());
    }
    writeln!(out, "\nOutstanding offers:")?;
    for line in lines.iter().take(LINES) {
        writeln!(
            out,
            "  {}: {} of {} to {} in role {}",
            line.offer_id, line.resources, line.hostname, line.framework_name, line.role
        )?;
    }
    rest(lines.len(), out)
}

fn rest(all: usize, out: &mut String) -> Told {
    match all.checked_sub(LINES) {
        Some(more @ 1..) => writeln!(out, "  ... and {more} more (use -o json to list all)"),
        _ => Ok(()),
    }
}

/// Formats amounts as `cpus:4; mem:512`, or as `nothing`.
pub fn amounts(amounts: &Amounts) -> String {
    if amounts.is_empty() {
        return "nothing".to_owned();
    }
    let each = amounts
        .iter()
        .map(|(name, amount)| format!("{name}:{}", number(*amount)));
    each.collect::<Vec<_>>().join("; ")
}

fn percent(share: f64) -> String {
    format!("{} %", number(share * 100.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_list_shows_the_number_of_omitted_lines() {
        let line = OfferLine {
            offer_id: "o".to_owned(),
            framework_id: "f".to_owned(),
            framework_name: "web".to_owned(),
            role: "eng".to_owned(),
            agent_id: "a".to_owned(),
            hostname: "h".to_owned(),
            resources: "cpus:1".to_owned(),
        };
        let mut text = String::new();
        offers(&vec![line; LINES + 2], &mut text).unwrap();
        assert!(text.contains("o: cpus:1 of h to web in role eng"), "{text}");
        assert!(text.contains("and 2 more"), "{text}");
    }

    #[test]
    fn amounts_are_formatted_compactly() {
        assert_eq!(amounts(&Amounts::new()), "nothing");
        let some = Amounts::from([("mem".to_owned(), 512.0), ("cpus".to_owned(), 0.5)]);
        assert_eq!(amounts(&some), "cpus:0.5; mem:512");
        assert_eq!(percent(0.125), "12.5 %");
    }
}
