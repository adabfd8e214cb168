//! Models a link with a wrong MTU. A large packet is retransmitted until the link is repaired, and
//! everything after it on the same connection waits.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caprock_raft_store::MemberId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::world::World;

/// The largest packet that a narrow link carries.
pub const PACKET_BYTES_MAX: usize = 1_200;
const RETRANSMISSION: Duration = Duration::from_millis(200);

/// A connection that a member has opened.
#[derive(Debug)]
pub struct Narrow<S> {
    stream: S,
    member: MemberId,
    world: World,
    retransmission: Option<Pin<Box<Sleep>>>,
}

impl<S> Narrow<S> {
    /// Wraps the connection. Nothing is lost while the member's link is healthy.
    pub fn new(stream: S, member: MemberId, world: World) -> Self {
        Self {
            stream,
            member,
            world,
            retransmission: None,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Narrow<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Narrow<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            if let Some(retransmission) = &mut self.retransmission {
                ready!(retransmission.as_mut().poll(context));
                self.retransmission = None;
            }
            if bytes.len() <= PACKET_BYTES_MAX || !self.world.is_link_narrow(self.member) {
                return Pin::new(&mut self.stream).poll_write(context, bytes);
            }
            self.retransmission = Some(Box::pin(sleep(RETRANSMISSION)));
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
