//! The drill's own framework. It takes no offers, so it works on a full cluster, and the masters
//! remove it if the drill is killed. The write probe counts up one of its labels.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use caprock_client::{ClientError, Operator, Scheduler};
use caprock_findings::drill::Sighting;
use caprock_local_cluster::retry;
use caprock_model::job_runner;
use caprock_proto::mesos::v1::framework_info::{Capability, capability};
use caprock_proto::mesos::v1::scheduler::{Call, call};
use caprock_proto::mesos::v1::{FrameworkInfo, Label, Labels, master};
use tokio::sync::Notify;

use super::{Attempt, NAME};
use crate::context::{Context, Settings};

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(300);
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(20);
/// A leader that fails takes its answers with it, so the question is repeated after this time.
const ECHO_TIMEOUT: Duration = Duration::from_millis(100);
const LABEL: &str = "write";
/// The name of the framework of a drill that causes no faults.
const OBSERVER: &str = "caprock-drill-observer";

pub struct Framework {
    info: RefCell<FrameworkInfo>,
    /// The client of the current stream, or why there is none.
    scheduler: RefCell<Result<Scheduler, String>>,
    /// The master of the latest stream.
    pub address: RefCell<String>,
    echoed: Notify,
    /// The value of the latest acknowledged write, which is also the number of such writes.
    pub acknowledged: Cell<u64>,
}

impl Framework {
    pub fn new(settings: &Settings, causes_faults: bool) -> Self {
        let info = FrameworkInfo {
            name: if causes_faults { NAME } else { OBSERVER }.to_owned(),
            user: settings.user.clone(),
            roles: vec![settings.role.as_deref().unwrap_or("*").to_owned()],
            failover_timeout: Some(FAILOVER_TIMEOUT.max(settings.max_gap).as_secs_f64()),
            capabilities: vec![Capability {
                r#type: Some(capability::Type::MultiRole as i32),
            }],
            ..FrameworkInfo::default()
        };
        Self {
            info: info.into(),
            scheduler: RefCell::new(Err("not subscribed yet".to_owned())),
            address: RefCell::default(),
            echoed: Notify::new(),
            acknowledged: Cell::new(0),
        }
    }

    pub fn id(&self) -> Option<String> {
        self.info.borrow().id.as_ref().map(|it| it.value.clone())
    }

    fn scheduler(&self) -> Result<Scheduler> {
        self.scheduler.borrow().clone().map_err(anyhow::Error::msg)
    }

    /// Keeps the framework subscribed until this future is dropped.
    pub async fn stay_subscribed(&self, cx: &Context) {
        let mut scheduler = Scheduler::new(cx.settings.own_masters(), self.info.borrow().clone());
        scheduler.set_suppressed_roles(self.info.borrow().roles.clone());
        let refusal = loop {
            let reason = match Box::pin(self.follow_stream(&mut scheduler)).await {
                Ok(Some(refusal)) => break refusal,
                Err(error) if error.access_problem().is_some() => break error.to_string(),
                Ok(None) => "the stream has ended".to_owned(),
                Err(error) => error.to_string(),
            };
            *self.scheduler.borrow_mut() = Err(reason);
            tokio::time::sleep(RESUBSCRIBE_PAUSE).await;
        };
        cx.give_up(match self.id() {
            Some(_) => format!("the masters have ended the drill's framework: {refusal}"),
            None => format!(
                "cannot subscribe a framework, which needs the ACL action 'register_frameworks': \
                 {refusal}"
            ),
        });
        std::future::pending::<()>().await;
    }

    /// Reads one stream to its end. Returns the message of an ERROR event, which is final.
    async fn follow_stream(
        &self,
        scheduler: &mut Scheduler,
    ) -> Result<Option<String>, ClientError> {
        scheduler.set_framework_info(self.info.borrow().clone());
        let mut events = scheduler.subscribe().await?;
        while let Some(event) = events.next().await? {
            if let Some(subscribed) = event.subscribed {
                scheduler.set_framework_id(subscribed.framework_id.clone());
                self.info.borrow_mut().id = Some(subscribed.framework_id);
                *self.address.borrow_mut() = events.address().to_owned();
                *self.scheduler.borrow_mut() = Ok(scheduler.clone());
            } else if event.update.is_some() {
                self.echoed.notify_one();
            } else if let Some(error) = event.error {
                return Ok(Some(error.message));
            }
        }
        Ok(None)
    }

    /// Commits the next value of the label.
    pub async fn write(&self) -> Result<Attempt> {
        let (scheduler, value) = (self.scheduler()?, self.acknowledged.get() + 1);
        let labels = vec![Label {
            key: LABEL.to_owned(),
            value: Some(value.to_string()),
        }];
        self.info.borrow_mut().labels = Some(Labels { labels });
        let framework_info = self.info.borrow().clone();
        let call = Call {
            r#type: Some(call::Type::UpdateFramework as i32),
            update_framework: Some(call::UpdateFramework {
                suppressed_roles: framework_info.roles.clone(),
                framework_info,
                offer_constraints: None,
            }),
            ..Call::default()
        };
        scheduler.call(call).await?;
        self.acknowledged.set(value);
        Ok(Attempt::Succeeded)
    }

    /// Reads the label from the leader, and with it the state of all other frameworks.
    pub async fn read(&self, cx: &Context, operator: &Operator) -> Result<Attempt> {
        let acknowledged = self.acknowledged.get();
        let response = operator.get(master::call::Type::GetFrameworks).await?;
        let (mut returned, mut others) = (None, BTreeMap::new());
        for framework in response.get_frameworks.unwrap_or_default().frameworks {
            let info = framework.framework_info;
            if info.id == self.info.borrow().id {
                let mut labels = info.labels.iter().flat_map(|it| &it.labels);
                returned = labels
                    .find(|it| it.key == LABEL)
                    .and_then(|it| it.value().parse().ok());
            } else if info.name == NAME {
                // Both drills read after they have subscribed, so at least one sees the other.
                let is_rival = framework.connected && self.info.borrow().name == NAME;
                if is_rival && acknowledged > 0 && cx.record.borrow().rounds.is_empty() {
                    cx.give_up(format!(
                        "another drill is running, and both could break two masters at the same \
                         time: wait until 'caprock framework list' no longer shows '{NAME}'"
                    ));
                }
            } else if info.name != OBSERVER && !job_runner::describes(&info) {
                let sighting = Sighting {
                    // A line break would let the name forge a line of the report.
                    name: info.name.replace('\n', "\\n"),
                    is_connected: framework.connected,
                    subscription: framework.reregistered_time.map_or(0, |it| it.nanoseconds),
                };
                others.insert(info.id.unwrap_or_default().value, sighting);
            }
        }
        let mut record = cx.record.borrow_mut();
        record.note_frameworks(cx.now_ms(), others);
        if acknowledged > 0 && returned.is_none() && record.elections.len() == 1 {
            cx.give_up("a drill needs the ACL action 'view_frameworks' for its user".to_owned());
        } else if acknowledged > 0 {
            record.note_read(acknowledged, returned);
        }
        Ok(Attempt::Succeeded)
    }

    /// Makes the leader send an event, by reconciling a task that does not exist.
    pub async fn echo(&self) -> Result<Attempt> {
        let tasks = vec![call::reconcile::Task {
            task_id: NAME.into(),
            agent_id: Some(NAME.into()),
        }];
        let call = Call {
            r#type: Some(call::Type::Reconcile as i32),
            reconcile: Some(call::Reconcile { tasks }),
            ..Call::default()
        };
        self.scheduler()?.call(call).await?;
        let echoed = tokio::time::timeout(ECHO_TIMEOUT, self.echoed.notified()).await;
        echoed.context("no event has arrived")?;
        Ok(Attempt::Succeeded)
    }

    pub async fn remove(&self, timeout: Duration) -> Result<()> {
        if self.id().is_none() {
            return Ok(());
        }
        let removed = retry(timeout, async || {
            anyhow::Ok(self.scheduler()?.teardown().await?)
        });
        removed
            .await
            .context("cannot remove the drill's framework, which will expire by itself")
    }
}
