//! Shutdown signals for server processes.

use caprock_process::hangup::{self, Hangup, Hangups};
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that completes on SIGTERM or SIGINT. After this call, those signals no longer
/// terminate the process directly.
pub fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Works like [`stop_signal`] for a master or a gateway, which SIGHUP stops only if its terminal
/// was closed. Any other SIGHUP calls `on_reload`. From then on, the server counts as started.
pub fn server_stop_signal(on_reload: fn()) -> std::io::Result<impl Future<Output = ()>> {
    let (stop, mut hangups) = (stop_signal()?, Hangups::listen()?);
    crate::systemd::report_start();
    let terminal_closed = async move {
        while hangups.next().await == Hangup::Reload {
            on_reload();
        }
    };
    Ok(async move {
        tokio::select! {
            () = stop => {}
            () = terminal_closed => {}
        }
    })
}

/// Returns a future that completes on SIGHUP, unless the process runs under `nohup`.
pub fn hangup_signal() -> std::io::Result<impl Future<Output = ()>> {
    let hangups = (!hangup::is_ignored()).then(|| signal(SignalKind::hangup()));
    let hangups = hangups.transpose()?;
    Ok(async move {
        match hangups {
            Some(mut hangups) => hangups.recv().await.unwrap_or_default(),
            None => std::future::pending().await,
        }
    })
}
