//! Passes the addresses for service lookups, and their own DNS names, to the tasks of jobs.

use caprock_discovery::{has_named_port, instance_name, team_domain};
use caprock_job_runner::{DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE};
use caprock_leader::JobCall;
use caprock_master_state::config::DnsFlags;
use caprock_master_state::machine::RegistryStore;
use caprock_model::job_task::JobTask;
use caprock_model::secrets::IDENTITY_VARIABLE;
use caprock_proto::mesos::v1::TaskInfo;
use caprock_proto::mesos::v1::environment::Variable;
use caprock_registry::{Registry, closing};
use caprock_tls::{Mode, Tls};

/// Holds the URL of `/services` on each master, separated by spaces. For a team's task it is
/// `/services/@TEAM`, so that a name that follows it is resolved in that team. The agent
/// puts its own URL first for a task without a token.
const VARIABLE: &str = "CAPROCK_DISCOVERY";

/// Sets the variables in the tasks that a call launches, unless their job sets them.
pub fn add_to_launches(
    store: &RegistryStore,
    registry: &Registry,
    tls: &Tls,
    dns: &DnsFlags,
    call: &mut JobCall,
) {
    let JobCall::Claim(claim) = call else {
        return;
    };
    let addresses = store.member_addresses().borrow().clone();
    let urls = |scheme: &str, team: Option<&str>| {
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
            let scheme = scheme_for(registry, tls, task);
            set(task, VARIABLE, urls(scheme, team));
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

/// A task with a token also has the CA, and needs TLS unless its agent is in the wide opening. Any
/// other task asks its agent first.
fn scheme_for(registry: &Registry, tls: &Tls, task: &TaskInfo) -> &'static str {
    let environment = task.command.iter().flat_map(|it| &it.environment);
    let mut variables = environment.flat_map(|it| &it.variables);
    let is_outside = || {
        let agent = registry.agent(&task.agent_id.value.as_str().into());
        let address = agent.and_then(|it| closing::address_of(it));
        address.is_some_and(|it| tls.mode_from(it) == Mode::Require) && tls.identity().is_some()
    };
    let needs_tls = match tls.mode() {
        Mode::Off => false,
        Mode::Allow => variables.any(|it| it.name == IDENTITY_VARIABLE) && is_outside(),
        Mode::Require => true,
    };
    if needs_tls { "https" } else { "http" }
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
