//! One authentication attempt of a driver. If it gets no result, the driver starts another.

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use caprock_libprocess::scheduler::FromScheduler;
use caprock_libprocess::{Link, cram_md5};
use caprock_proto::caprock::drivers::SchedulerRecord;

use super::{Drivers, Inbox, Sender, upstream};

/// The timeout for the exchange, and for the SUBSCRIBE that follows it.
const TIMEOUT: Duration = Duration::from_secs(120);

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
            bail!("the driver did not choose a mechanism");
        };
        let challenge = format!("<{}@caprock>", uuid::Uuid::new_v4());
        link.send(cram_md5::step(&challenge)).await?;
        let Some(FromScheduler::AuthenticationStep(response)) = inbox.recv().await else {
            bail!("the driver did not answer the challenge");
        };
        record.proof = cram_md5::proof(&challenge, &response);
        if !upstream::is_authentic(&drivers.gateway, &record).await? {
            link.send(cram_md5::verdict(false)).await?;
            bail!("wrong principal or secret: check the masters' --credentials");
        }
        drivers
            .proofs
            .lock()
            .insert(scheduler.clone(), record.proof.clone());
        Ok(link.send(cram_md5::verdict(true)).await?)
    };
    let ended = caprock_process::pauses::timeout(TIMEOUT, exchange).await;
    if let Err(error) = ended.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        tracing::warn!(from = record.address, %error, "driver authentication failed");
    }
    // The proof expires in a separate task, because the next process on the driver's port reuses
    // the helper's PID.
    tokio::spawn(async move {
        caprock_process::pauses::sleep(TIMEOUT).await;
        let mut proofs = drivers.proofs.lock();
        if proofs.get(&scheduler) == Some(&record.proof) {
            proofs.remove(&scheduler);
        }
    });
}
