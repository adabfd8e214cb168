//! The body of a scheduler's event stream. Each event is encoded in the connection's task when the
//! client reads it, and is sent as one record in one HTTP chunk.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use caprock_http::stream;
use caprock_model::FrameworkId;
use caprock_model::scheduler_view::is_baseline;
use caprock_proto::MediaType;
use caprock_proto::mesos::v1::scheduler::Event;
use http_body::Frame;

use crate::context::Master;
use crate::driver::EventStream;

/// A scheduler's event stream. It is dropped when the scheduler disconnects, which notifies the
/// driver.
#[derive(Debug)]
pub struct EventBody {
    stream: EventStream,
    media: MediaType,
    master: Arc<Master>,
    /// The framework, which is known after the first event.
    framework: Option<FrameworkId>,
}

impl EventBody {
    /// Creates the body of this stream in this media type.
    pub fn new(stream: EventStream, media: MediaType, master: Arc<Master>) -> Self {
        Self {
            stream,
            media,
            master,
            framework: None,
        }
    }

    fn count(&mut self, event: &Event) {
        if let Some(subscribed) = &event.subscribed {
            self.framework = Some(FrameworkId::from(&subscribed.framework_id));
        }
        if let Some(framework) = &self.framework
            && !is_baseline(event)
        {
            self.master.count_event(framework, event);
        }
    }
}

impl http_body::Body for EventBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let media = self.media;
        self.stream.events.poll_recv(context).map(|event| {
            event.map(|event| {
                self.count(&event);
                let mut record = Vec::new();
                caprock_proto::encode(media, &*event, &mut record);
                Ok(Frame::data(stream::frame(&record)))
            })
        })
    }
}
