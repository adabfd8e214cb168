//! The settings that decide who may do what, in a form that does not depend on how they are written
//! or where their files are.

use serde_json::{Value, json};

use crate::Access;

/// Returns each flag with the content that is in effect. The content includes secrets.
pub fn canonical(access: &Access) -> Vec<(&'static str, String)> {
    let (config, authenticator) = (&access.config, &access.authenticator);
    // With --tls require, the flags for HTTP and for frameworks have no further effect.
    let requires_tls = config.tls.tls == caprock_tls::Mode::Require;
    let enabled = |is_set: bool| json!(is_set || requires_tls);
    let settings = [
        ("--acls", access.acls.content()),
        (
            "--credentials",
            json!(authenticator.passwords.current().secrets()),
        ),
        ("--oidc", authenticator.logins.content()),
        ("--operators", json!(config.operators)),
        ("--tls", json!(requires_tls)),
        ("--authenticate-agents", json!(config.authenticate_agents)),
        (
            "--authenticate-frameworks",
            enabled(config.authenticate_frameworks),
        ),
        (
            "--authenticate-http-frameworks",
            enabled(config.authenticate_http_frameworks),
        ),
        (
            "--authenticate-http-readonly",
            enabled(config.authenticate_http_readonly),
        ),
        (
            "--authenticate-http-readwrite",
            enabled(config.authenticate_http_readwrite),
        ),
    ];
    let text = |(flag, content)| (flag, normalized(content).to_string());
    settings.into_iter().map(text).collect()
}

/// Sorts lists of names. The order of other lists matters: the first matching entry of an ACL
/// decides. Keys are sorted already.
fn normalized(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter();
            fields
                .map(|(key, value)| (key, normalized(value)))
                .collect()
        }
        Value::Array(mut values) if values.iter().all(Value::is_string) => {
            values.sort_by(|one, other| one.as_str().cmp(&other.as_str()));
            values.dedup();
            values.into()
        }
        Value::Array(values) => values.into_iter().map(normalized).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caprock_master_state::config::MasterConfig;
    use caprock_master_state::published::{Published, Shown};
    use caprock_tls::{Mode, Tls};

    use super::*;
    use crate::{Acls, Authenticator};

    fn settings(acls: &str, credentials: &str, oidc: &str) -> Vec<(&'static str, String)> {
        let config = MasterConfig {
            credentials: Some(credentials.to_owned()),
            oidc: Some(oidc.to_owned()),
            authenticate_http_readwrite: true,
            ..MasterConfig::default()
        };
        let shown = Shown {
            completed_frameworks: 0,
            completed_tasks_per_framework: 0,
            unreachable_tasks_per_framework: 0,
        };
        canonical(&Access {
            tls: Tls::new(Mode::Off).unwrap(),
            published: Arc::new(Published::new(shown)),
            authenticator: Arc::new(Authenticator::new(&config).unwrap()),
            acls: Arc::new(Acls::new(Some(acls)).unwrap()),
            config: Arc::new(config),
        })
    }

    #[test]
    fn only_the_meaning_of_a_setting_counts() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let oidc = |secret_file: &str| {
            let provider = json!({"issuer": "https://idp.test", "client_id": "c",
                "client_secret_file": secret_file});
            json!({"provider": provider}).to_string()
        };
        let allow = r#"{"principals": {"values": ["a", "b"]}, "users": {"type": "ANY"}}"#;
        let same = r#"{ "users":{"type":"ANY"}, "principals":{"values":["b","a"]} }"#;
        let deny = r#"{"principals": {"type": "ANY"}, "users": {"type": "NONE"}}"#;
        let acls = |first, second| format!(r#"{{"run_tasks": [{first}, {second}]}}"#);
        let passwords = r#"[{"principal": "a", "secret": "1"}, {"principal": "b", "secret": "2"}]"#;
        let ours = settings(&acls(allow, deny), passwords, &oidc(&file("one", "s")));

        let yaml = format!(
            "provider:\n  client_id: c\n  issuer: https://idp.test\n  client_secret_file: {}",
            file("two", "s\n")
        );
        let rewritten = settings(
            &file("acls", &acls(same, deny)),
            &file("passwords", "# users\nb 2\na 1\n"),
            &file("oidc", &yaml),
        );
        assert_eq!(ours, rewritten);

        let changed = settings(
            &acls(deny, allow),
            &passwords.replace('2', "3"),
            &oidc(&file("three", "t")),
        );
        let differing = ours
            .iter()
            .zip(&changed)
            .filter(|(our, their)| our != their);
        let differing = Vec::from_iter(differing.map(|(our, _)| our.0));
        assert_eq!(differing, ["--acls", "--credentials", "--oidc"]);
    }
}
