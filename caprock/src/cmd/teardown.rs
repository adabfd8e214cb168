//! `caprock framework teardown`: removes a framework and kills its tasks.

use std::process::ExitCode;

use caprock_proto::mesos::v1::master::{Call, call};

use super::interaction::{confirm_effects, report};
use super::lookup::{self, Intent, Named};
use crate::block_on;
use crate::cli::operate::TeardownFlags;
use crate::teams::Selection;

pub fn run(flags: &TeardownFlags) -> anyhow::Result<ExitCode> {
    let TeardownFlags {
        framework,
        confirmation,
        query,
    } = flags;
    block_on(async {
        let operator = lookup::operator(&query.target);
        let selection = Selection::fetch(&operator).await?;
        let response = operator.get(call::Type::GetFrameworks).await?;
        let frameworks = response.get_frameworks.unwrap_or_default().frameworks;
        let framework = lookup::framework(Intent::Change, &selection, framework, &frameworks)?;
        let action = format!("tear down framework {}", framework.describe());
        let subject = [("teardown", framework.id())];
        confirm_effects(confirmation.yes, &action, &operator, &subject).await?;
        let call = Call {
            r#type: Some(call::Type::Teardown.into()),
            teardown: Some(call::Teardown {
                framework_id: framework.id().into(),
            }),
            ..Call::default()
        };
        operator.call(call).await?;
        if caprock_model::job_runner::is_reserved_id(framework.id()) {
            eprintln!(
                "note: the job runner restarts these tasks; 'caprock job cancel' stops a job"
            );
        }
        report(query.output, framework.id(), framework.name(), "removed")
    })?
}
