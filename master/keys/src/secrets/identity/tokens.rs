//! Issues tokens to the agent of a task, and accepts them while that task runs.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use caprock_auth::acl::{Common, Owner};
use caprock_auth::jwt::{self, Expected, KeySet, Rejected, SigningKey};
use caprock_auth::{credentials, names};
use caprock_http::{Reply, reply};
use caprock_jobs::spec::identity::{Algorithm, Grant, OWN_AUDIENCE};
use caprock_login::Refusal;
use caprock_model::secrets::{IDENTITY_VARIABLE, TOKEN_FILE};
use caprock_model::{AgentId, team};
use caprock_proto::caprock::secrets::{IdentityFiles, IdentityRequest};
use caprock_registry::Registry;
use http::header::WWW_AUTHENTICATE;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::{SecretStore, load_or_create, now, own_keys};

/// Tokens are backdated by this many seconds, because verifiers reject one from the future.
const BACKDATED_BY: u64 = 60;
/// For how many seconds after its expiry a token proves the grant of a task that the log has lost.
const PROVES_GRANT_FOR: u64 = 24 * 60 * 60;

/// The claims of a token for an outside service.
#[rustfmt::skip]
pub const CLAIMS: [&str; 13] = [
    "iss", "sub", "aud", "iat", "nbf", "exp", "jti", "team", "job", "job_id", "user", "task_id",
    "agent_id",
];

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: String,
    iat: u64,
    nbf: u64,
    exp: u64,
    jti: String,
    team: String,
    job: String,
    job_id: u64,
    user: String,
    task_id: String,
    agent_id: String,
    /// Only tokens for Caprock's API have this claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    caprock: Option<Grant>,
}

pub(super) fn own_audience(registry: &Registry) -> String {
    let cluster = registry.cluster_id().unwrap_or_default();
    format!("{OWN_AUDIENCE}{cluster}")
}

/// Returns the `iss` of the tokens that this master signs.
pub fn issuer(secrets: &SecretStore) -> String {
    let configured = secrets.published.config().token_issuer.clone();
    configured.unwrap_or_else(|| own_audience(&secrets.published.registry()))
}

/// What the registry knows about the identity of an unfinished task.
enum Logged {
    Grant(Grant),
    /// The task was adopted from its agent's report, which cannot be trusted with a grant.
    Adopted,
}

fn logged(registry: &Registry, agent: &str, task: &str) -> Option<Logged> {
    let mut tasks = registry.job_tasks_on(registry.agent(&AgentId::from(agent))?);
    let (framework, task) = tasks.find(|it| it.1.as_str() == task)?;
    let framework = registry.framework(framework)?;
    let task = framework.tasks.get(task)?;
    if task.has_ended() {
        return None;
    }
    let info = task.info.without_resources();
    let mut variables = info
        .command
        .as_ref()?
        .environment
        .as_ref()?
        .variables
        .iter();
    let variable = variables.find(|it| it.name == IDENTITY_VARIABLE)?;
    match variable.secret.as_ref()?.reference.as_ref()?.name.as_str() {
        "" => Some(Logged::Adopted),
        name => Grant::parse(name).map(Logged::Grant),
    }
}

/// Verifies a token for Caprock's API, and accepts it for `grace` seconds after its expiry.
fn verify(keys: &KeySet, audience: &str, token: &str, grace: u64) -> Result<Claims, Rejected> {
    let claimed: Claims = jwt::unverified(token).ok_or(Rejected::Malformed)?;
    let now = now();
    let is_in_grace = (claimed.exp..claimed.exp.saturating_add(grace)).contains(&now);
    let expected = Expected {
        // The key identifies the cluster, so tokens stay valid while the flag changes.
        issuer: &claimed.iss,
        audience,
        now: if is_in_grace { claimed.iat } else { now },
    };
    keys.verify(token, expected)
}

/// Returns the identity files of a task. The caller has authenticated the agent.
pub(in crate::secrets) async fn issue(
    secrets: &SecretStore,
    agent: &str,
    request: &IdentityRequest,
) -> Result<IdentityFiles, Status> {
    let (registry, task) = (secrets.published.registry_to_keep(), &request.task_id);
    let denied = |text: &str| Status::permission_denied(format!("the task '{task}' {text}"));
    let logged = logged(&registry, agent, task);
    let logged = logged.ok_or_else(|| denied("does not run on this agent with an identity"))?;
    let no_keys = |error| {
        Status::failed_precondition(format!("cannot get the key that signs tokens: {error}"))
    };
    let keys = (load_or_create(secrets, Algorithm::Es256).await).map_err(no_keys)?;
    let (now, audience) = (now(), own_audience(&registry));
    let grant = match logged {
        Logged::Grant(grant) => grant,
        Logged::Adopted => {
            let token = String::from_utf8_lossy(&request.previous_token);
            let previous = verify(&keys.published(now), &audience, &token, PROVES_GRANT_FOR).ok();
            let previous = previous.filter(|it| it.task_id == *task && it.agent_id == agent);
            let grant = previous.and_then(|it| it.caprock);
            grant
                .ok_or_else(|| denied("has neither a launch in the log nor a token: restart it"))?
        }
    };
    let outside_keys = load_or_create(secrets, grant.algorithm.unwrap_or_default()).await;
    let outside_keys = outside_keys.map_err(no_keys)?;
    let Some((own_key, outside_key)) = keys.signing(now).zip(outside_keys.signing(now)) else {
        return Err(Status::unavailable(
            "the leader has to create a signing key",
        ));
    };
    let ttl_ms = grant.ttl_ms.unsigned_abs();
    let sign = |key: &SigningKey, audience: &str, caprock| {
        let signed = key.sign(&Claims {
            iss: issuer(secrets),
            sub: format!("{}:{}:{}", grant.team, grant.job, grant.user),
            aud: audience.to_owned(),
            iat: now.saturating_sub(BACKDATED_BY),
            nbf: now.saturating_sub(BACKDATED_BY),
            exp: now + ttl_ms / 1000,
            jti: uuid::Uuid::new_v4().to_string(),
            team: grant.team.clone(),
            job: grant.job.clone(),
            job_id: grant.job_id,
            user: grant.user.clone(),
            task_id: task.clone(),
            agent_id: agent.to_owned(),
            caprock,
        });
        signed.map_err(|error| Status::internal(error.to_string()))
    };
    let token = sign(own_key, &audience, Some(grant.clone()))?;
    let header = format!("Authorization: Bearer {token}\n");
    let files = [
        (TOKEN_FILE, token),
        ("header", header),
        ("ca.pem", authorities(secrets)),
    ];
    let files = files.map(|(name, text)| (name.to_owned(), Bytes::from(text)));
    let mut files = BTreeMap::from(files);
    for (name, audience) in &grant.audiences {
        files.insert(
            format!("{name}.jwt"),
            sign(outside_key, audience, None)?.into(),
        );
    }
    Ok(IdentityFiles {
        files,
        renew_after_ms: ttl_ms / 3,
    })
}

/// Returns the CAs that this master trusts, in PEM.
fn authorities(secrets: &SecretStore) -> String {
    let block = |der: &[u8]| {
        let lines: Vec<String> = der.chunks(48).map(|it| STANDARD.encode(it)).collect();
        let lines = lines.join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    };
    let authorities = secrets.tls.material().authorities;
    authorities.iter().map(|der| block(der)).collect()
}

/// A task that has presented its token. The ACLs give it nothing.
#[derive(Debug, Clone)]
pub struct TaskCaller(Grant);

impl TaskCaller {
    /// Returns the task's team. `None` is the default team.
    pub fn team(&self) -> Option<&str> {
        team::stored(&self.0.team)
    }

    pub fn job_id(&self) -> u64 {
        self.0.job_id
    }

    /// Returns the principal of its job, under which its requests are queued and limited.
    pub fn client_name(&self) -> String {
        format!("{}{}", names::JOB, team::qualify(&self.0.job, self.team()))
    }

    /// Returns whether the task may discover the services of an owner. The users of the default
    /// team are separate owners.
    pub fn sees(&self, acls: &Common, owner: Owner<'_>) -> bool {
        let is_shared = owner.team.is_some() || acls.hides_nothing();
        self.0.all_teams || (owner.team == self.team() && (is_shared || owner.user == self.0.user))
    }
}

/// Returns whether a token claims to be that of a task for Caprock's API.
pub(crate) fn is_task_token(token: &str) -> bool {
    jwt::unverified(token).is_some_and(|it: Claims| it.caprock.is_some())
}

/// Returns the task whose token for Caprock's API a request carries, or for which its agent asks.
///
/// # Errors
/// Returns a 401 response if the token is invalid or its task has finished.
pub async fn authenticate(
    secrets: &SecretStore,
    parts: &Parts,
) -> Result<Option<TaskCaller>, Box<Reply>> {
    let token = credentials::token(&parts.headers, "bearer");
    let Some(token) = token.filter(|it| is_task_token(it)) else {
        let vouched = super::lookups::vouched(secrets, parts).await?;
        return Ok(vouched.map(TaskCaller));
    };
    match verify_task(secrets, token).await {
        Ok(verified) => Ok(Some(verified.caller)),
        Err(Refusal::Unavailable(text)) => {
            Err(Box::new(reply::text(StatusCode::SERVICE_UNAVAILABLE, text)))
        }
        Err(refusal) => Err(unauthorized(&refusal)),
    }
}

/// A valid token of a running task.
#[derive(Debug)]
pub(crate) struct VerifiedTask {
    pub caller: TaskCaller,
    pub task_id: String,
    pub expires: u64,
}

/// Verifies a token for Caprock's API, and checks that its task still runs.
pub(crate) async fn verify_task(
    secrets: &SecretStore,
    token: &str,
) -> Result<VerifiedTask, Refusal> {
    let invalid = |reason: &str| {
        Refusal::Invalid(format!(
            "Cannot accept the task's token: {reason}. Read the token from its file for each \
             request"
        ))
    };
    let keys = own_keys(secrets).await?;
    let registry = secrets.published.registry_to_keep();
    let claims = verify(&keys, &own_audience(&registry), token, 0);
    let claims = claims.map_err(|rejected| invalid(&rejected.to_string()))?;
    let logged = logged(&registry, &claims.agent_id, &claims.task_id);
    let grant = claims.caprock.filter(|grant| match &logged {
        Some(Logged::Grant(current)) => current == grant,
        Some(Logged::Adopted) => true,
        None => false,
    });
    Ok(VerifiedTask {
        caller: TaskCaller(grant.ok_or_else(|| invalid("its task is not running"))?),
        task_id: claims.task_id,
        expires: claims.exp,
    })
}

fn unauthorized(refusal: &Refusal) -> Box<Reply> {
    let mut answer = reply::text(StatusCode::UNAUTHORIZED, format!("{refusal}\n"));
    let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
    answer.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    Box::new(answer)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn grant(team: &str, all_teams: bool) -> serde_json::Value {
        json!({"team": team, "job": "web", "job_id": 1, "user": "www", "ttl_ms": 1,
            "all_teams": all_teams})
    }

    #[test]
    fn task_sees_only_its_own_team_or_user() {
        let acls = json!({"role_bindings": [{"role": "admin", "principals": ["job:web"]}]});
        let acls: Common = serde_json::from_value(acls).unwrap();
        let seen = |acls: &Common, team, all_teams| {
            let task = TaskCaller(serde_json::from_value(grant(team, all_teams)).unwrap());
            let (shop, blog) = (Some("shop"), Some("blog"));
            [(shop, "ann"), (blog, "www"), (None, "www"), (None, "ann")]
                .map(|(team, user)| task.sees(acls, Owner { team, user }))
        };
        assert_eq!(seen(&acls, "shop", false), [true, false, false, false]);
        assert_eq!(seen(&acls, "default", false), [false, false, true, false]);
        assert_eq!(seen(&acls, "shop", true), [true; 4]);
        let open = Common::default();
        assert_eq!(seen(&open, "default", false), [false, false, true, true]);
    }

    #[test]
    fn expired_token_only_proves_a_grant_and_only_for_a_day() {
        let key = SigningKey::generate().unwrap();
        let verified = |audience, expired_for: u64, grace| {
            let exp = now() - expired_for;
            let mut claims = json!({"iss": "i", "sub": "s", "aud": audience, "iat": exp - 600,
                "nbf": exp - 600, "exp": exp, "jti": "j", "task_id": "t", "agent_id": "a"});
            let fields = grant("shop", false).as_object().unwrap().clone();
            claims.as_object_mut().unwrap().extend(fields);
            let token = key.sign(&claims).unwrap();
            verify(&KeySet::of([&key]), "own", &token, grace).map(drop)
        };
        let day = PROVES_GRANT_FOR;
        assert_eq!(verified("own", 0, 0), Err(Rejected::Expired));
        assert_eq!(verified("own", 3600, day), Ok(()));
        assert_eq!(verified("own", day, day), Err(Rejected::Expired));
        assert_eq!(verified("vault", 1, day), Err(Rejected::Audience));
    }
}
