//! Compares masters by their responses to `GET /ready`, which needs no leader and no credentials.

use std::time::Duration;

use caprock_resolver::without_ip;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::StatusCode;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Failover, Request};
use crate::http::{ANSWER_TIMEOUT, body_of, in_time};
use crate::{ClientError, epochs};

/// How long a request or a probe waits before the next probe starts.
const HEAD_START: Duration = Duration::from_millis(150);
/// How often the master of a stream or of a long request is probed. It is also the head start of a
/// stream's master, because moving a stream costs more than repeating a request.
const INTERVAL: Duration = Duration::from_millis(500);
/// The head start of a stream's master that the other masters have already missed.
const LAST_CHANCE: Duration = Duration::from_millis(50);
/// The delay before a master that has failed a probe gets the next one.
const RETRY: Duration = Duration::from_millis(250);
/// How many probes in a row another master must win before a stream leaves one that responds. After
/// an election, the followers become ready a moment later than the leader.
const STREAM_WINS: usize = 4;
/// For how long a response shows that a master is running.
const RECENT: Duration = Duration::from_secs(1);
/// The longest wait for a master once another one has shown that the network works.
const LAG_MAX: Duration = Duration::from_secs(2);

/// The result of a probe, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Silent,
    /// The master runs, but may have no leader.
    Alive,
    Ready,
}

/// When a client leaves its master.
#[derive(Debug, Clone, Copy)]
struct Rule {
    head_start: Duration,
    /// The health with which the master keeps its client.
    keeps: Health,
    /// The health that another master needs. It must also be better than the current one.
    attracts: Health,
    /// How many probes in a row another master must win, unless the current one is silent.
    wins: usize,
}

impl Failover {
    pub(super) fn is_confirmed(&self, address: &str) -> bool {
        let name = without_ip(address);
        self.masters.members().directory.is_confirmed(&name)
    }

    pub(super) fn has_just_answered(&self, address: &str) -> bool {
        let at = self.masters.members().answered_at.get(address).copied();
        at.is_some_and(|at| at.elapsed() < RECENT)
    }

    async fn probe(&self, address: &str, limit: Duration) -> Result<Health, ClientError> {
        let mut request = Request::get("/ready");
        let known = epochs::header().map(|value| (epochs::HEADER, value));
        request.headers.extend(known);
        let response = in_time(address, limit, self.exchange(address, request)).await?;
        let health = match response.status() {
            StatusCode::SERVICE_UNAVAILABLE => Health::Alive,
            // Any other error is for the real request to report.
            _ => Health::Ready,
        };
        {
            let mut members = self.masters.members();
            let cluster_id = epochs::cluster_id(response.headers());
            members.directory.identify(&without_ip(address), cluster_id);
            if health == Health::Ready {
                members.ready_at.insert(address.to_owned(), Instant::now());
            }
        }
        // The connection is reused only after its response has been read.
        body_of(address, response).await?;
        Ok(health)
    }

    /// Returns a master that responds, for a request that must not be repeated.
    ///
    /// # Errors
    /// Fails if none does.
    pub async fn find(&self) -> Result<String, ClientError> {
        self.masters.resolved().boxed().await;
        let servers = self.masters.servers();
        let found = self.first_alive(&servers, false).boxed().await;
        let given = self.masters.addresses().to_vec();
        let address = found.map_err(|errors| super::Failures { given, errors })?;
        self.masters.members().prefer(&address);
        Ok(address)
    }

    /// Returns the given addresses and the confirmed members, starting with one that responds. This
    /// is for a protocol that tries them itself, and reports their errors.
    pub async fn responding_first(&self) -> Vec<String> {
        self.masters.resolved().boxed().await;
        if self.masters.servers().len() > 1 && self.find().await.is_err() {
            return self.masters.addresses().to_vec();
        }
        let known = self.masters.servers().into_iter();
        known.filter(|it| self.is_confirmed(it)).collect()
    }

    /// Probes the first address, and all others if it is slow or fails. Returns the first that
    /// responds, or the error of each.
    pub(super) async fn first_alive(
        &self,
        addresses: &[String],
        has_network: bool,
    ) -> Result<String, Vec<(String, ClientError)>> {
        let limit = if has_network { LAG_MAX } else { ANSWER_TIMEOUT };
        let probe = |address: String| async move { (self.probe(&address, limit).await, address) };
        let mut waiting = addresses.iter().cloned();
        let mut probes: FuturesUnordered<_> = waiting.next().map(probe).into_iter().collect();
        let mut errors = Vec::new();
        loop {
            match tokio::time::timeout(HEAD_START, probes.next()).await {
                Ok(Some((Ok(_), address))) if self.is_confirmed(&address) => return Ok(address),
                Ok(Some((result, address))) => {
                    let foreign = || ClientError::BadAnswer {
                        address: address.clone(),
                        reason: "it is no longer a master of this cluster".to_owned(),
                    };
                    let error = result.err().unwrap_or_else(foreign);
                    errors.push((address, error));
                }
                Ok(None) => return Err(errors),
                Err(_elapsed) => {}
            }
            probes.extend(waiting.by_ref().map(probe));
        }
    }

    /// Waits until one of `others` is more likely to answer a request than `current`.
    pub(super) async fn better_for_request(&self, current: &str, others: &[String]) -> String {
        let rule = Rule {
            head_start: HEAD_START,
            keeps: Health::Ready,
            attracts: Health::Alive,
            wins: 1,
        };
        sleep(HEAD_START).await;
        loop {
            if let Some(better) = self.compare(current, others, rule).boxed().await {
                return better;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Waits until the master of a stream is silent or cut off while another one is ready. Later
    /// requests start at that one.
    pub async fn lost(&self, address: &str) -> ClientError {
        let rule = Rule {
            head_start: LAST_CHANCE,
            keeps: Health::Alive,
            attracts: Health::Ready,
            wins: STREAM_WINS,
        };
        let after_news = async {
            loop {
                self.reported_lost(address).await;
                if let Some(error) = self.leave(address, rule).await {
                    return error;
                }
            }
        };
        tokio::select! {
            error = self.watch(address, Health::Ready, INTERVAL) => error,
            error = after_news.boxed() => error,
        }
    }

    /// Waits until a master has been silent for this long, and another one is ready.
    pub(crate) async fn silent_for(&self, address: &str, limit: Duration) -> ClientError {
        // A master is not silent while its name is looked up. A request reports a failed lookup.
        let _failed = caprock_resolver::resolve(address).boxed().await;
        self.watch(address, Health::Alive, limit).await
    }

    /// Waits for a response that only this master can give, unless it falls silent while another
    /// one is ready.
    pub(crate) async fn unless_silent<T>(
        &self,
        address: &str,
        response: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            response = response => response,
            error = self.silent_for(address, INTERVAL) => Err(error),
        }
    }

    async fn watch(&self, address: &str, keeps: Health, head_start: Duration) -> ClientError {
        let rule = Rule {
            head_start,
            keeps,
            attracts: Health::Ready,
            wins: STREAM_WINS,
        };
        let mut wait = INTERVAL;
        loop {
            sleep(wait).await;
            // The streams of one client share their probes.
            let ready_at = self.masters.members().ready_at.get(address).copied();
            if let Some(rest) = ready_at.and_then(|at| INTERVAL.checked_sub(at.elapsed())) {
                wait = rest.max(Duration::from_millis(1));
                continue;
            }
            wait = INTERVAL;
            if let Some(error) = self.leave(address, rule).await {
                return error;
            }
        }
    }

    /// Starts later requests at a better master than this one, if there is one, and returns why.
    async fn leave(&self, address: &str, rule: Rule) -> Option<ClientError> {
        let mut others = self.masters.servers();
        others.retain(|it| it != address);
        let better = self.compare(address, &others, rule).boxed().await?;
        self.masters.members().prefer(&better);
        Some(ClientError::Broken {
            address: address.to_owned(),
            reason: format!("the master is silent or cut off, but {better} is ready"),
        })
    }

    /// Probes until `current` turns out to be healthy, or returns a better one of `others`.
    async fn compare(&self, current: &str, others: &[String], rule: Rule) -> Option<String> {
        if others.is_empty() {
            return None;
        }
        let own = watch::Sender::new(Health::Silent);
        let recovered = async {
            loop {
                let health = self.probe(current, ANSWER_TIMEOUT).await;
                own.send_replace(health.unwrap_or(Health::Silent));
                if *own.borrow() >= rule.keeps {
                    return;
                }
                sleep(RETRY).await;
            }
        };
        let mut rivals = FuturesUnordered::new();
        for address in others {
            rivals.push(self.outdo(address, &own, rule));
        }
        tokio::select! {
            biased;
            () = recovered => None,
            better = rivals.next() => better,
        }
    }

    /// Probes an address until it is healthier than `current`, and returns it.
    async fn outdo(&self, address: &str, current: &watch::Sender<Health>, rule: Rule) -> String {
        sleep(rule.head_start).await;
        let mut wins = 0;
        loop {
            let started = Instant::now();
            if let Ok(health) = self.probe(address, ANSWER_TIMEOUT).await
                && health >= rule.attracts
                && self.is_confirmed(address)
            {
                // On a slow link or a busy machine, the current master needs more time too.
                sleep(started.elapsed().min(LAG_MAX)).await;
                let own = *current.borrow();
                wins = if health > own { wins + 1 } else { 0 };
                if own == Health::Silent || wins >= rule.wins {
                    return address.to_owned();
                }
            } else {
                wins = 0;
            }
            sleep(RETRY).await;
        }
    }
}
