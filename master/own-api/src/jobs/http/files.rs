//! `GET /jobs/JOB/files`: joins the files of a job's tasks, from the store and from their
//! sandboxes, into one tar.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::{Component, Path as FilePath, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_http::download::{self, Sink, TAR};
use caprock_http::{Reply, reply};
use caprock_jobs::Index;
use caprock_jobs::view::files::{self, FAILED, INDEXED, JOB_ID, Place};
use caprock_master_access::admission::{Admission, Kind};
use caprock_master_state::audit::Requester;
use caprock_master_store::Store;
use caprock_model::tree::TreeId;
use caprock_process::clock;
use caprock_trees::download::{self as archive, Item, Writer, top_name};
use futures::stream::{self, StreamExt};
use http::header::{CONTENT_LENGTH, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::changes::Changes;
use super::stored::StoredReader;
use super::{JobName, Request};
use crate::api::{Answer, Operation, Output, Path, Query, State};

/// How long the other tasks wait for a silent agent.
const AGENT_TIMEOUT: Duration = Duration::from_secs(8);
/// How many agents are probed concurrently.
const PROBES_MAX: usize = 128;
const REFUSAL_BYTES_MAX: u64 = 1024;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct FileQuery {
    /// A file or a directory, relative to the sandbox. By default, the job's `results`, or
    /// without any what the tasks have written in their sandboxes.
    path: String,
    /// The index of one task. By default, all tasks are copied.
    index: Option<Index>,
}

/// A tar that is being streamed.
pub(crate) struct Archive(Reply);

impl Output for Archive {
    const STREAMS: bool = true;

    fn into_reply(self, _: &HeaderMap) -> Reply {
        self.0
    }

    fn describe(operation: Operation<'_>) -> Operation<'_> {
        let text = "Present if the archive has a directory for each index.";
        let operation = operation.returns_binary(TAR);
        let failed = "Present if files come from failed or cancelled tasks, and so may be \
                      incomplete. It has their indexes, as in `1,4-8:2`, or `*` for all.";
        (operation.returns_header("Caprock-Indexed", text))
            .returns_header("Caprock-Failed", failed)
            .returns_header("Caprock-Job-Id", "The ID of the job.")
    }
}

impl Request {
    /// Streams files. The slot is released before they are read, because downloads have a limit of
    /// their own.
    pub async fn read_files(
        self,
        State(admission): State<Arc<Admission>>,
        State(store): State<Arc<Store>>,
        Path(JobName { job }): Path<JobName>,
        Query(query): Query<FileQuery>,
    ) -> Answer<Archive> {
        let principal = self.caller.principal().map(str::to_owned);
        let permit = admission.request(Kind::JobRead, principal.as_deref(), 0);
        let permit = permit.await?;
        let job = self.qualify(job);
        let index = query.index;
        let detail = self.ask(move |jobs, _| {
            let job = jobs.find(&job)?;
            job.check_sandboxes()?;
            Ok(job.detail_of(index)?)
        });
        let detail = detail.await?;
        drop(permit);
        let path = query.path.trim_start_matches('/').to_owned();
        if path.split('/').any(|part| part == "..") {
            let text = format!("The path '{path}' contains '..': name a path inside the sandbox");
            return Err(reply::bad_request(text).into());
        }
        let tasks = files::places(&detail, query.index, &path);
        let tasks = tasks.map_err(|error| reply::text(StatusCode::NOT_FOUND, error.to_string()))?;
        let has_several = detail.spec.has_task_directories() || tasks.len() > 1;
        let is_indexed = query.index.is_none() && has_several;
        let failed = files::failed(&detail, &tasks, &path, is_indexed);
        let failed = failed.and_then(|it| HeaderValue::try_from(it).ok());
        let mut copy = Copier {
            request: self,
            requester: Requester::current(),
            runtime: Handle::current(),
            store,
            path,
            changes: Changes::of(&detail.spec, &query.path),
            results: detail.spec.results,
            is_indexed,
            silent_agents: BTreeMap::new(),
        };
        let work = Box::new(move |sink: &mut Sink| copy.all(&tasks, sink));
        let mut reply = download::start(&principal.unwrap_or_default(), work).await?;
        let headers = reply.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(JOB_ID, detail.summary.id.0.into());
        if let Some(failed) = failed {
            headers.insert(FAILED, failed);
        }
        if is_indexed {
            headers.insert(INDEXED, HeaderValue::from_static("true"));
        }
        Ok(Archive(reply))
    }
}

/// Why a task's files were not copied.
#[derive(Clone)]
struct Problem {
    /// The status of the response if nothing else is copied.
    status: StatusCode,
    text: String,
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self {
            status: StatusCode::BAD_GATEWAY,
            text: error.to_string(),
        }
    }
}

/// Adds the entries of one task to the archive.
struct TaskWriter<'a, 'b> {
    writer: &'a mut Writer<&'b mut Sink>,
    directory: PathBuf,
    entries: usize,
}

impl TaskWriter<'_, '_> {
    fn add(&mut self, mut item: Item, content: &mut dyn Read) -> io::Result<()> {
        item.path = self.directory.join(item.path);
        // A tree of an earlier release has no times, so its files get the time of the copy.
        if item.modified == 0 {
            item.modified = clock::wall().0.unsigned_abs() / 1000 * 1_000_000_000;
        }
        self.entries += 1;
        self.writer.add(&item, content)
    }
}

/// One request, on the thread of its download.
struct Copier {
    request: Request,
    requester: Arc<Requester>,
    runtime: Handle,
    store: Arc<Store>,
    path: String,
    /// The paths that the job declares as its results.
    results: Vec<String>,
    is_indexed: bool,
    changes: Changes,
    /// A dead agent is waited for once, however many tasks it had.
    silent_agents: BTreeMap<String, Problem>,
}

impl Copier {
    fn all(&mut self, tasks: &BTreeMap<Index, Vec<Place>>, sink: &mut Sink) -> io::Result<()> {
        let mut writer = Writer::new(sink);
        let (mut problems, mut status) = (Vec::new(), StatusCode::NOT_FOUND);
        let mut has_probed = false;
        for (index, places) in tasks {
            if !has_probed && !self.silent_agents.is_empty() {
                self.probe_agents(tasks.range(*index..).flat_map(|(_, places)| places));
                has_probed = true;
            }
            let directory = self.is_indexed.then(|| PathBuf::from(index.0.to_string()));
            let mut output = TaskWriter {
                writer: &mut writer,
                directory: directory.unwrap_or_default(),
                entries: 0,
            };
            if let Err(problem) = self.task(places, &mut output) {
                if writer.is_broken() {
                    return Err(io::Error::other(problem.text));
                }
                if status == StatusCode::NOT_FOUND {
                    status = problem.status;
                }
                // An agent's report can be long, and each task may have one.
                problems.push(format!("task {}: {:.2000}", index.0, problem.text));
            }
            writer.output().flush()?;
        }
        let refusal = || {
            let mut text = problems.join("\n");
            if status == StatusCode::NOT_FOUND && !self.results.is_empty() {
                text += &format!("\nThe job's results are: {}", self.results.join(", "));
            }
            Box::new(reply::text(status, text))
        };
        if !problems.is_empty() && writer.output().refuse(refusal()) {
            return Ok(());
        }
        writer.finish(&problems)
    }

    /// Finds the other dead agents concurrently. Waiting for each in turn would keep the response
    /// silent for longer than a proxy allows.
    fn probe_agents<'a>(&mut self, places: impl Iterator<Item = &'a Place>) {
        let agents = places.filter_map(|place| match place {
            Place::Sandbox { agent_id, .. } => Some(agent_id.as_str()),
            Place::Store { .. } => None,
        });
        let mut agents = BTreeSet::from_iter(agents);
        agents.retain(|agent| !self.silent_agents.contains_key(*agent));
        let copier = &*self;
        // Any response shows that the agent runs, even a refusal.
        let probe = |agent| async move { (agent, copier.get(agent, "browse?path=").await) };
        let probes = stream::iter(agents).map(probe).buffer_unordered(PROBES_MAX);
        let responses: Vec<_> = self.runtime.block_on(probes.collect());
        for (agent, response) in responses {
            drop(self.unless_silent(agent, response));
        }
    }

    /// Copies from the first place that has the path.
    fn task(&mut self, places: &[Place], output: &mut TaskWriter<'_, '_>) -> Result<(), Problem> {
        let mut problems: Vec<Problem> = Vec::new();
        for place in places {
            let copied = match place {
                Place::Store { owner, tree, .. } => self.copy_stored(owner, *tree, output),
                Place::Sandbox {
                    agent_id,
                    directory,
                } => self.copy_sandbox(agent_id, directory, output),
            };
            match copied {
                Ok(()) if matches!(place, Place::Store { is_partial, .. } if *is_partial) => {
                    let text = "only the stored results in it were copied";
                    problems.push(io::Error::other(text).into());
                }
                Ok(()) => return Ok(()),
                Err(problem) => problems.push(problem),
            }
            // The files of two places must not be mixed.
            if output.entries > 0 {
                break;
            }
        }
        if problems.is_empty() {
            let text = if self.results.is_empty() {
                "it has not started"
            } else {
                "it has no stored results, because it has not exited, has left none, or they have \
                 expired or were cleaned"
            };
            return Err(missing(text.to_owned()));
        }
        let mut statuses = problems.iter().map(|it| it.status);
        let status = statuses.find(|it| *it != StatusCode::NOT_FOUND);
        let texts = Vec::from_iter(problems.into_iter().map(|it| it.text));
        Err(Problem {
            status: status.unwrap_or(StatusCode::NOT_FOUND),
            text: texts.join("; "),
        })
    }

    fn copy_stored(
        &self,
        owner: &str,
        tree: TreeId,
        output: &mut TaskWriter<'_, '_>,
    ) -> Result<(), Problem> {
        let opened = Box::pin(StoredReader::open(&self.store, owner, tree));
        let mut reader = self.runtime.block_on(opened)?;
        let mut times = reader.times()?.0.into_iter();
        let mut tree = tar::Archive::new(reader);
        let parts = FilePath::new(&self.path).components();
        let wanted = PathBuf::from_iter(parts.filter(|it| *it != Component::CurDir));
        let top = FilePath::new(top_name(&self.path).unwrap_or_default());
        let mut is_found = wanted.as_os_str().is_empty();
        archive::read_entries(tree.entries_with_seek()?, &mut |item, content| {
            let modified = times.next().unwrap_or(0);
            let Ok(below) = item.path.strip_prefix(&wanted) else {
                return Ok(());
            };
            let path = PathBuf::from_iter(top.join(below).components());
            if path.as_os_str().is_empty() {
                is_found = item.kind == archive::Kind::Directory;
                return Ok(());
            }
            is_found = true;
            let item = Item {
                path,
                modified,
                ..item
            };
            output.add(item, content)
        })?;
        if !is_found {
            let text = format!("there is no '{}' in its stored results", self.path);
            return Err(missing(text));
        }
        Ok(())
    }

    fn copy_sandbox(
        &mut self,
        agent: &str,
        directory: &str,
        output: &mut TaskWriter<'_, '_>,
    ) -> Result<(), Problem> {
        let top = top_name(&self.path).map(PathBuf::from);
        let suffix = if top.is_some() { "" } else { "/." };
        let path = format!("{directory}{}{suffix}", self.path);
        let response = self.ask_agent(agent, "archive", &path)?;
        if response.status() == StatusCode::OK {
            let mut source = self.body_of(response);
            let mut add = |item, content: &mut dyn Read| output.add(item, content);
            let store = (&self.store, &self.runtime);
            return Ok(self.changes.read(store, &mut source, &mut add)?);
        }
        if !matches!(response.status().as_u16(), 403 | 404) {
            return Err(self.refused(agent, response));
        }
        // Mesos agents serve only single files.
        let response = self.ask_agent(agent, "download", &path)?;
        let length = response.headers().get(CONTENT_LENGTH);
        let length = length.and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
        match (response.status(), top, length) {
            (StatusCode::OK, Some(path), Some(size)) => {
                let item = Item {
                    path,
                    kind: archive::Kind::File { size },
                    mode: 0o644,
                    modified: 0,
                };
                Ok(output.add(item, &mut self.body_of(response))?)
            }
            (StatusCode::BAD_REQUEST, ..) => Err(Problem {
                status: StatusCode::CONFLICT,
                text: format!("agent {agent} cannot send directories: upgrade it, or name a file"),
            }),
            _ => Err(self.refused(agent, response)),
        }
    }

    fn ask_agent(&mut self, agent: &str, endpoint: &str, path: &str) -> Result<Reply, Problem> {
        if let Some(problem) = self.silent_agents.get(agent) {
            return Err(problem.clone());
        }
        let target = format!(
            "{endpoint}?path={}",
            utf8_percent_encode(path, NON_ALPHANUMERIC)
        );
        let response = self.runtime.block_on(self.get(agent, &target));
        self.unless_silent(agent, response)
    }

    /// Returns `None` if the agent does not respond in time.
    async fn get(&self, agent: &str, target: &str) -> Option<Reply> {
        let sent = Box::pin(self.request.get_from_agent(agent, target, None));
        let sent = Arc::clone(&self.requester).resume(sent);
        tokio::time::timeout(AGENT_TIMEOUT, sent).await.ok()
    }

    /// Passes a response on, or records that its agent is unavailable.
    fn unless_silent(&mut self, agent: &str, response: Option<Reply>) -> Result<Reply, Problem> {
        let problem = match response {
            Some(response) if response.status().as_u16() < 502 => return Ok(response),
            Some(response) => self.refused(agent, response),
            None => io::Error::other(format!("agent {agent} does not respond")).into(),
        };
        self.silent_agents.insert(agent.to_owned(), problem.clone());
        Err(problem)
    }

    fn body_of(&self, response: Reply) -> impl Read + use<> {
        download::reader(response.into_body(), self.runtime.clone())
    }

    fn refused(&self, agent: &str, response: Reply) -> Problem {
        let status = response.status();
        let text = io::read_to_string(self.body_of(response).take(REFUSAL_BYTES_MAX));
        let text = text.unwrap_or_else(|_| status.to_string());
        if status == StatusCode::NOT_FOUND {
            // An agent that has deleted the sandbox appends the cause to the status line.
            let cause = text.split_once('\n').map(|(_, cause)| cause.trim());
            let cause = cause.filter(|cause| !cause.is_empty());
            let usual = format!(
                "there is no '{}' in its sandbox, or agent {agent} has no such sandbox",
                self.path
            );
            return missing(cause.map_or(usual, str::to_owned));
        }
        Problem {
            // Clients and followers would repeat the whole request after a 503.
            status: Some(status)
                .filter(StatusCode::is_client_error)
                .unwrap_or(StatusCode::BAD_GATEWAY),
            text: text.trim().to_owned(),
        }
    }
}

fn missing(text: String) -> Problem {
    let status = StatusCode::NOT_FOUND;
    Problem { status, text }
}
