//! Makes requests wait for their turn, as `caprock-admission` decides.
//!
//! Calls from libmesos drivers and from gateways reach the leader as scheduler or operator calls,
//! so they take the same path as those of direct clients. Raft, agents, health checks and metrics
//! never wait here.
//!
//! Reading order: this file, `rates`, `lane`, `kind` (which lane a request takes), `report`.

mod kind;
mod lane;
mod rates;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use caprock_admission::rate::RateLimits;
use caprock_admission::usage::Usage;
use caprock_admission::{Client, Source};
use caprock_http::limits::Limits;
use caprock_http::{Reply, reply};
use caprock_master_state::audit::Requester;
use caprock_master_state::config::MasterConfig;
use caprock_model::FrameworkId;
use caprock_process::source;
use caprock_proto::Protobuf;
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_registry::Registry;
use http::StatusCode;
use parking_lot::Mutex;

pub use kind::Kind;
pub use lane::Permit;
use lane::{Joined, Lane};
use rates::{Delay, Rates};
pub use report::encoded;

/// A request costs one slot, and one more for each time this many bytes.
const BYTES_PER_SLOT: usize = 16 << 10;
/// The slots that one framework may use for calls that concern all of it, which is four calls. The
/// leader serves running calls in turn, so each further one delays every step of another's launch.
const FRAMEWORK_WIDE_SLOTS: usize = 4 * kind::COSTLY;
/// The slots of job requests. They wait for the job runner, so they must not occupy the others.
const JOB_SLOTS: usize = 128;
/// The slots of large reads, each of which occupies a thread and builds a whole response.
const READ_SLOTS: usize = 4;
/// How long a large read waits until slow readers have released enough memory.
const ROOM_TIMEOUT: Duration = Duration::from_secs(20);
const ROOM_POLL: Duration = Duration::from_millis(100);
/// The counters of principals without frameworks are dropped after this many new principals.
const PRUNE_INTERVAL: usize = 256;

pub type Admitted<T> = Result<T, Box<Reply>>;

/// The queues, rate limits and counters of one master.
#[derive(Debug)]
pub struct Admission {
    calls: Lane,
    framework_wide: Lane,
    urgent: Lane,
    jobs: Lane,
    reads: Lane,
    /// The limits of ordinary and of urgent calls. They are separate, so that a framework's backlog
    /// does not delay its own acknowledgements and kills.
    rates: [Rates; 2],
    usage: Mutex<Usage>,
    principals: Mutex<BTreeMap<Arc<str>, Arc<Messages>>>,
    rejected: AtomicU64,
    limits: Limits,
    started_at: Instant,
}

/// The calls of the frameworks of one principal.
#[derive(Debug, Default)]
struct Messages {
    received: AtomicU64,
    processed: AtomicU64,
}

/// A scheduler's call that has been counted, and has yet to wait for its turn.
#[derive(Debug)]
pub struct Arrival {
    client: Client,
    kind: Kind,
    cost: usize,
    bytes: usize,
    messages: Option<Arc<Messages>>,
    delay: Option<Delay>,
}

impl Arrival {
    /// Returns whether the call waits for its rate limit.
    pub fn is_delayed(&self) -> bool {
        self.delay.is_some()
    }
}

impl Admission {
    pub fn new(config: &MasterConfig) -> anyhow::Result<Self> {
        let flags = &config.admission;
        let rates = rate_limits(config)?;
        let waiting = flags.max_queued_calls;
        let share = |slots: usize| slots - slots / 4;
        let lane = |slots| Lane::new(slots, share(slots), waiting);
        let calls = flags.max_concurrent_calls;
        Ok(Self {
            calls: lane(calls),
            framework_wide: Lane::new(calls, share(calls).min(FRAMEWORK_WIDE_SLOTS), waiting),
            urgent: lane(calls),
            jobs: lane(JOB_SLOTS),
            reads: Lane::new(READ_SLOTS, READ_SLOTS / 2, waiting),
            rates: [rates.clone(), rates].map(Rates::new),
            usage: Mutex::default(),
            principals: Mutex::default(),
            rejected: AtomicU64::new(0),
            limits: config.limits.clone(),
            started_at: Instant::now(),
        })
    }

    /// Applies the setting `rate-limits`. The calls that wait continue under the new limits.
    ///
    /// # Errors
    /// Fails if the limits cannot be read or are invalid. The previous ones then stay in force.
    pub fn follow(&self, config: &MasterConfig) -> anyhow::Result<()> {
        let limits = rate_limits(config)?;
        for rates in &self.rates {
            rates.replace(limits.clone());
        }
        Ok(())
    }

    /// Waits for the turn of the current request, whose body has this size.
    pub async fn request(
        &self,
        kind: Kind,
        principal: Option<&str>,
        bytes: usize,
    ) -> Admitted<Permit> {
        let requester = Requester::current();
        let client = Client {
            principal: principal.map(Arc::from),
            source: Source::Address(requester.client()),
        };
        let cost = self.record(&client, kind, bytes);
        let Some(account) = requester.account().filter(|_| kind == Kind::Read) else {
            return self.enter(&client, kind, cost, bytes).await;
        };
        let mut remaining = ROOM_TIMEOUT;
        loop {
            // A read that waits for memory holds no slot, so it does not delay other clients.
            let permit = self.enter(&client, kind, 1, bytes).await?;
            if account.make_room() {
                return Ok(permit);
            }
            drop(permit);
            remaining = remaining.checked_sub(ROOM_POLL).ok_or_else(|| {
                let text = "Too many large responses have not been read yet \
                            (--max-response-memory, --max-response-memory-per-client); retry later";
                self.reject(
                    &client,
                    StatusCode::SERVICE_UNAVAILABLE,
                    text,
                    Duration::ZERO,
                )
            })?;
            tokio::time::sleep(ROOM_POLL).await;
        }
    }

    /// Classifies a scheduler's call, and gives it a place in its rate limit. A call counts as a
    /// framework's only if the framework exists and the caller has not authenticated as somebody
    /// else.
    pub fn arrive(
        &self,
        registry: &Registry,
        caller: Option<&str>,
        call: &Call,
    ) -> Admitted<Arrival> {
        let id = call.framework_id.as_ref().map(FrameworkId::from);
        let framework = id.and_then(|id| registry.framework(&id)).filter(|it| {
            let own = it.info.principal.as_deref();
            caller.is_none() || own.is_none() || caller == own
        });
        let principal = framework.and_then(|it| it.info.principal.as_deref());
        let client = Client {
            principal: principal.or(caller).map(Arc::from),
            source: match framework {
                Some(framework) => Source::Framework(framework.id.as_str().into()),
                None => Source::Address(Requester::current().client()),
            },
        };
        let (kind, bytes) = (
            Kind::of_call(call, framework.is_some()),
            call.protobuf_len(),
        );
        let cost = self.record(&client, kind, bytes);
        let is_limited = framework.is_some() && call.r#type() != call::Type::Subscribe;
        let messages = client.principal.as_ref().filter(|_| framework.is_some());
        let messages = messages.map(|principal| self.count_received(registry, principal));
        let delay = match is_limited {
            true => self.rates[usize::from(kind == Kind::Urgent)].join(&client),
            false => Ok(None),
        };
        let delay = delay.map_err(|after| self.reject_for_rate(&client, after))?;
        Ok(Arrival {
            client,
            kind,
            cost,
            bytes,
            messages,
            delay,
        })
    }

    /// Waits for the turn of a scheduler's call.
    pub async fn turn(&self, call: Arrival) -> Admitted<Permit> {
        let (client, bytes) = (&call.client, call.bytes);
        if let Some(delay) = call.delay {
            let outcome = self.hold(bytes, delay.end()).await?;
            outcome.map_err(|after| self.reject_for_rate(client, after))?;
        }
        let permit = self.enter(client, call.kind, call.cost, bytes).await?;
        if let Some(messages) = call.messages {
            messages.processed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(permit)
    }

    /// Counts a request, and returns its cost.
    fn record(&self, client: &Client, kind: Kind, bytes: usize) -> usize {
        let cost = kind.cost() + bytes / BYTES_PER_SLOT;
        self.usage
            .lock()
            .record(client, cost, bytes, self.started_at.elapsed());
        cost
    }

    fn count_received(&self, registry: &Registry, principal: &Arc<str>) -> Arc<Messages> {
        let mut principals = self.principals.lock();
        if principals.len().is_multiple_of(PRUNE_INTERVAL) && !principals.contains_key(principal) {
            let current = report::principals_of(registry);
            principals.retain(|name, _| current.contains(&**name));
        }
        let messages = principals.entry(Arc::clone(principal)).or_default();
        messages.received.fetch_add(1, Ordering::Relaxed);
        Arc::clone(messages)
    }

    fn reject_for_rate(&self, client: &Client, after: Duration) -> Box<Reply> {
        let text = "Too many calls are waiting for this principal's rate (--rate-limits)";
        self.reject(client, StatusCode::TOO_MANY_REQUESTS, text, after)
    }

    async fn enter(
        &self,
        client: &Client,
        kind: Kind,
        cost: usize,
        bytes: usize,
    ) -> Admitted<Permit> {
        let lane = match kind {
            Kind::Call | Kind::CostlyCall => &self.calls,
            Kind::FrameworkWide => &self.framework_wide,
            Kind::Urgent => &self.urgent,
            Kind::JobChange | Kind::JobRead => &self.jobs,
            Kind::Read => &self.reads,
        };
        match lane.join(client, cost) {
            Joined::Running(permit) => Ok(permit),
            Joined::Waiting(place) => self.hold(bytes, place.turn()).await?.ok_or_else(|| {
                let text = "Too many requests are waiting, and this client has the most \
                            (--max-queued-calls); retry later";
                self.reject(client, StatusCode::TOO_MANY_REQUESTS, text, Duration::ZERO)
            }),
        }
    }

    /// Waits, and meanwhile counts the decoded request against `--max-request-memory`.
    async fn hold<T>(&self, bytes: usize, wait: impl Future<Output = T>) -> Admitted<T> {
        let mut memory = self.limits.memory();
        memory.grow(bytes)?;
        Ok(wait.await)
    }

    fn reject(
        &self,
        client: &Client,
        status: StatusCode,
        text: &str,
        after: Duration,
    ) -> Box<Reply> {
        self.usage.lock().reject(client);
        self.rejected.fetch_add(1, Ordering::Relaxed);
        Box::new(reply::retry_later(status, text, after))
    }

    fn lanes(&self) -> [&Lane; 5] {
        [
            &self.calls,
            &self.framework_wide,
            &self.urgent,
            &self.jobs,
            &self.reads,
        ]
    }
}

fn rate_limits(config: &MasterConfig) -> anyhow::Result<RateLimits> {
    let read = |value: &str| anyhow::Ok(RateLimits::parse(&source::read(value)?)?);
    let limits = config.admission.rate_limits.as_deref().map(read);
    let limits = limits.transpose().context("--rate-limits");
    let limits = limits.map_err(caprock_process::invalid_setting::mark)?;
    Ok(limits.unwrap_or_default())
}
