//! `caprock token`: creates, lists and revokes join tokens, and prints the token of a login.

use std::process::ExitCode;

use anyhow::Context;
use caprock_pki::client::{role_from_proto, role_to_proto};
use caprock_pki::{AnyToken, NewCluster};
use caprock_proto::caprock::admin::Member;
use caprock_proto::caprock::identity::identities_client::IdentitiesClient;
use caprock_proto::caprock::identity::{CreateTokenRequest, ListTokensRequest, RevokeTokenRequest};
use caprock_proto::caprock::registry::{JoinTokenRecord, QuorumPlace};
use serde::Serialize;

use crate::cli::{CreateTokenFlags, QueryFlags, TokenCommand, TokenFlags};
use crate::cmd::quorum::members;
use crate::operator::Password;
use crate::output::{self, Format, Row};
use crate::{bearer, block_on, older_master, operator};

/// A member that has answered the leader within this time is running.
const UP_WITHIN_MS: u64 = 2_000;

#[derive(Serialize)]
struct TokenRow {
    id: String,
    role: &'static str,
    /// The only ID that may join with this token.
    name: Option<String>,
    uses: u32,
    created_ms: i64,
    ends_ms: i64,
    /// What a new master becomes with this token: `voter`, `spare` or `replacement`.
    place: Option<&'static str>,
    /// The member that it replaces.
    replaces: Option<u64>,
    /// The ID of the master that has joined the quorum with it.
    member_id: Option<u64>,
}

impl Row for TokenRow {
    const TITLES: &'static [&'static str] = &["ID", "ROLE", "USES LEFT", "EXPIRES", "NAME"];

    fn cells(&self) -> Vec<String> {
        let role = match (self.replaces, self.place) {
            (Some(old), _) => format!("{} (replaces {old})", self.role),
            (None, Some(place)) => format!("{} ({place})", self.role),
            (None, None) => self.role.to_owned(),
        };
        let member = self.member_id.map(|id| id.to_string());
        vec![
            self.id.clone(),
            role,
            self.uses.to_string(),
            output::utc(self.ends_ms),
            self.name.clone().or(member).unwrap_or_default(),
        ]
    }
}

impl From<JoinTokenRecord> for TokenRow {
    fn from(record: JoinTokenRecord) -> Self {
        let role = role_from_proto(record.role());
        Self {
            role: role.map_or("unknown", caprock_tls::Role::as_str),
            id: record.id,
            name: Some(record.name).filter(|name| !name.is_empty()),
            uses: record.uses,
            created_ms: record.created_ms,
            ends_ms: record.ends_ms,
            place: record.place.map(|place| match place.replaces {
                0 if place.spare => "spare",
                0 => "voter",
                _ => "replacement",
            }),
            replaces: record.place.map(|it| it.replaces).filter(|id| *id != 0),
            member_id: Some(record.member_id).filter(|id| *id != 0),
        }
    }
}

#[derive(Serialize)]
struct Created {
    token: String,
    #[serde(flatten)]
    row: Option<TokenRow>,
}

pub fn run(flags: &TokenFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        TokenCommand::Create(flags) if flags.new_cluster => create_for_new_cluster(flags),
        TokenCommand::Create(flags) => match flags.role {
            Some(role) => create(flags, role),
            None => create_for_quorum(flags),
        },
        TokenCommand::List(query) => list(query),
        TokenCommand::Revoke { query, id } => revoke(query, id),
        TokenCommand::Print(query) => print_own(query.output),
    }
}

fn print_own(format: Format) -> anyhow::Result<ExitCode> {
    let token = bearer::first().context(
        "there is no token to print: log in through the provider with `caprock login`. A login \
         with a certificate or a password has none",
    )?;
    anyhow::ensure!(
        token.expires_at.is_none_or(|it| caprock_login::now() < it),
        "your token has expired: run `caprock login`"
    );
    match format {
        Format::Json => output::print_one(&serde_json::json!({
            "token": token.text,
            "principal": operator::principal(),
            "expires_ms": token.expires_at.map(|it| it.saturating_mul(1000)),
        }))?,
        Format::Table => output::write_out(format!("{}\n", token.text).as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn print(format: Format, created: &Created, hint: &str) -> anyhow::Result<ExitCode> {
    match format {
        Format::Json => output::print_one(created)?,
        Format::Table => {
            output::write_out(format!("{}\n", created.token).as_bytes())?;
            eprintln!("{hint}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn create_for_new_cluster(flags: &CreateTokenFlags) -> anyhow::Result<ExitCode> {
    let created = Created {
        token: NewCluster::new(flags.ttl)?.token(),
        row: None,
    };
    let hint = "Start each initial master with --join-token-file FILE. Keep the \
                token secret: it authenticates as a master until the cluster is formed.";
    print(flags.output, &created, hint)
}

/// Creates a token that adds a voter or a spare, or replaces a member.
fn create_for_quorum(flags: &CreateTokenFlags) -> anyhow::Result<ExitCode> {
    let place = QuorumPlace {
        spare: flags.spare,
        replaces: 0,
        reusable: flags.uses > 1,
    };
    let request = CreateTokenRequest {
        role: role_to_proto(caprock_tls::Role::Master).into(),
        lifetime_ms: u64::try_from(flags.ttl.as_millis()).unwrap_or(u64::MAX),
        uses: flags.uses,
        name: String::new(),
        place: Some(place),
        replaces: flags.replace.clone().unwrap_or_default(),
    };
    let target = &flags.target;
    // An older leader would ignore the place.
    block_on(older_master::refuse(&target.masters))??;
    let create =
        |mut client: IdentitiesClient<_>, ask| async move { client.create_token(ask).await };
    let answer = operator::ask_with(target, &request, Password::ForLocalServers, create)?;
    let created = Created {
        token: answer.token,
        row: answer.record.map(TokenRow::from),
    };
    let hint = "The token is shown only here. Run one of these on the new master, with any \
                running MASTER:\n  \
                sudo caprock-setup master --join MASTER\n  \
                caprock master --join MASTER:5050 --join-token-file FILE --listen 0.0.0.0:5050 \
                --data-dir DIR";
    let evictions = if place.reusable {
        "\nUntil the token expires or is revoked, the leader removes failed masters by itself."
    } else {
        ""
    };
    print(flags.output, &created, &format!("{hint}{evictions}"))
}

fn create(flags: &CreateTokenFlags, role: caprock_tls::Role) -> anyhow::Result<ExitCode> {
    let request = CreateTokenRequest {
        role: role_to_proto(role).into(),
        lifetime_ms: u64::try_from(flags.ttl.as_millis()).unwrap_or(u64::MAX),
        uses: flags.uses,
        name: flags.name.clone().unwrap_or_default(),
        ..CreateTokenRequest::default()
    };
    // An older leader would ignore the name.
    if flags.name.is_some() {
        block_on(older_master::refuse(&flags.target.masters))??;
    }
    let answer = operator::ask(&flags.target, &request, |mut client, request| async move {
        client.create_token(request).await
    })?;
    let created = Created {
        token: answer.token,
        row: answer.record.map(TokenRow::from),
    };
    let hint = match role {
        caprock_tls::Role::Master if flags.output == Format::Table => &hint_for_master(flags)?,
        caprock_tls::Role::Operator => "Log in with it: caprock login --join-token-file FILE",
        _ => "Start the process with it: --join-token-file FILE. It is shown only here.",
    };
    print(flags.output, &created, hint)
}

/// Returns the commands that start a new master with an unused ID.
fn hint_for_master(flags: &CreateTokenFlags) -> anyhow::Result<String> {
    // The token exists already, and must be printed even if the leader has just failed.
    let leader = match block_on(members::leader_status(&flags.target))? {
        Ok(leader) => leader,
        Err(error) => {
            return Ok(format!(
                "Start the master with it: --join-token-file FILE. Cannot suggest its ID: {error}"
            ));
        }
    };
    let next = members::next_id(&leader).to_string();
    let id = flags.name.as_ref().unwrap_or(&next);
    // The new master may take the address of one that is down.
    let is_up = |it: &&Member| {
        leader
            .member
            .as_ref()
            .is_some_and(|own| own.member_id == it.member_id)
            || it.last_contact_ms.is_some_and(|ms| ms < UP_WITHIN_MS)
    };
    let entry = |it: &Member| format!("{}={}", it.member_id, it.address);
    let mut quorum: Vec<_> = leader.members.iter().filter(is_up).map(entry).collect();
    quorum.push(format!("{id}=HOST:5050"));
    Ok(format!(
        "The token is shown only here. Run one of these on the new master, HOST:\n  \
         sudo caprock-setup master {}\n  \
         caprock master --id {id} --listen 0.0.0.0:5050 --quorum {} --data-dir DIR \
         --join-token-file FILE\n\
         Then run `caprock quorum add HOST:5050` or `caprock quorum replace OLD --with HOST:5050`.",
        quorum.join(" "),
        quorum.join(",")
    ))
}

fn list(query: &QueryFlags) -> anyhow::Result<ExitCode> {
    let request = ListTokensRequest {};
    let answer = operator::ask(&query.target, &request, |mut client, request| async move {
        client.list_tokens(request).await
    })?;
    let tokens = answer.tokens.into_iter();
    let rows: Vec<TokenRow> = tokens.map(TokenRow::from).collect();
    output::print(query.output, &rows, "join tokens")?;
    Ok(ExitCode::SUCCESS)
}

fn revoke(query: &QueryFlags, id: &str) -> anyhow::Result<ExitCode> {
    let id = match id.parse() {
        Ok(AnyToken::Join(token)) => token.id(),
        _ => id.trim().to_ascii_lowercase(),
    };
    let request = RevokeTokenRequest { id: id.clone() };
    operator::ask(&query.target, &request, |mut client, request| async move {
        client.revoke_token(request).await
    })?;
    match query.output {
        Format::Json => output::print_one(&serde_json::json!({"id": id, "result": "revoked"}))?,
        Format::Table => println!("revoked join token {id}"),
    }
    Ok(ExitCode::SUCCESS)
}
