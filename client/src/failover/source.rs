//! The response behind an event stream. Its reader shares it with the task that moves the stream,
//! which must know whether the master has closed it, even if the application is not reading.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use tokio::sync::Mutex;

use crate::ClientError;
use crate::http::next_piece;

/// How long a piece that is already in the socket may take to be read.
const READ_TIME: Duration = Duration::from_millis(20);
/// The maximum number of pieces that are read ahead of the application.
const AHEAD_MAX: usize = 1_024;

type Piece = Result<Option<Bytes>, ClientError>;

#[derive(Debug, Clone)]
pub(crate) struct Source {
    /// The server that sends the response. It may have the form `IP@host:port`.
    pub server: String,
    /// The address as applications know it, without a choice among the servers behind a name.
    pub address: String,
    /// The body, and the pieces that were read ahead.
    shared: Arc<Mutex<(Incoming, VecDeque<Piece>)>>,
}

impl Source {
    pub fn new(server: String, body: Incoming) -> Self {
        let shared = Arc::new(Mutex::new((body, VecDeque::new())));
        let address = caprock_resolver::without_ip(&server).into_owned();
        Self {
            server,
            address,
            shared,
        }
    }

    /// Returns the next bytes, or `None` at the end.
    pub async fn next(&self) -> Piece {
        let (body, ahead) = &mut *self.shared.lock().await;
        match ahead.pop_front() {
            Some(piece) => piece,
            None => next_piece(&self.server, body).await,
        }
    }

    /// Returns whether the response has ended. A reader that is waiting would have seen that.
    pub async fn has_ended(&self) -> bool {
        let Ok(mut shared) = self.shared.try_lock() else {
            return false;
        };
        let (body, ahead) = &mut *shared;
        while ahead.len() < AHEAD_MAX
            && let Ok(piece) = tokio::time::timeout(READ_TIME, next_piece(&self.server, body)).await
        {
            let is_end = !matches!(piece, Ok(Some(_)));
            ahead.push_back(piece);
            if is_end {
                return true;
            }
        }
        false
    }
}
