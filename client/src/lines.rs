//! A streaming response that consists of lines, such as that of `GET /events?follow`.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::StatusCode;
use hyper::body::Incoming;

use crate::ClientError;
use crate::http::{Http, expect_status, in_time, next_piece};
use crate::retry_after::{self, RetryAfter};

/// The lines of one response.
#[derive(Debug)]
pub struct Lines {
    address: String,
    body: Incoming,
    buffer: BytesMut,
    timeout: Duration,
}

impl Lines {
    /// Requests a path. The server counts as lost when it sends nothing for `timeout`.
    ///
    /// # Errors
    /// Fails if the server cannot be reached or does not respond with 200.
    pub async fn open(address: &str, path: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::reopen(address, path, timeout, &RetryAfter::default()).await
    }

    /// Requests a path like [`Self::open`], after the wait that earlier responses have asked for.
    ///
    /// # Errors
    /// Fails like [`Self::open`].
    pub async fn reopen(
        address: &str,
        path: &str,
        timeout: Duration,
        retry_after: &RetryAfter,
    ) -> Result<Self, ClientError> {
        retry_after::wait(retry_after.remaining(address)).await;
        let http = Http::default();
        let answer = in_time(address, timeout, http.get(address, path)).await?;
        retry_after.note(address, &answer.1);
        let (address, response) = answer;
        let response = expect_status(&address, response, &[StatusCode::OK]).await?;
        Ok(Self {
            address,
            body: response.into_body(),
            buffer: BytesMut::new(),
            timeout,
        })
    }

    /// Returns the next complete line, or `None` at the end of the response.
    ///
    /// # Errors
    /// Fails if the connection breaks or times out.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.buffer[searched..].iter().position(|it| *it == b'\n') {
                return Ok(Some(self.buffer.split_to(searched + at + 1).freeze()));
            }
            searched = self.buffer.len();
            let piece = next_piece(&self.address, &mut self.body);
            match in_time(&self.address, self.timeout, piece).await? {
                Some(piece) => self.buffer.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }
}
