//! Collects the facts from which `caprock-health` derives the verdict. `/status`, the metrics and
//! the alarms all start here, and differ only in how many costly facts they add.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use caprock_health::{
    Agents, Certificates, Facts, Migration, Quorum, StateSize, Work, is_troubled,
};
use caprock_jobs::view::Summary;
use caprock_master_access::reads::Snapshot;
use caprock_master_driver::agent_versions::AgentVersions;
use caprock_master_driver::jobs::JobsHandle;
use caprock_master_driver::takeover::{self, Takeover};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::events::alarms::differing_states;
use caprock_master_state::machine::RegistryStore;
use caprock_master_state::published::Published;
use caprock_model::{Confinement, DurationMs, team};
use caprock_process::clock;
use caprock_proto::caprock::admin::{QuorumStatusRequest, QuorumStatusResponse};
use caprock_raft_store::{Finding, NotReady};

use crate::admin::AdminService;
use crate::consistency::{self, Verdicts};
use crate::leader_health;

/// How long a damaged snapshot is reported, although it is replaced immediately.
const DAMAGE_REPORTED: Duration = Duration::from_secs(3_600);
/// The interval between samples of the facts that are too costly to collect for every check.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// With more job records than this, a sample would delay the first jobs of a new leader, so it is
/// taken after [`JOBS_DELAY`].
const FEW_JOB_RECORDS: usize = 1_000;
const JOBS_DELAY: Duration = Duration::from_secs(2);
/// The interval at which the leader asks the other members about their settings.
const FOLLOWERS_INTERVAL: Duration = Duration::from_secs(5);

/// The parts whose health is judged.
#[derive(Debug)]
pub struct HealthSources {
    pub config: Arc<MasterConfig>,
    pub store: RegistryStore,
    pub published: Arc<Published>,
    pub admin: Arc<AdminService>,
    pub agent_versions: Arc<AgentVersions>,
    pub jobs: JobsHandle,
    pub takeover: Arc<Takeover>,
    pub verdicts: Arc<Verdicts>,
    pub sample: ArcSwap<Sample>,
    pub followers: ArcSwap<Vec<QuorumStatusResponse>>,
}

/// The facts that the leader collects periodically.
#[derive(Debug, Default)]
pub struct Sample {
    certificates: Option<Certificates>,
    troubled_jobs: Option<Arc<[Summary]>>,
}

impl HealthSources {
    /// Returns the facts that are cheap to collect. A follower knows only those about itself.
    pub fn facts(&self) -> Facts {
        let (config, own) = (self.published.config(), self.admin.status());
        let member = own.member.as_ref().map_or(0, |it| it.member_id);
        let (leads, term) = (own.serving, own.term);
        let damage = self.store.snapshot_damage();
        let damage = damage.filter(|(found, _)| found.elapsed() < DAMAGE_REPORTED);
        let mut facts = Facts {
            now_ms: clock::wall().0,
            quorum: Quorum {
                own,
                is_leaderless: matches!(
                    self.store.readiness(),
                    Err(NotReady::NoLeader | NotReady::NoQuorum)
                ),
                differing: BTreeMap::new(),
                lacks_ca_key: self.admin.secrets.keys.needs.lacks_key_of_used_ca(),
                fsync_max_ms: config.leader_max_fsync_ms,
                snapshot_damage: damage.map(|(_, error)| error),
            },
            ..Facts::default()
        };
        if !leads {
            return facts;
        }
        let (sample, rivals) = (
            self.sample.load(),
            takeover::rivals(&self.takeover, &self.published),
        );
        let is_runner_down = config.job_runner && self.jobs.is_disabled();
        facts.followers = Vec::clone(&self.followers.load());
        facts.quorum.differing = self.differing_members(term);
        facts.work = Some(Work {
            jobs: sample.troubled_jobs.clone(),
            runner_down: is_runner_down.then_some(member),
            ..Work::default()
        });
        facts.migration = Migration {
            awaits_import: self.takeover.awaits_import(),
            old_masters: rivals.addresses,
            old_master_leads: rivals.leads,
        };
        let items = caprock_job_runner::quarantine::list(&self.published.registry_to_keep());
        facts.quarantined = caprock_health::Quarantined::of(&items);
        facts.state = Some(StateSize {
            used: self.published.registry().state_bytes(),
            quota: config.sizes.max_state_size,
            owners: Vec::new(),
        });
        facts.has_undecided_acls = self.admin.secrets.access.acls.common().is_undecided();
        facts.kept_settings = caprock_master_keys::settings::kept(&self.admin.secrets);
        facts.store = self.admin.trees.facts();
        facts.certificates.clone_from(&sample.certificates);
        facts
    }

    /// Finds the members whose state differs. A recorded alarm counts until this leader has
    /// compared the member, or the member is removed.
    fn differing_members(&self, term: u64) -> BTreeMap<u64, String> {
        let mut findings = self.verdicts.of_term(term);
        // A leader that finds its own state to differ stops before it can record the alarm.
        for (id, index) in self.store.differing_members() {
            findings.insert(id, consistency::describe(id, index, Finding::Differs));
        }
        let mut recorded = differing_states(&self.published.registry_to_keep());
        let members = self.store.status().members.into_iter();
        let differing = members.filter_map(|member| {
            let finding = findings.remove(&member.id);
            let message = finding.unwrap_or_else(|| recorded.remove(&member.id))?;
            Some((member.id, message))
        });
        differing.collect()
    }

    /// Reads the certificates that the cluster has issued, and those that processes have reported.
    pub fn certificates(&self) -> Certificates {
        let files = self.admin.file_certificates(&self.followers.load());
        let now_ms = clock::wall().0;
        let registry = self.published.registry_to_keep();
        let all = registry.pki().certificates();
        let (joins, authorities) = (registry.pki().tokens(), registry.pki().authorities());
        let joins = joins.map(|it| {
            (
                &**it,
                caprock_master_keys::pki::tokens::end_of(it, authorities),
            )
        });
        Certificates::of(all.map(|it| &**it), now_ms)
            .with_files(files, now_ms)
            .with_tokens(joins, now_ms)
    }

    /// Asks the other members about themselves until it is dropped. Only the leader runs it.
    pub(crate) async fn keep_asking_followers(&self) {
        self.followers.store(Arc::default());
        loop {
            let members = self.store.status().members;
            let others = members.iter().filter(|it| it.id != self.config.id);
            let asked = others.map(async |member| {
                let asking = async {
                    let mut client =
                        leader_health::connect(&self.admin.tls, &member.address).await?;
                    client.quorum_status(QuorumStatusRequest {}).await.ok()
                };
                // The check of the quorum reports a member that does not answer.
                let answer = tokio::time::timeout(FOLLOWERS_INTERVAL / 2, asking).await;
                Some(answer.ok()??.into_inner())
            });
            let answers = futures::future::join_all(asked).await;
            (self.followers).store(Arc::new(answers.into_iter().flatten().collect()));
            tokio::time::sleep(FOLLOWERS_INTERVAL).await;
        }
    }

    fn has_many_jobs(&self) -> bool {
        let registry = self.published.registry();
        registry.job_records().nth(FEW_JOB_RECORDS).is_some()
    }

    /// Keeps the sample current until it is dropped. Only the leader runs it.
    pub(crate) async fn keep_sampling(&self) {
        let mut troubled_jobs = None;
        loop {
            // The certificates must not wait for the job runner.
            let certificates = Some(self.certificates());
            let store = |troubled_jobs| {
                self.sample.store(Arc::new(Sample {
                    certificates: certificates.clone(),
                    troubled_jobs,
                }));
            };
            let is_first = troubled_jobs.is_none();
            store(troubled_jobs);
            if is_first && self.has_many_jobs() {
                tokio::time::sleep(JOBS_DELAY).await;
            }
            let since = clock::wall() - DurationMs(caprock_health::RECENT_MS);
            let listed = self.jobs.services_and_failures(since);
            let listed = tokio::time::timeout(SAMPLE_INTERVAL, listed).await;
            troubled_jobs = listed.ok().flatten().map(|mut jobs| {
                jobs.retain(|job| is_troubled(job, clock::wall().0));
                Arc::<[Summary]>::from(jobs)
            });
            store(troubled_jobs.clone());
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}

/// Counts the agents and their problems, without the volumes of roles that the caller may not see.
pub fn agents(
    sources: &HealthSources,
    snapshot: &Snapshot,
    sees_role: impl Fn(&str) -> bool,
) -> Agents {
    let mut facts = Agents {
        mass_loss: snapshot.view.mass_loss,
        ..Agents::default()
    };
    let teams = snapshot.registry.teams();
    let wanted = teams
        .iter()
        .map(|it| teams.confinement(team::stored(&it.name)));
    let wanted: Confinement = wanted.flat_map(Confinement::protections).collect();
    for agent in snapshot.registry.agents() {
        if !wanted.is_none()
            && agent.is_reachable()
            && let Some(provided) = sources.agent_versions.confinement(agent)
        {
            let missing = wanted.without(provided.protections());
            let gap = || (agent.info.hostname.clone(), missing);
            facts.unconfined.extend((!missing.is_none()).then(gap));
        }
        facts.add(&agent.info.hostname, snapshot.state_of(agent));
        let Some(health) = snapshot.view.agent_health.get(&agent.id) else {
            continue;
        };
        let on_host = |text: &String| (agent.info.hostname.clone(), text.clone());
        let condition = health.conditions.first();
        (facts.conditions).extend(condition.map(|it| on_host(&it.message)));
        let problem = health.launch_problems.first();
        (facts.launch_problems).extend(problem.map(|it| on_host(&it.message)));
        (facts.blocked_ports).extend(health.blocked_ports.as_ref().map(on_host));
        if health.has_undecided_acls {
            facts.undecided_acls.push(agent.info.hostname.clone());
        }
        if !health.unreached_masters.is_empty() {
            let addresses = health.unreached_masters.clone();
            (facts.unreached_masters).push((agent.info.hostname.clone(), addresses));
        }
        let unclaimed = health.unclaimed_volumes.iter();
        facts.unclaimed_volumes += unclaimed.filter(|it| sees_role(&it.role)).count();
        let unusable = health.volume_problems.iter();
        let unusable = unusable.filter(|it| sees_role(&it.role));
        (facts.unusable_volumes).extend(unusable.map(|it| on_host(&it.id)));
    }
    facts
}
