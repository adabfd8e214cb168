//! Versioned variables in a real ZooKeeper, stored as libmesos' `ZooKeeperState` stores them: one
//! znode per variable, whose UUID changes with every write.

use std::time::Duration;

use prost::Message;

use crate::ZkUrl;
use crate::client::{
    BAD_VERSION, CREATE, Connection, DELETE, Failure, GET_CHILDREN, GET_DATA, NO_NODE, NODE_EXISTS,
    SET_DATA, SYNC, Session, accepted, new_node,
};
use crate::wire::{Reader, Writer};

/// ZooKeeper closes the connection of a client whose request exceeds 1 MiB. This leaves space for
/// the path and the ACL.
const ENTRY_BYTES_MAX: usize = 1024 * 1024 - 4096;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// One version of a named value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Variable {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(bytes = "vec", required, tag = "2")]
    uuid: Vec<u8>,
    #[prost(bytes = "vec", required, tag = "3")]
    pub value: Vec<u8>,
}

/// The reason why an operation failed. Lost connections are retried instead.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("the variable has {0} bytes, but ZooKeeper stores at most {ENTRY_BYTES_MAX}")]
    TooLarge(usize),
    #[error("the znode {0} does not contain a variable")]
    NotAVariable(String),
    #[error(transparent)]
    ZooKeeper(#[from] Failure),
}

/// The variables below one znode.
#[derive(Debug)]
pub struct State {
    url: ZkUrl,
    connection: Option<Connection>,
}

impl State {
    /// Creates the state. It does not connect before the first operation.
    pub fn new(url: ZkUrl) -> Self {
        let connection = None;
        Self { url, connection }
    }

    /// Returns the stored variable, or an empty one.
    pub async fn fetch(&mut self, name: &str) -> Result<Variable, StateError> {
        let path = self.path(name);
        let stored = self.retry(async |link, _| read(link, &path).await).await?;
        Ok(stored.map_or_else(|| new_version(name, Vec::new()), |(it, _)| it))
    }

    /// Returns the new version, or `None` if another client has stored one since the fetch.
    pub async fn store(&mut self, old: &Variable) -> Result<Option<Variable>, StateError> {
        let new = new_version(&old.name, old.value.clone());
        let data = new.encode_to_vec();
        if data.len() > ENTRY_BYTES_MAX {
            return Err(StateError::TooLarge(data.len()));
        }
        let path = self.path(&old.name);
        let write = async |link: &mut Connection, url: &ZkUrl| {
            let code = match read(link, &path).await? {
                // An earlier attempt succeeded, but its response was lost.
                Some((stored, _)) if stored.uuid == new.uuid => return Ok(true),
                Some((stored, _)) if stored.uuid != old.uuid => return Ok(false),
                Some((_, version)) => {
                    let fields = Writer::default().buffer(path.as_bytes()).buffer(&data);
                    link.ask(SET_DATA, fields.int(version)).await?
                }
                None => {
                    link.create_directory(url).await?;
                    link.ask(CREATE, new_node(url, &path, &data, 0)).await?
                }
            };
            accepted("storing a variable", code, &[BAD_VERSION, NODE_EXISTS])?;
            Ok(code == 0)
        };
        Ok(self.retry(write).await?.then_some(new))
    }

    /// Returns whether this version existed and was deleted.
    pub async fn expunge(&mut self, variable: &Variable) -> Result<bool, StateError> {
        let path = self.path(&variable.name);
        let mut was_sent = false;
        let delete = async |link: &mut Connection, _: &ZkUrl| match read(link, &path).await? {
            Some((stored, version)) if stored.uuid == variable.uuid => {
                was_sent = true;
                let fields = Writer::default().buffer(path.as_bytes()).int(version);
                let code = link.ask(DELETE, fields).await?;
                accepted("deleting a variable", code, &[BAD_VERSION, NO_NODE])?;
                Ok(code == 0)
            }
            Some(_) => Ok(false),
            None => Ok(was_sent),
        };
        self.retry(delete).await
    }

    /// Returns the sorted names of all variables.
    pub async fn names(&mut self) -> Result<Vec<String>, StateError> {
        let list = async |link: &mut Connection, url: &ZkUrl| {
            let fields = Writer::default().buffer(url.path.as_bytes()).bool(false);
            let (code, body) = link.get(GET_CHILDREN, fields).await?;
            if code == NO_NODE {
                return Ok(Vec::new());
            }
            accepted("listing the variables", code, &[])?;
            let mut names = Reader(&body).texts().map_err(Failure::from)?;
            names.sort_unstable();
            Ok(names.into_iter().map(str::to_owned).collect())
        };
        self.retry(list).await
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.url.path)
    }

    /// Repeats an operation until a server responds, as libmesos does. The state has no ephemeral
    /// znodes, so every connection can start a new session and none needs to be kept alive.
    async fn retry<T>(
        &mut self,
        mut operation: impl AsyncFnMut(&mut Connection, &ZkUrl) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        let mut has_warned = false;
        loop {
            let was_connected = self.connection.is_some();
            let result = async {
                let link = match &mut self.connection {
                    Some(link) => link,
                    none => none.insert(connect(&self.url).await?),
                };
                operation(link, &self.url).await
            };
            let error = match result.await {
                Err(StateError::ZooKeeper(error)) if error.is_transient() => error,
                result => return result,
            };
            self.connection = None;
            // Servers close idle connections, which is no reason to warn or to wait.
            if !was_connected {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(url = %self.url, %error, "cannot reach ZooKeeper; retrying");
                }
                self.url.servers.rotate_left(1);
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn connect(url: &ZkUrl) -> Result<Connection, Failure> {
    let mut link = Session::default().connect(url).await?;
    // A new session could otherwise read from a server that lacks this client's last write.
    let path = Writer::default().buffer(url.path.as_bytes());
    accepted("synchronizing", link.ask(SYNC, path).await?, &[])?;
    Ok(link)
}

/// Returns the variable and the version of its znode.
async fn read(link: &mut Connection, path: &str) -> Result<Option<(Variable, i32)>, StateError> {
    let fields = Writer::default().buffer(path.as_bytes()).bool(false);
    let (code, body) = link.get(GET_DATA, fields).await?;
    if code == NO_NODE {
        return Ok(None);
    }
    accepted("reading a variable", code, &[])?;
    decode_znode(path, &body).map(Some)
}

/// Decodes the response that contains a znode into its variable and its version.
///
/// # Errors
/// Fails if the response is malformed, or the znode holds something else.
pub fn decode_znode(path: &str, body: &[u8]) -> Result<(Variable, i32), StateError> {
    let parse = || -> Result<_, Failure> {
        let mut reader = Reader(body);
        let data = reader.buffer()?;
        // Two transaction IDs and two timestamps precede the version.
        for _ in 0..4 {
            reader.long()?;
        }
        Ok((data, reader.int()?))
    };
    let (data, version) = parse()?;
    let variable = Variable::decode(data).ok().filter(|it| it.uuid.len() == 16);
    let variable = variable.ok_or_else(|| StateError::NotAVariable(path.to_owned()))?;
    Ok((variable, version))
}

fn new_version(name: &str, value: Vec<u8>) -> Variable {
    Variable {
        name: name.to_owned(),
        uuid: uuid::Uuid::new_v4().as_bytes().to_vec(),
        value,
    }
}
