//! Connects an agent to the masters, and gets it a certificate.

use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::Agent;
use caprock_model::Confinement;
use caprock_pki::keeper::Start;
use caprock_pki::{IdentityError, Keeper};
use caprock_process::supervise;
use caprock_tls::Role;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::http::Context;
use crate::master_link::{self, Extras};

/// The interval at which an agent that needs a certificate checks whether it has registered.
const REGISTRATION_POLL: Duration = Duration::from_millis(200);

/// Obtains the certificate in the background, and then connects to the masters. The returned
/// channel receives the error if the agent cannot get a certificate that it needs.
pub fn connect(
    http: &Context,
    certificate: Start,
    followed: mpsc::UnboundedReceiver<Vec<String>>,
    tasks: &mut JoinSet<()>,
) -> oneshot::Receiver<IdentityError> {
    let (config, inbox) = (&http.config, http.inbox.clone());
    let (connector, masters) = http.tls.link(Role::Master).with_addresses(&config.masters);
    let protections = &http.containerizer.settings().tools.protections;
    let provided = protections.of(Confinement::FULL);
    let user_agent = master_link::user_agent(config.containers.isolation.memory, provided);
    let reconnect = Arc::new(Notify::new());
    let extras = Extras {
        rules: Arc::clone(&http.guard.cluster),
        reconnect: Arc::clone(&reconnect),
        store: http.containerizer.store_masters(),
    };
    let links = master_link::run_all(user_agent, masters, (connector, extras), followed, inbox);
    let (http, (refused, refusal)) = (http.clone(), oneshot::channel());
    tasks.spawn(supervise::essential("links and certificate", async move {
        // Running tasks are supervised in the meantime.
        match Keeper::start(certificate.clone(), http.tls.clone()).await {
            Ok(Some(keeper)) => drop(tokio::join!(keeper.run(), links)),
            Ok(None) => {
                let enrolling = Box::pin(enroll(&http, certificate, &reconnect));
                tokio::join!(enrolling, links);
            }
            Err(error) => drop(refused.send(error)),
        }
    }));
    refusal
}

/// Gets a certificate for an agent that has joined through the wide opening, and then maintains it.
/// An agent that has `--open` itself needs one only when an operator closes the cluster.
async fn enroll(http: &Context, mut certificate: Start, reconnect: &Notify) {
    if http.config.tls.is_open() {
        http.guard.cluster.certificate_needed().await;
    }
    certificate.applicant.id = loop {
        if let Some(Some(id)) = http.inbox.read(Agent::agent_id).await {
            break Some(id.to_string());
        }
        tokio::time::sleep(REGISTRATION_POLL).await;
    };
    if let Some(keeper) = Keeper::enroll(certificate, http.tls.clone()).await {
        // A session has the identity with which its connection was opened.
        reconnect.notify_waiters();
        keeper.run().await;
    }
}
