//! Flags of `caprock token`, `caprock cert`, `caprock login` and `caprock user`.

use std::path::PathBuf;
use std::time::Duration;

use caprock_pki::JoinFlags;
use caprock_tls::Role;
use clap::{Args, Subcommand};

use super::operate::Confirmation;
use super::{QueryFlags, Target, duration};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct TokenFlags {
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token for processes or operators
    ///
    /// For example: caprock token create --role agent --uses 20 > token, then
    /// caprock agent --join-token-file token on 20 machines.
    Create(CreateTokenFlags),
    /// List the tokens that can still be used
    List(QueryFlags),
    /// Revoke a join token. Certificates already issued stay valid
    Revoke {
        #[command(flatten)]
        query: QueryFlags,
        /// Token ID from `caprock token list`, or the token itself
        #[arg(value_name = "ID")]
        id: String,
    },
    /// Print a current bearer token of your login, for curl and other clients
    ///
    /// For example: curl --cacert ca.pem -H "Authorization: Bearer $(caprock token print)" URL. The
    /// token expires within minutes, so run this command again for each use.
    Print(QueryFlags),
}

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// End the access of a person or a pipeline immediately
    ///
    /// The masters refuse all its tokens, whatever its groups are, and close its streams and
    /// terminals. Its jobs keep running. For example: caprock user revoke oidc:ann@example.com
    Revoke(UserFlags),
    /// Accept the tokens of a revoked person or pipeline again
    ///
    /// Earlier logins work again too. After the loss of a device, first end the person's sessions
    /// at the provider.
    Restore(UserFlags),
    /// List the revoked people and pipelines
    Revoked(QueryFlags),
}

#[derive(Debug, Args)]
pub struct UserFlags {
    #[command(flatten)]
    pub query: QueryFlags,
    /// Principal of the person or the pipeline: oidc:NAME or ci:NAME
    #[arg(value_name = "PRINCIPAL")]
    pub user: String,
}

/// The flags that do not apply to a token for a voter or a replacement.
const NOT_FOR_QUORUM: [&str; 4] = ["role", "name", "uses", "new_cluster"];

#[derive(Debug, Args)]
pub struct CreateTokenFlags {
    #[command(flatten)]
    pub target: Target,
    /// Role that can join with the token: master, agent, gateway or operator
    #[arg(long, required_unless_present_any = ["new_cluster", "place"])]
    pub role: Option<Role>,
    /// Let one new master join the quorum as a voter
    #[arg(long, group = "place", conflicts_with_all = NOT_FOR_QUORUM)]
    pub voter: bool,
    /// Let a new master join as a spare, which gets the vote of a voter that has failed. With
    /// --uses above 1, the leader also removes failed masters while the token is valid
    #[arg(long, group = "place", conflicts_with_all = ["role", "name", "new_cluster"])]
    pub spare: bool,
    /// Let one new master take the place of the member with this ID, address or host, which is then
    /// removed permanently
    #[arg(long, value_name = "MEMBER", group = "place", conflicts_with_all = NOT_FOR_QUORUM)]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub replace: Option<String>,
    /// Bind the token to this operator name, gateway name, agent id or member id. Without it, an
    /// operator can only choose a name that is unused and has no rights of its own
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: Option<String>,
    /// Lifetime of the token
    #[arg(long, default_value = "1hrs", value_parser = duration, value_name = "DURATION")]
    pub ttl: Duration,
    /// Maximum number of times the token can be used
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: u32,
    /// Create the token that all initial masters of a new cluster start with. Works offline
    #[arg(long, conflicts_with_all = ["role", "uses", "name"])]
    pub new_cluster: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, Args)]
pub struct CertFlags {
    #[command(subcommand)]
    pub command: CertCommand,
}

#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// List the certificates that have not expired
    List {
        #[command(flatten)]
        query: QueryFlags,
        /// List the CAs instead
        #[arg(long)]
        authorities: bool,
    },
    /// Revoke certificates and close their connections
    ///
    /// The process can join again with a new token. A serial number of a login stands for all
    /// certificates of that login.
    Revoke {
        #[command(flatten)]
        query: QueryFlags,
        /// Certificate to revoke: ROLE/ID, such as agent/1f0a-S3 or master/4, or a serial number
        #[arg(value_name = "ROLE/ID|SERIAL")]
        whose: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Replace the cluster's CA and every certificate
    ///
    /// Processes renew their certificates automatically and tasks keep running. The old CA stays
    /// trusted until every certificate is replaced, including those of unreachable agents.
    RotateCa {
        #[command(flatten)]
        query: QueryFlags,
        /// Maximum time for which the old CA stays trusted. Processes that are offline for longer
        /// need a new join token
        #[arg(long, default_value = "7days", value_parser = duration, value_name = "DURATION")]
        keep_old: Duration,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// The flags of the other ways to log in.
const WITHOUT_PASSWORD: [&str; 4] = ["join_token", "join_token_file", "data_dir", "name"];
/// The flags of the logins that do not use a master's certificate.
const WITHOUT_MASTER: [&str; 7] = [
    "join_token",
    "join_token_file",
    "principal",
    "secret_file",
    "authority",
    "browser",
    "device",
];

#[derive(Debug, Args)]
pub struct LoginFlags {
    #[command(flatten)]
    pub target: Target,
    #[command(flatten)]
    pub join: JoinFlags,
    /// Name in the certificate and the audit trail; by default the token's name or the user name
    #[arg(long)]
    pub name: Option<String>,
    /// Log in with the data directory of a master on this machine instead of a token
    #[arg(long, value_name = "DIR", conflicts_with_all = ["join_token", "join_token_file"])]
    pub data_dir: Option<PathBuf>,
    /// Make the name an administrator, even if the cluster has an ACL file. It needs the data
    /// directory of a master, or --master-cert
    #[arg(long, conflicts_with_all = WITHOUT_MASTER)]
    pub admin: bool,
    /// A master's --tls-cert, if you use your own PKI. --admin then stores no login
    #[arg(long, value_name = "FILE", conflicts_with = "data_dir")]
    #[arg(conflicts_with_all = WITHOUT_MASTER, requires_all = ["admin", "name", "master_key"])]
    pub master_cert: Option<PathBuf>,
    /// That master's --tls-key
    #[arg(long, value_name = "FILE", requires = "master_cert")]
    #[arg(conflicts_with = "data_dir", conflicts_with_all = WITHOUT_MASTER)]
    pub master_key: Option<PathBuf>,
    /// Log in as this principal from the masters' --credentials instead of with a token
    #[arg(long, requires = "secret_file")]
    #[arg(conflicts_with_all = WITHOUT_PASSWORD)]
    pub principal: Option<String>,
    /// File with the secret of the principal
    #[arg(long, value_name = "FILE", requires = "principal")]
    #[arg(conflicts_with_all = WITHOUT_PASSWORD)]
    pub secret_file: Option<PathBuf>,
    /// Fingerprint of the cluster's CA, to verify the masters before a secret is sent
    #[arg(long, value_name = "SHA256", conflicts_with_all = WITHOUT_PASSWORD)]
    pub authority: Option<String>,
    /// Log in through the provider with a browser on this machine [default: if there is a desktop]
    #[arg(long, conflicts_with_all = WITHOUT_PASSWORD)]
    #[arg(conflicts_with_all = ["principal", "secret_file"])]
    pub browser: bool,
    /// Log in through the provider by confirming a code on another device
    #[arg(long, conflicts_with_all = WITHOUT_PASSWORD)]
    #[arg(conflicts_with_all = ["principal", "secret_file", "browser"])]
    pub device: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}
