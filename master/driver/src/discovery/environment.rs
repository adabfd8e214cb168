//! Passes the addresses for service lookups, and their own DNS names, to the tasks of jobs.

use caprock_discovery::{has_named_port, instance_name, team_domain};
use caprock_job_runner::{DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE};
use caprock_leader::JobCall;
use caprock_master_state::config::DnsFlags;
use caprock_master_state::machine::RegistryStore;
use caprock_model::job_task::JobTask;
use caprock_proto::mesos::v1::TaskInfo;
use caprock_proto::mesos::v1::environment::Variable;
use caprock_tls::{Mode, Tls};

/// Holds the URL of `/services` on each master, separated by spaces. For a team's task it is
/// `/services/@TEAM`, so that a name that follows it is resolved in that team. The agent
/// puts its own URL first for a task without a token.
const VARIABLE: &str = "CAPROCK_DISCOVERY";

/// Sets the variables in the tasks that a call launches, unless their job sets them.
pub fn add_to_launches(store: &RegistryStore, tls: &Tls, dns: &DnsFlags, call: &mut JobCall) {
    let JobCall::Claim(claim) = call else {
        return;
    };
    let scheme = match tls.mode() {
        Mode::Require => "https",
        Mode::Off | Mode::Allow => "http",
    };
    let addresses = store.member_addresses().borrow().clone();
    let urls = |team: Option<&str>| {
        let team = team.map(|team| format!("/@{team}")).unwrap_or_default();
        let url = |address: &String| format!("{scheme}://{address}/services{team}");
        addresses.iter().map(url).collect::<Vec<_>>().join(" ")
    };
    let operations = claim.shares.values_mut().flat_map(|it| &mut it.operations);
    for operation in operations {
        let single = operation.launch.iter_mut();
        let single = single.flat_map(|it| &mut it.task_infos);
        let group = operation.launch_group.iter_mut();
        let group = group.flat_map(|it| &mut it.task_group.tasks);
        // The main task of a group is its last one, and its sidecars share its name.
        let mut is_named = false;
        let tasks = single.map(|it| (it, false));
        for (task, is_in_group) in tasks.chain(group.rev().map(|it| (it, true))) {
            let job = JobTask::decode(task.labels.as_ref());
            is_named = job.is_instance() || has_named_port(task) || (is_in_group && is_named);
            let team = job.team.as_deref();
            set(task, VARIABLE, urls(team));
            let Some(domain) = dns.domains.first() else {
                continue;
            };
            let suffix = format!("{}.{domain}", team_domain(team));
            set(task, DNS_DOMAIN_VARIABLE, suffix);
            if is_named && let Some(name) = instance_name(&task.task_id.value, team) {
                set(task, DNS_NAME_VARIABLE, format!("{name}.{domain}"));
            }
        }
    }
}

fn set(task: &mut TaskInfo, name: &str, value: String) {
    let Some(command) = &mut task.command else {
        return;
    };
    let variables = &mut command.environment.get_or_insert_default().variables;
    if variables.iter().all(|variable| variable.name != name) {
        variables.push(Variable {
            name: name.to_owned(),
            value: Some(value),
            ..Variable::default()
        });
    }
}
