//! Credential helpers: programs that know logins, `docker-credential-ecr-login` for one.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::{Login, TOKEN_USER, field};

/// What helpers say if they know no login. It is no failure: images may be public.
const UNKNOWN: &str = "credentials not found";

pub async fn ask(helper: &str, server: &str, patience: Duration) -> Result<Option<Login>, String> {
    let program = format!("docker-credential-{helper}");
    if helper.contains('/') {
        return Err(format!("'{helper}' is not the name of a credential helper"));
    }
    let answered = tokio::time::timeout(patience, run(&program, server)).await;
    let seconds = patience.as_secs_f64();
    let answered = answered.unwrap_or_else(|_| Err(format!("no answer for {seconds} s")));
    answered.map_err(|cause| format!("the credential helper {program} failed: {cause}"))
}

async fn run(program: &str, server: &str) -> Result<Option<Login>, String> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "it is not in the PATH of this process".to_owned(),
            _ => error.to_string(),
        })?;
    if let Some(mut input) = child.stdin.take() {
        // One that has ended already says why below.
        let _ = input.write_all(server.as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(|e| e.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        // Helpers write their errors to the standard output.
        let errors = String::from_utf8_lossy(&output.stderr);
        let cause = [text.trim(), errors.trim()].join(" ");
        if cause.contains(UNKNOWN) {
            return Ok(None);
        }
        return Err(format!("{}: {}", output.status, cause.trim()));
    }
    let answer: Value = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let text = |name: &str| {
        let value = answer.as_object().and_then(|answer| field(answer, name));
        value.and_then(Value::as_str).map(str::to_owned)
    };
    let missing = "its answer has no Username and Secret";
    let (user, secret) = text("Username").zip(text("Secret")).ok_or(missing)?;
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
