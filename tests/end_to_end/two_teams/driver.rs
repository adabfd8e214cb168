//! A minimal libmesos driver: it authenticates, sends one message and returns the reply.

use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use caprock_proto::mesos::internal::{AuthenticationStepMessage, SubscribeCall};
use caprock_proto::{MediaType, MesosMessage};
use caprock_tests::{eventually, wire};
use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::client::{Caller, PASSWORD, Reads, Request, Response};

/// The path and the body of each message that the driver has received.
type Inbox = Arc<Mutex<Vec<(String, Vec<u8>)>>>;

pub struct Driver<'a> {
    caller: &'a Caller,
    address: String,
    inbox: Inbox,
}

impl<'a> Driver<'a> {
    /// Sends a message. If it expects a reply, its body is a SUBSCRIBE in JSON. Otherwise its body
    /// is the text of the message's only field.
    pub async fn run(caller: &'a Caller, request: &Request) -> Result<Response> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let driver = Self {
            caller,
            address: listener.local_addr()?.to_string(),
            inbox: Inbox::default(),
        };
        tokio::select! {
            failed = listen(&listener, &driver.inbox) => failed,
            response = driver.converse(request) => response,
        }
    }

    async fn converse(&self, request: &Request) -> Result<Response> {
        self.authenticate().await?;
        if request.reads == Reads::Headers {
            // The field is a `FrameworkID`, which is encoded like a text in a message.
            let id = String::from_utf8(text(std::str::from_utf8(&request.body)?))?;
            return self.send("scheduler", &request.path, text(&id)).await;
        }
        let call = wire::encoded(
            MediaType::Protobuf,
            &SubscribeCall::from_json(&request.body)?,
        );
        self.send("scheduler", &request.path, call).await?;
        let (path, body) = self.receive(".Framework").await;
        Ok(Response {
            status: if path.contains("Error") { 403 } else { 200 },
            text: String::from_utf8_lossy(&body).into_owned(),
        })
    }

    async fn authenticate(&self) -> Result<()> {
        let step = async |name: &str, data: &str, reply: &str| {
            let path = format!("/master/mesos.internal.{name}");
            self.send("authenticatee", &path, text(data)).await?;
            anyhow::Ok(self.receive(reply).await.1)
        };
        let pid = format!("scheduler@{}", self.address);
        step("AuthenticateMessage", &pid, "Mechanisms").await?;
        let challenge = step("AuthenticationStartMessage", "CRAM-MD5", "Step").await?;
        let challenge = AuthenticationStepMessage::decode_checked(challenge)?.data;
        let mac = Hmac::<Md5>::new_from_slice(PASSWORD.as_bytes())?.chain_update(challenge);
        let proof = format!(
            "{} {}",
            self.caller.name,
            hex::encode(mac.finalize().into_bytes())
        );
        step("AuthenticationStepMessage", &proof, "Completed").await?;
        Ok(())
    }

    async fn send(&self, from: &str, path: &str, body: Vec<u8>) -> Result<Response> {
        let from = format!("{from}@{}", self.address);
        let request = Request {
            body,
            ..Request::post(path, "").header("libprocess-from", from)
        };
        let response = self.caller.send(&request).await?;
        ensure!(response.status == 202, "{path}: {response:?}");
        Ok(response)
    }

    /// Waits for a message whose name contains this text.
    async fn receive(&self, part: &str) -> (String, Vec<u8>) {
        eventually(part, async || {
            let inbox = self.inbox.lock().expect("no panic");
            let found = inbox.iter().find(|(path, _)| path.contains(part));
            found.cloned().with_context(|| format!("{inbox:?}"))
        })
        .await
    }
}

/// Encodes a message whose only field is this text.
fn text(data: &str) -> Vec<u8> {
    let data = data.to_owned();
    wire::encoded(MediaType::Protobuf, &AuthenticationStepMessage { data })
}

/// Receives messages. It returns only if it fails.
async fn listen<T>(listener: &TcpListener, inbox: &Inbox) -> Result<T> {
    let mut connections = JoinSet::new();
    loop {
        let (connection, _) = listener.accept().await?;
        connections.spawn(read_messages(connection, Arc::clone(inbox)));
    }
}

async fn read_messages(connection: TcpStream, inbox: Inbox) -> Result<()> {
    let mut connection = BufReader::new(connection);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(connection.read_line(&mut head).await? > 0, "closed");
        }
        let mut lines = head.lines();
        let path = lines.next().unwrap_or_default().to_owned();
        let length = lines.find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.unwrap_or("0").parse()?];
        connection.read_exact(&mut body).await?;
        let accepted = b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n";
        connection.write_all(accepted).await?;
        inbox.lock().expect("no panic").push((path, body));
    }
}
