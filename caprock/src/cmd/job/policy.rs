//! `caprock job policy`: shows or changes the policy of the queue.

use std::process::ExitCode;

use caprock_jobs::Order;
use caprock_jobs::view::Queue;
use http::Method;

use super::Client;
use crate::block_on;
use crate::cli::{Policy, QueryFlags};
use crate::output::{self, Fact, Format};

const PATH: &str = "/job-queue";

pub fn run(
    order: Option<Policy>,
    backfill: Option<bool>,
    flags: &QueryFlags,
) -> anyhow::Result<ExitCode> {
    let client = Client::for_cluster(&flags.target);
    let queue = block_on(async {
        let mut queue: Queue = client.get(PATH).await?;
        if order.is_none() && backfill.is_none() {
            return Ok(queue);
        }
        let mut rules = queue.rules;
        rules.order = order.map_or(rules.order, Order::from);
        rules.backfill = backfill.unwrap_or(rules.backfill);
        queue = client
            .send(Method::PUT, PATH, serde_json::to_string(&rules)?)
            .await?;
        anyhow::Ok(queue)
    })??;
    if flags.output == Format::Json {
        output::print_one(&queue)?;
        return Ok(ExitCode::SUCCESS);
    }
    let order = match queue.rules.order {
        Order::Fcfs => "fcfs: first come, first served",
        Order::Sjf => "sjf: shortest job first",
        Order::Fair => "fair: the user with the least recent usage first",
    };
    let backfill = match queue.rules.backfill {
        true => "on",
        false => "off",
    };
    let mut facts = vec![
        Fact::new("policy", order),
        Fact::new("backfill", backfill),
        Fact::new("tasks that wait", &queue.waiting),
        Fact::new("tasks that run", &queue.running),
    ];
    for (user, share) in &queue.usage {
        let usage = format!("{user}: {:.1} % of the cluster", 100.0 * share);
        facts.push(Fact::new("recent usage", &usage));
    }
    output::print(Format::Table, &facts, "facts")?;
    Ok(ExitCode::SUCCESS)
}
