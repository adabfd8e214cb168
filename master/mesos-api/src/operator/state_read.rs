//! Builds responses that show the cluster state. They are written from one snapshot on a separate
//! thread, so they block neither the driver nor the log.

use std::sync::Arc;
use std::time::Instant;

use caprock_http::{Reply, reply};
use caprock_master_access::Caller;
use caprock_master_access::admission::Kind;
use caprock_master_access::reads::Snapshot;
use caprock_master_driver::answer::mark_state;

use super::OperatorApi;
use crate::reads::Question;

/// Responds with the output of `write` for what the caller sees of a snapshot, or with its error.
pub async fn answer<W>(
    api: &Arc<OperatorApi>,
    caller: &Caller,
    question: Question,
    content_type: &'static str,
    write: W,
) -> Reply
where
    W: FnOnce(&Snapshot, &Caller, &mut Vec<u8>) -> anyhow::Result<()> + Send + 'static,
{
    let (reader, asked_at) = (Arc::clone(api), Instant::now());
    let principal = question.principal.as_deref();
    let permit = match api.admission.request(Kind::Read, principal, 0).await {
        Ok(permit) => permit,
        Err(refused) => return *refused,
    };
    let caller = caller.clone();
    let write = move |snapshot: Snapshot, out: &mut Vec<u8>| {
        // The response is cached, so its teams must not be older than its state.
        let caller = caller.current();
        write(&snapshot.seen_by(caller.viewer()), &caller, out)
    };
    let read = move || {
        let _permit = permit;
        let answers = &reader.answers;
        answers.get(&reader.published, asked_at, question, write)
    };
    match tokio::task::spawn_blocking(read).await {
        Ok(Ok(answer)) => {
            let mut reply = answer.content.reply(content_type);
            mark_state(&mut reply, answer.applied, api.published.age_ms());
            reply
        }
        Ok(Err(refusal)) => reply::bad_request(refusal.to_string()),
        Err(error) => reply::unfinished(&error),
    }
}
