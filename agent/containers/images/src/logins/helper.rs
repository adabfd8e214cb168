//! Runs Docker credential helpers, such as `docker-credential-ecr-login`.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::{Login, TOKEN_USER, field};
use crate::error::{HelperError, PullError};

/// The message of a helper that has no login. The pull continues, because the image may be public.
const UNKNOWN: &str = "credentials not found";

pub async fn ask(
    helper: &str,
    server: &str,
    timeout: Duration,
) -> Result<Option<Login>, PullError> {
    let program = format!("docker-credential-{helper}");
    let result = if helper.contains('/') {
        Err(HelperError::InvalidName)
    } else {
        let result = tokio::time::timeout(timeout, run(&program, server)).await;
        result.unwrap_or(Err(HelperError::Timeout(timeout)))
    };
    result.map_err(|source| PullError::Helper { program, source })
}

async fn run(program: &str, server: &str) -> Result<Option<Login>, HelperError> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => HelperError::NotFound,
            _ => error.into(),
        })?;
    if let Some(mut input) = child.stdin.take() {
        // If the helper has exited already, its status reports why.
        let _ = input.write_all(server.as_bytes()).await;
    }
    let output = child.wait_with_output().await?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        // Helpers write their errors to the standard output.
        let errors = String::from_utf8_lossy(&output.stderr);
        let cause = [text.trim(), errors.trim()].join(" ");
        if cause.contains(UNKNOWN) {
            return Ok(None);
        }
        return Err(HelperError::Exited {
            status: output.status,
            output: cause.trim().into(),
        });
    }
    let answer: Value = serde_json::from_str(&text)?;
    let text = |name: &str| {
        let value = answer.as_object().and_then(|answer| field(answer, name));
        value.and_then(Value::as_str).map(str::to_owned)
    };
    let (user, secret) = text("Username")
        .zip(text("Secret"))
        .ok_or(HelperError::Incomplete)?;
    // Some helpers report an unknown registry with empty fields.
    if secret.is_empty() {
        return Ok(None);
    }
    Ok(Some(match user.as_str() {
        TOKEN_USER => Login::IdentityToken(secret),
        _ => Login::Password {
            user,
            password: secret,
        },
    }))
}
