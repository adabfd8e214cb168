//! Decodes the messages of a Mesos agent within a memory limit.

use bytes::Bytes;
use caprock_model::job_runner::is_reserved_id;
use caprock_proto::caprock::session::{
    ExecutorExited, ExecutorMessage, OperationUpdate, ReportedTask, StatusUpdate,
};
use caprock_proto::mesos::internal as v0;
use caprock_proto::mesos::v1::{FrameworkId, Operation, OperationStatus, Uuid};
use caprock_proto::{MesosMessage, footprint};
use prost::Message;

use super::operations::from_mesos_uuid;
use super::report::{BadReport, Registration, Report};
use super::wire;

/// A message from a Mesos agent.
#[derive(Debug, Clone, PartialEq)]
pub enum FromMesos {
    /// A registration or reregistration.
    Report(Box<Report>),
    Inventory(Inventory),
    Update(Box<StatusUpdate>),
    OperationUpdate(Box<OperationUpdate>),
    ExecutorMessage(ExecutorMessage),
    ExecutorExited(ExecutorExited),
    Pong,
    Unregister,
}

/// The message that an agent sends after every response to a registration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The operations that it has applied and that are not acknowledged, by their Caprock UUIDs.
    pub operations: Vec<Bytes>,
    pub resource_providers: usize,
    pub is_oversubscribed: bool,
}

/// Why a message was not decoded.
#[derive(Debug, thiserror::Error)]
pub enum BadMessage {
    #[error("unknown message {0}")]
    Unknown(String),
    #[error("malformed message: {0}")]
    Malformed(String),
    #[error("the decoded message would exceed the memory limit")]
    TooLarge,
    #[error(transparent)]
    Report(#[from] BadReport),
}

/// Decodes the message `mesos.internal.NAME` from the agent at `address`. `reserve` is called with
/// a number of bytes before they are allocated, and may refuse them.
///
/// # Errors
/// Fails if the message is unknown, malformed or too large, or its agent is not supported.
pub fn decode(
    name: &str,
    body: &Bytes,
    address: &str,
    reserve: &mut dyn FnMut(usize) -> bool,
) -> Result<FromMesos, BadMessage> {
    let mut decoder = Decoder(reserve);
    Ok(match name {
        "RegisterSlaveMessage" => FromMesos::Report(decoder.register(body, address)?.into()),
        "ReregisterSlaveMessage" => FromMesos::Report(decoder.reregister(body, address)?.into()),
        "UpdateSlaveMessage" => FromMesos::Inventory(decoder.inventory(body)?),
        "StatusUpdateMessage" => FromMesos::Update(decoder.update(body)?.into()),
        "UpdateOperationStatusMessage" => {
            FromMesos::OperationUpdate(decoder.operation_update(body)?.into())
        }
        "ExecutorToFrameworkMessage" => {
            let message: v0::ExecutorToFrameworkMessage = decoder.one(body)?;
            FromMesos::ExecutorMessage(ExecutorMessage {
                framework_id: message.framework_id.value,
                executor_id: message.executor_id.value,
                data: message.data,
            })
        }
        "ExitedExecutorMessage" => {
            let message: v0::ExitedExecutorMessage = decoder.one(body)?;
            FromMesos::ExecutorExited(ExecutorExited {
                framework_id: message.framework_id.value,
                executor_id: message.executor_id.value,
                wait_status: message.status,
            })
        }
        "PongSlaveMessage" => FromMesos::Pong,
        "UnregisterSlaveMessage" => FromMesos::Unregister,
        other => return Err(BadMessage::Unknown(other.to_owned())),
    })
}

fn malformed(error: impl std::fmt::Display) -> BadMessage {
    BadMessage::Malformed(error.to_string())
}

struct Decoder<'a>(&'a mut dyn FnMut(usize) -> bool);

impl Decoder<'_> {
    fn reserve(&mut self, bytes: usize) -> Result<(), BadMessage> {
        (self.0)(bytes).then_some(()).ok_or(BadMessage::TooLarge)
    }

    /// Splits a message into its parts. An empty part takes two bytes on the wire.
    fn outer<M: Message + Default>(&mut self, body: &Bytes) -> Result<M, BadMessage> {
        self.reserve(body.len() * (size_of::<Bytes>() / 2))?;
        M::decode(body.clone()).map_err(malformed)
    }

    fn one<M: MesosMessage>(&mut self, part: &Bytes) -> Result<M, BadMessage> {
        self.reserve(size_of::<M>() + footprint::of_protobuf(M::TABLE, part))?;
        // Decode a copy, because `bytes` fields would keep the whole request in memory.
        M::decode_checked(part.to_vec()).map_err(malformed)
    }

    fn optional<M: MesosMessage>(&mut self, part: Option<&Bytes>) -> Result<Option<M>, BadMessage> {
        part.map(|part| self.one(part)).transpose()
    }

    fn all<M: MesosMessage>(&mut self, parts: &[Bytes]) -> Result<Vec<M>, BadMessage> {
        parts.iter().map(|part| self.one(part)).collect()
    }

    fn register(&mut self, body: &Bytes, address: &str) -> Result<Report, BadMessage> {
        let message: wire::Register = self.outer(body)?;
        let registration = Registration {
            info: self.one(&message.info)?,
            checkpointed: self.all(&message.checkpointed_resources)?,
            capabilities: self.all(&message.capabilities)?,
            version: message.version,
            address: address.to_owned(),
            ..Registration::default()
        };
        registration.check_capabilities()?;
        let process: Uuid = self.one(&message.resource_version)?;
        Ok(registration.first(&process.value)?)
    }

    fn reregister(&mut self, body: &Bytes, address: &str) -> Result<Report, BadMessage> {
        let message: wire::Reregister = self.outer(body)?;
        self.reserve(message.tasks.len() * size_of::<ReportedTask>())?;
        let registration = Registration {
            info: self.one(&message.info)?,
            checkpointed: self.all(&message.checkpointed_resources)?,
            capabilities: self.all(&message.capabilities)?,
            frameworks: self.all(&message.frameworks)?,
            executors: self.all(&message.executors)?,
            tasks: self.all(&message.tasks)?,
            version: message.version,
            address: address.to_owned(),
        };
        registration.check_capabilities()?;
        Ok(registration.repeated()?)
    }

    fn inventory(&mut self, body: &Bytes) -> Result<Inventory, BadMessage> {
        let message: wire::UpdateAgent = self.outer(body)?;
        let operations: Vec<Operation> = self.all(&message.operations.unwrap_or_default().items)?;
        let uuids = operations.iter().map(|operation| &operation.uuid.value);
        Ok(Inventory {
            operations: uuids.filter_map(|uuid| from_mesos_uuid(uuid)).collect(),
            resource_providers: message.resource_providers.map_or(0, |it| it.items.len()),
            is_oversubscribed: !message.oversubscribed_resources.is_empty(),
        })
    }

    fn update(&mut self, body: &Bytes) -> Result<StatusUpdate, BadMessage> {
        let message = wire::TaskUpdateMessage::decode(body.clone()).map_err(malformed)?;
        let update: v0::StatusUpdate = self.one(&message.update)?;
        let latest = wire::LatestState::decode(message.update).map_err(malformed)?;
        let mut status = update.status;
        status.uuid = update.uuid.or(status.uuid);
        status.executor_id = status.executor_id.or(update.executor_id);
        status.timestamp.get_or_insert(update.timestamp);
        // The job runner reads measurements from the labels, and here a task could have set them.
        status
            .labels
            .take_if(|_| is_reserved_id(&update.framework_id.value));
        Ok(StatusUpdate {
            framework_id: update.framework_id.value,
            executor_id: status.executor_id.clone().unwrap_or_default().value,
            latest_state: latest.state.unwrap_or(status.state),
            status: Some(status),
        })
    }

    fn operation_update(&mut self, body: &Bytes) -> Result<OperationUpdate, BadMessage> {
        let message = wire::OperationUpdate::decode(body.clone()).map_err(malformed)?;
        let framework: Option<FrameworkId> = self.optional(message.framework_id.as_ref())?;
        let uuid: Option<Uuid> = self.optional(message.operation_uuid.as_ref())?;
        let uuid = uuid.and_then(|uuid| from_mesos_uuid(&uuid.value));
        Ok(OperationUpdate {
            framework_id: framework.unwrap_or_default().value,
            status: Some(self.one::<OperationStatus>(&message.status)?),
            latest_status: self.optional(message.latest_status.as_ref())?,
            operation_uuid: uuid.unwrap_or_default(),
        })
    }
}
