//! FTP, and FTPS with implicit TLS, as in curl.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use suppaftp::tokio::{AsyncRustlsConnector, AsyncRustlsFtpStream};
use suppaftp::types::FileType;
use suppaftp::{Mode, Status};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::error::DownloadError;
use super::saving::Saving;
use super::tls;

const PORT: u16 = 21;
const SECURE_PORT: u16 = 990;
const PIECE_BYTES: usize = 64 * 1024;

pub async fn download(url: &Url, saving: &mut Saving) -> Result<(), DownloadError> {
    // A path is relative to the user's home directory unless it begins with two slashes.
    let path = decoded(url.path().strip_prefix('/').unwrap_or_default())?;
    let transfer = async {
        let mut client = log_in(url).await?;
        let transfer = client
            .retr_as_stream(&path)
            .await
            .map_err(DownloadError::Ftp)?;
        Ok((client, transfer))
    };
    let (client, mut transfer) = saving.step(transfer).await?;
    let next = async || {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        let length = transfer.read_buf(&mut piece).await?;
        Ok((length > 0).then(|| Bytes::from(piece)))
    };
    saving.save(next).await?;
    // Only the final reply shows whether the transfer was complete.
    saving
        .step(async { transfer.finish().await.map_err(DownloadError::Ftp) })
        .await?;
    drop(client);
    Ok(())
}

async fn log_in(url: &Url) -> Result<AsyncRustlsFtpStream, DownloadError> {
    let host = url.host_str().unwrap_or_default();
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_secure = url.scheme() == "ftps";
    let port = if is_secure { SECURE_PORT } else { PORT };
    let stream = TcpStream::connect((host, url.port().unwrap_or(port))).await?;
    let old_passive = stream.peer_addr().is_ok_and(|peer| peer.is_ipv4());
    let mut client = if is_secure {
        let connector = tokio_rustls::TlsConnector::from(Arc::new(tls::config()?));
        let connector = AsyncRustlsConnector::from(connector);
        AsyncRustlsFtpStream::connect_secure_implicit_with_stream(stream, connector, host).await
    } else {
        AsyncRustlsFtpStream::connect_with_stream(stream).await
    }
    .map_err(DownloadError::Ftp)?;
    if old_passive {
        // A server behind NAT often advertises an unreachable address.
        client.set_passive_nat_workaround(true);
    } else {
        client.set_mode(Mode::ExtendedPassive);
    }
    let (user, password) = match url.username() {
        "" => ("anonymous".to_string(), "caprock@".to_string()),
        user => (decoded(user)?, decoded(url.password().unwrap_or_default())?),
    };
    client
        .login(user, password)
        .await
        .map_err(DownloadError::Ftp)?;
    if is_secure {
        // Encrypt the data connection too.
        for command in ["PBSZ 0", "PROT P"] {
            let answer = client.custom_command(command, &[Status::CommandOk]).await;
            answer.map_err(DownloadError::Ftp)?;
        }
    }
    client
        .transfer_type(FileType::Binary)
        .await
        .map_err(DownloadError::Ftp)?;
    Ok(client)
}

/// Decodes a part of a URL for use in an FTP command. The result must not inject another command.
fn decoded(part: &str) -> Result<String, DownloadError> {
    let text = percent_decode_str(part).decode_utf8();
    match text {
        Ok(text) if !text.contains(char::is_control) => Ok(text.into_owned()),
        _ => Err(DownloadError::FtpCharacters),
    }
}
