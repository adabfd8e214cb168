//! `GET /task-lookup/TOKEN/services/...`: asks the masters for services on behalf of a task.

use std::time::Duration;

use bytes::Bytes;
use caprock_auth::proxied::{self, AGENT, TASK};
use caprock_http::{Reply, reply};
use caprock_pki::MasterList;
use caprock_tls::client::HttpClient;
use caprock_tls::{Role, Tls};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::BodyExt;

use super::{Context, Refusal};
use crate::lookup_url::{self, Holder};

/// How long a master may be silent before the next one is asked too.
const STAGGER: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The connections over which lookups go.
#[derive(Debug)]
pub struct Lookups {
    masters: MasterList,
    client: HttpClient,
}

impl Lookups {
    pub fn new(masters: MasterList, tls: &Tls) -> Self {
        let (connector, _) = tls.link(Role::Master).with_addresses(&masters.addresses());
        let client = HttpClient::with_pool(connector, 2, Some(IDLE_TIMEOUT));
        Self { masters, client }
    }

    /// Returns the first response that is no 503, or else the reasons.
    async fn ask_all(&self, holder: &Holder, target: &str) -> Result<Reply, Vec<String>> {
        let mut addresses = self.masters.addresses().into_iter();
        let (mut asked, mut failures) = (FuturesUnordered::new(), Vec::new());
        loop {
            asked.extend(addresses.next().map(|address| async move {
                let answer = tokio::time::timeout(TIMEOUT, self.ask(&address, holder, target));
                let answer = answer.await.unwrap_or_else(|late| Err(late.into()));
                answer.map_err(|error| format!("{address}: {error:#}"))
            }));
            match tokio::time::timeout(STAGGER, asked.next()).await {
                Ok(Some(Ok(reply))) => return Ok(reply),
                Ok(Some(Err(failure))) => failures.push(failure),
                Ok(None) => return Err(failures),
                Err(_) => {}
            }
        }
    }

    async fn ask(&self, address: &str, holder: &Holder, target: &str) -> anyhow::Result<Reply> {
        let address = address.strip_prefix("https://").unwrap_or(address);
        let mut request = Request::get(format!("http://{address}{target}")).body(Bytes::new())?;
        proxied::insert(request.headers_mut(), AGENT, &holder.agent);
        proxied::insert(request.headers_mut(), TASK, &holder.task);
        let (mut parts, body) = self.client.send(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        if parts.status == StatusCode::SERVICE_UNAVAILABLE {
            anyhow::bail!("{}", String::from_utf8_lossy(&body).trim_end());
        }
        for name in [CONNECTION, TRANSFER_ENCODING] {
            parts.headers.remove(name);
        }
        parts.extensions.clear();
        Ok(Response::from_parts(parts, reply::full(body)))
    }
}

/// Serves one lookup.
pub async fn handle(context: &Context, uri: Uri) -> Result<Reply, Refusal> {
    let parsed = lookup_url::parse(&context.guard.authenticator.key, uri.path());
    let (holder, path) = parsed.ok_or_else(|| {
        let text = "This route is reserved for the lookups of this agent's tasks, and needs their \
                    token: use a URL from $CAPROCK_DISCOVERY\n";
        reply::text(StatusCode::FORBIDDEN, text)
    })?;
    let query = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    let target = format!("{path}{query}");
    let answer = context.lookups.ask_all(&holder, &target).await;
    answer.map_err(|failures| {
        let text = format!("No master answers ({}): try again\n", failures.join("; "));
        reply::text(StatusCode::SERVICE_UNAVAILABLE, text).into()
    })
}
