//! Support for executors that use the libmesos driver. Their messages are translated into executor
//! API calls, and their events are sent to their own ports.

use std::io;
use std::path::Path;
use std::time::Duration;

use caprock_agent_core::Reply as Answer;
use caprock_http::account::Account;
use caprock_http::outbox::Outbox;
use caprock_http::{Body, Reply, accept, reply, stream};
use caprock_libprocess::{Letter, Link, Pid, Records, executor, is_gone};
use caprock_model::{AgentId, validate};
use caprock_proto::caprock::drivers::ExecutorRecord;
use caprock_proto::mesos::v1::executor::{Call, Event, call, event};
use caprock_proto::{MediaType, Protobuf};
use http_body_util::BodyExt;

use crate::http::{Context, executor_identity};
use crate::inbox::EventStream;

/// The delay between attempts to reach a driver, followed by the number of attempts.
const PAUSE: Duration = Duration::from_millis(200);
const ATTEMPTS: usize = 50;

fn records(work_dir: &Path) -> Records {
    Records(work_dir.join("drivers"))
}

async fn connect(context: &Context, pid: &Pid) -> io::Result<Link> {
    Link::open(&format!("slave(1)@{}", context.address), pid).await
}

/// Handles one message from a driver.
pub async fn take(context: Context, letter: Letter) -> Result<(), Box<Reply>> {
    letter.admit(crate::http::table::MESSAGES)?;
    let call = executor::read(&letter.message, &context.config.limits);
    let call =
        Box::new(call.map_err(|it| executor_identity::unnamed(&letter.parts.extensions, it))?);
    executor_identity::check(&context, None, &letter.parts.extensions, &call).await?;
    validate::executor_call(&call).map_err(|error| reply::bad_request(error.0))?;
    if call.r#type() == call::Type::Subscribe {
        return subscribe(context, letter, call).await;
    }
    // A rejected update is resent when the driver reregisters.
    match context.inbox.call(*call, None).await {
        Some(Answer::BadRequest(text) | Answer::Forbidden(text) | Answer::Unavailable(text)) => {
            Err(reply::bad_request(text).into())
        }
        Some(Answer::Accepted | Answer::Stream(_)) | None => Ok(()),
    }
}

async fn subscribe(context: Context, letter: Letter, call: Box<Call>) -> Result<(), Box<Reply>> {
    let (pid, returns) = (letter.from, executor::returns(&letter.message));
    let unreachable = |error| reply::bad_request(format!("Cannot reach {pid}: {error}"));
    let link = connect(&context, &pid).await.map_err(unreachable)?;
    // The events do not use the connection that the request arrived on.
    let mut request = letter.parts.extensions;
    request.remove::<Account>();
    let account = context.config.limits.account_of(&request);
    let limit = context.config.executor_event_buffer;
    let (outbox, events) = Outbox::open(account, accept::PROTOBUF, limit);
    let events = events.into_body();
    let stream = EventStream {
        media: MediaType::Protobuf,
        outbox,
    };
    match context.inbox.call(*call, Some(stream)).await {
        Some(Answer::Stream(_)) => {}
        Some(_) => return Ok(link.send(executor::shutdown()).await.map_err(unreachable)?),
        None => return Ok(()),
    }
    tokio::spawn(async move {
        let mut record = ExecutorRecord {
            pid: pid.to_string(),
            ..ExecutorRecord::default()
        };
        let passed = pass_events(&context, (&pid, &link), events, returns, &mut record);
        // The record must outlive the stream for as long as the executor runs, because this agent
        // may be restarting.
        let error = match Box::pin(passed).await {
            Ok(()) => link.closed().await,
            Err(error) => error,
        };
        tracing::debug!(%pid, %error, "executor connection closed");
        tokio::time::sleep(PAUSE).await;
        reconnect(context, record).await;
    });
    Ok(())
}

async fn pass_events(
    context: &Context,
    (pid, link): (&Pid, &Link),
    mut events: Body,
    returns: bool,
    record: &mut ExecutorRecord,
) -> io::Result<()> {
    let mut subscribed = event::Subscribed::default();
    loop {
        let chunk = tokio::select! {
            frame = events.frame() => frame.and_then(|Ok(frame)| frame.into_data().ok()),
            error = link.closed() => return Err(error),
        };
        let Some(chunk) = chunk else { return Ok(()) };
        let event = Event::from_protobuf(&stream::unframe(&chunk))?;
        if let Some(first) = &event.subscribed {
            subscribed = first.clone();
            record.agent_id = first.agent_info.id.clone().unwrap_or_default().value;
            if first.framework_info.checkpoint() {
                records(&context.config.work_dir).store(pid, record).await;
            }
        }
        if let Some(message) = executor::write(event, &subscribed, returns) {
            link.send(message).await?;
        }
    }
}

/// Asks the executors that were running before the agent restarted to reregister. They do not
/// reregister until they are asked.
pub fn reconnect_all(context: &Context) -> io::Result<()> {
    for record in records(&context.config.work_dir).load()? {
        tokio::spawn(reconnect(context.clone(), record));
    }
    Ok(())
}

/// Asks an executor to reregister, or forgets the executor.
async fn reconnect(context: Context, record: ExecutorRecord) {
    let Ok(pid) = record.pid.parse() else {
        return tracing::warn!("skipping corrupt executor record");
    };
    let message = executor::reconnect(AgentId::from(record.agent_id).to_proto());
    for _ in 0..ATTEMPTS {
        match async { connect(&context, &pid).await?.send(message.clone()).await }.await {
            Ok(()) => return,
            Err(error) if is_gone(&error) => break,
            Err(error) => tracing::debug!(%pid, %error, "executor is unreachable"),
        }
        tokio::time::sleep(PAUSE).await;
    }
    records(&context.config.work_dir).remove(&pid, &[]);
}
