//! One attempt of a driver to authenticate. If it gets no verdict, the driver begins another.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use caprock_libprocess::scheduler::FromScheduler;
use caprock_libprocess::{Link, cram_md5};
use caprock_proto::caprock::drivers::SchedulerRecord;

use super::{Drivers, Inbox, Sender, lock, upstream};

/// For the exchange and the SUBSCRIBE that follows it.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) async fn run(
    drivers: Arc<Drivers>,
    helper: Sender,
    mut record: SchedulerRecord,
    mut inbox: Inbox,
) {
    let Some(FromScheduler::Authenticate(scheduler)) = inbox.recv().await else {
        return;
    };
    let scheduler = (scheduler, helper.1);
    let exchange = async {
        let link = Link::open(&record.master_pid, &helper.0).await?;
        link.send(cram_md5::mechanisms()).await?;
        let Some(FromScheduler::AuthenticationStart) = inbox.recv().await else {
            bail!("it has not chosen a mechanism");
        };
        let challenge = format!("<{}@caprock>", uuid::Uuid::new_v4());
        link.send(cram_md5::step(&challenge)).await?;
        let Some(FromScheduler::AuthenticationStep(response)) = inbox.recv().await else {
            bail!("it has not answered the challenge");
        };
        record.proof = cram_md5::proof(&challenge, &response);
        if !upstream::is_authentic(&drivers.gateway, &record).await? {
            link.send(cram_md5::verdict(false)).await?;
            bail!("--credentials of the masters have no such principal with this secret");
        }
        lock(&drivers.proofs).insert(scheduler.clone(), record.proof.clone());
        Ok(link.send(cram_md5::verdict(true)).await?)
    };
    let ended = tokio::time::timeout(PATIENCE, exchange).await;
    if let Err(error) = ended.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        tracing::warn!(from = record.address, %error, "a driver has not authenticated");
    }
    // Apart from this conversation: the next process at the driver's port has the same helper.
    tokio::spawn(async move {
        tokio::time::sleep(PATIENCE).await;
        let mut proofs = lock(&drivers.proofs);
        if proofs.get(&scheduler) == Some(&record.proof) {
            proofs.remove(&scheduler);
        }
    });
}
