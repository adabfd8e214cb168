//! ATTACH_CONTAINER_OUTPUT: streams a container's new output by following its log files. Mesos
//! supports this only for containers with a terminal (Mesos:
//! src/slave/containerizer/mesos/io/switchboard.cpp).

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use caprock_http::{Reply, reply};
use caprock_proto::mesos::v1::agent::Call;
use caprock_proto::mesos::v1::agent::process_io::data::Type as DataType;
use http::{HeaderMap, StatusCode};
use rustix::fs::{Mode, OFlags};

use super::container_io::{self, HEARTBEAT_INTERVAL, Records};
use super::nested::{not_found, path_of};
use super::{Context, Refusal};
use crate::containerizer::{ContainerPath, Containerizer};
use crate::logs;

/// The interval at which the files are polled for new output.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const PIECE_BYTES: usize = 16 * 1024;

/// Responds with a stream of the container's output.
pub async fn attach(context: &Context, headers: &HeaderMap, call: &Call) -> Result<Reply, Refusal> {
    let media = container_io::output_media(headers)?;
    let wanted = call.attach_container_output.clone().unwrap_or_default();
    let id = path_of(&wanted.container_id)?;
    if context.containerizer.session(&id).is_some() {
        let text = "The output of a session goes to the client that has launched it";
        return Err(reply::text(StatusCode::CONFLICT, text).into());
    }
    let sandbox = context.containerizer.sandbox_of(&id);
    let sandbox = sandbox.ok_or_else(|| not_found(&wanted.container_id))?;
    let files = [
        Followed::open(DataType::Stdout, &sandbox, "stdout").await?,
        Followed::open(DataType::Stderr, &sandbox, "stderr").await?,
    ];
    let (records, reply) = container_io::open_records(media);
    tokio::spawn(forward(context.containerizer.clone(), id, files, records));
    Ok(reply)
}

async fn forward(
    containerizer: Containerizer,
    id: ContainerPath,
    mut files: [Followed; 2],
    records: Records,
) {
    let mut ended = std::pin::pin!(containerizer.wait_for_end(&id));
    let mut look = tokio::time::interval(LOOK_INTERVAL);
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    // The first tick completes immediately.
    heartbeat.tick().await;
    loop {
        let over = tokio::select! {
            _ = &mut ended => true,
            _ = look.tick() => false,
            _ = heartbeat.tick() => match records.heartbeat().await {
                Some(()) => false,
                None => return,
            },
            () = records.closed() => return,
        };
        for file in &mut files {
            if file.forward(&records).await.is_none() {
                return;
            }
        }
        if over {
            return;
        }
    }
}

/// A log that is read as it grows, across rotations.
struct Followed {
    kind: DataType,
    sandbox: PathBuf,
    name: &'static str,
    /// The offset in the whole log, including rotated files.
    offset: u64,
}

impl Followed {
    async fn open(kind: DataType, sandbox: &Path, name: &'static str) -> Result<Self, Refusal> {
        let mut followed = Self {
            kind,
            sandbox: sandbox.to_path_buf(),
            name,
            offset: u64::MAX,
        };
        // Reading beyond the end moves the offset to the end.
        let early = followed.read().await.map_err(|error| {
            let text = format!("Failed to attach to the container's output: {error}");
            reply::text(StatusCode::INTERNAL_SERVER_ERROR, text)
        })?;
        followed.offset -= early.len() as u64;
        Ok(followed)
    }

    /// Returns the next bytes, or nothing at the end of the log.
    async fn read(&mut self) -> io::Result<Bytes> {
        let (sandbox, name, offset) = (self.sandbox.clone(), self.name, self.offset);
        let read = move || {
            // The task controls the sandbox, so a link may point anywhere and a pipe may block.
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let open = |name: &str| -> io::Result<File> {
                Ok(rustix::fs::open(sandbox.join(name), flags, Mode::empty())?.into())
            };
            let segment = logs::locate(open, name, offset)?;
            let offset = offset.clamp(segment.start, segment.end);
            let mut data = vec![0; PIECE_BYTES];
            let length = segment.file.read_at(&mut data, offset - segment.start)?;
            data.truncate(length);
            Ok::<_, io::Error>((offset + length as u64, data))
        };
        let (offset, data) = tokio::task::spawn_blocking(read).await??;
        self.offset = offset;
        Ok(data.into())
    }

    /// Sends new output. Returns `None` if the client has disconnected.
    async fn forward(&mut self, records: &Records) -> Option<()> {
        while let Ok(data) = self.read().await
            && !data.is_empty()
        {
            records.data(self.kind, data).await?;
        }
        Some(())
    }
}
