//! Passes the addresses for service lookups to the tasks of jobs.

use caprock_leader::JobCall;
use caprock_model::task::label_of;
use caprock_model::team;
use caprock_proto::mesos::v1::environment::Variable;
use caprock_tls::{Mode, Tls};

use crate::machine::RegistryStore;

/// Holds the URL of `/services` on each master, separated by spaces. For a team's task it is
/// `/services/@TEAM`, so that a name that follows it is resolved in that team.
const VARIABLE: &str = "CAPROCK_DISCOVERY";

/// Sets the variable in the tasks that a call launches, unless their job sets it.
pub fn add_to_launches(store: &RegistryStore, tls: &Tls, call: &mut JobCall) {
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
    let tasks = operations.flat_map(|operation| {
        let single = operation
            .launch
            .iter_mut()
            .flat_map(|it| &mut it.task_infos);
        single.chain(
            operation
                .launch_group
                .iter_mut()
                .flat_map(|it| &mut it.task_group.tasks),
        )
    });
    for task in tasks {
        let value = Some(urls(label_of(task, team::LABEL)));
        let Some(command) = &mut task.command else {
            continue;
        };
        let variables = &mut command.environment.get_or_insert_default().variables;
        if variables.iter().all(|variable| variable.name != VARIABLE) {
            variables.push(Variable {
                name: VARIABLE.to_owned(),
                value,
                ..Variable::default()
            });
        }
    }
}
