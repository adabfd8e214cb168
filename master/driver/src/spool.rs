//! Holds the events of a scheduler's stream that its channel should not take.
//!
//! One call can produce an event for each task of a framework. An event takes more than a kilobyte
//! as a structure, but about a tenth of that in protobuf. A burst is therefore kept in protobuf,
//! which counts as unread responses of the client, and is expanded as the scheduler reads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use caprock_http::account::Account;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::scheduler::Event;
use prost::DecodeError;

/// The memory that events may use in the channel, besides the first one.
const CHANNEL_BYTES: usize = 1 << 20;
/// The unit in which spooled events are charged and freed.
const BLOCK_BYTES: usize = 32 << 10;

/// The events that follow those in the channel.
#[derive(Debug)]
pub(crate) struct Spool {
    account: Account,
    /// The size of the events that were left to the channel since it was last empty.
    channel_bytes: usize,
    blocks: VecDeque<Bytes>,
    /// The newest events, which do not fill a block yet.
    open: Vec<u8>,
}

impl Spool {
    pub fn new(account: Account) -> Self {
        Self {
            account,
            channel_bytes: 0,
            blocks: VecDeque::new(),
            open: Vec::new(),
        }
    }

    /// Keeps an event, or returns it if it belongs into the channel. The first event after an idle
    /// time always does, so that it wakes the reader.
    pub fn push(&mut self, event: Arc<Event>, is_channel_empty: bool) -> Option<Arc<Event>> {
        if self.blocks.is_empty() && self.open.is_empty() {
            self.channel_bytes = match is_channel_empty {
                true => 0,
                false => self.channel_bytes + size_of::<Event>() + event.protobuf_len(),
            };
            if self.channel_bytes <= CHANNEL_BYTES {
                return Some(event);
            }
        }
        event.write_delimited(&mut self.open);
        if self.open.len() >= BLOCK_BYTES {
            self.close_block();
        }
        None
    }

    /// Takes the oldest event. The channel must be empty.
    pub fn pop(&mut self) -> Option<Result<Event, DecodeError>> {
        if self.blocks.is_empty() && !self.open.is_empty() {
            self.close_block();
        }
        let block = self.blocks.front_mut()?;
        let event = Event::from_delimited(&mut *block);
        if block.is_empty() {
            self.blocks.pop_front();
        }
        Some(event)
    }

    /// Returns whether the client's unread responses have exceeded their limit.
    pub fn is_evicted(&self) -> bool {
        self.account.is_evicted()
    }

    fn close_block(&mut self) {
        let block = std::mem::take(&mut self.open).into_boxed_slice();
        self.blocks.push_back(self.account.charge(block.into()));
    }
}
