//! CRAM-MD5 for Mesos agents. An agent authenticates before each registration.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use caprock_http::Reply;
use caprock_libprocess::scheduler::{self, FromScheduler};
use caprock_libprocess::{Letter, cram_md5};
use tokio::sync::mpsc;

use super::{MesosAgents, Route, Sender};

const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a proof stays valid. An agent may wait a minute between two attempts to register.
const PROOF_LIFETIME: Duration = Duration::from_secs(150);

/// Handles one message of an exchange. The agent sends them from a helper process.
pub(super) async fn take(
    agents: &Arc<MesosAgents>,
    helper: Sender,
    letter: &Letter,
) -> Result<(), Box<Reply>> {
    let agent = match scheduler::read(&letter.message, &agents.host.config.limits)? {
        FromScheduler::Authenticate(agent) => (agent, helper.1),
        step => {
            let inbox = agents.authentications.lock().get(&helper).cloned();
            if let Some(inbox) = inbox
                && inbox.send(step).await.is_err()
            {
                tracing::debug!(helper = %helper.0, "dropping a late authentication message");
            }
            return Ok(());
        }
    };
    let (route, place) = (agents.route(letter)?, agents.place_of(helper.1)?);
    let (inbox, steps) = mpsc::channel(2);
    agents.authentications.lock().insert(helper.clone(), inbox);
    let shared = Arc::clone(agents);
    agents.spawn(async move {
        let exchange = exchange(&shared, &route, &helper, &agent, steps);
        let result = caprock_process::pauses::timeout(EXCHANGE_TIMEOUT, exchange).await;
        // A restarted agent reuses the helper's name, so the entry may belong to a newer exchange.
        shared
            .authentications
            .lock()
            .retain(|_, inbox| !inbox.is_closed());
        drop(place);
        match result.context("timed out").flatten() {
            Ok(proof) => {
                tokio::time::sleep(PROOF_LIFETIME).await;
                let mut proofs = shared.proofs.lock();
                if proofs.get(&agent) == Some(&proof) {
                    proofs.remove(&agent);
                }
            }
            Err(error) => {
                tracing::warn!(agent = %agent.0, %error, "Mesos agent failed to authenticate");
            }
        }
    });
    Ok(())
}

/// Runs one exchange and returns its proof. A wrong secret gets no response: the agent retries
/// after a timeout, whereas a refusal would make it exit.
async fn exchange(
    agents: &MesosAgents,
    route: &Route,
    helper: &Sender,
    agent: &Sender,
    mut steps: mpsc::Receiver<FromScheduler>,
) -> anyhow::Result<String> {
    let link = route.open(&helper.0).await?;
    link.send(cram_md5::mechanisms()).await?;
    let Some(FromScheduler::AuthenticationStart) = steps.recv().await else {
        bail!("it did not choose a mechanism");
    };
    let challenge = format!("<{}@caprock>", uuid::Uuid::new_v4());
    link.send(cram_md5::step(&challenge)).await?;
    let Some(FromScheduler::AuthenticationStep(response)) = steps.recv().await else {
        bail!("it did not answer the challenge");
    };
    let proof = cram_md5::proof(&challenge, &response);
    // The registration checks whether this agent is inside the opening.
    let may_be_open = agents.host.access.tls.has_wide_opening();
    let principal = agents
        .host
        .authenticator
        .mesos_agent(&proof, may_be_open, Some(agent.1));
    principal.map_err(anyhow::Error::msg)?;
    agents.proofs.lock().insert(agent.clone(), proof.clone());
    link.send(cram_md5::verdict(true)).await?;
    Ok(proof)
}
