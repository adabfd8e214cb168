//! Replaces the names of files with their checked contents, which need no other file.

use anyhow::{Context, bail};
use caprock_admission::rate::RateLimits;
use caprock_auth::acl::{self, BadAcls, Common};
use caprock_auth::credentials::{BadCredentials, Credentials};
use caprock_process::{doubtful_files, hangup, invalid_setting, source};
use caprock_registry::settings::Range;
use serde_json::{Value, json};

use super::{Setting, TABLE};
use crate::config::{BucketCredentials, MasterConfig};

/// The value of a setting, as it is stored.
#[derive(Debug)]
pub struct Contents {
    pub text: String,
    /// The mistakes that leave it usable, such as a repeated key.
    pub mistakes: Vec<String>,
    /// Whether it is an [undecided](Common::is_undecided) ACL file.
    is_undecided: bool,
    /// The range of the setting, if the value is outside it.
    exceeded: Option<Range>,
}

impl Contents {
    /// Returns the text for a command. That must be free of what a server tolerates at its start.
    pub fn for_command(self) -> anyhow::Result<String> {
        doubtful_files::refuse(&self.mistakes)?;
        if self.is_undecided {
            return Err(BadAcls::Undecided.into());
        }
        if let Some(range) = self.exceeded {
            bail!("{} is outside the range of {range}", self.text);
        }
        Ok(self.text)
    }
}

/// Checks a value that a client has sent. It must not make this master read a file.
pub fn of_text(setting: &Setting, text: &str) -> anyhow::Result<Contents> {
    convert(setting, text, false)
}

/// Checks the content of a local file, and reads the files that it names.
pub fn of_local_text(setting: &Setting, text: &str) -> anyhow::Result<Contents> {
    convert(setting, text, true)
}

/// Checks a value as its flag takes it, and reads the files that it names.
pub fn of_flag(setting: &Setting, value: &str) -> anyhow::Result<Contents> {
    if !setting.is_file {
        return convert(setting, value, true);
    }
    let text = match setting.name {
        "acls" => source::read(value).map_err(BadAcls::Unreadable)?,
        "credentials" => source::read(value).map_err(BadCredentials::from)?,
        _ => source::read(value)?,
    };
    convert(setting, &text, true)
}

fn convert(setting: &Setting, text: &str, may_read_files: bool) -> anyhow::Result<Contents> {
    let mut is_undecided = false;
    let (text, mistakes) = match setting.name {
        "acls" => {
            let mistakes = acl::mistakes_in(text)?;
            let fields = serde_json::from_str(text).map_err(BadAcls::Json)?;
            let rules = serde_json::from_value::<Common>(Value::Object(fields));
            is_undecided = rules.map_err(BadAcls::Json)?.is_undecided();
            (text.to_owned(), mistakes)
        }
        "credentials" => {
            let credentials = Credentials::parse(text)?;
            let entries = credentials.secrets().iter();
            let entries = entries.map(|(name, it)| json!({"principal": name, "secret": it}));
            let list = json!({"credentials": Vec::from_iter(entries)});
            (list.to_string(), credentials.mistakes().to_vec())
        }
        "oidc" => caprock_login::self_contained(text, may_read_files)?,
        "rate-limits" => {
            RateLimits::parse(text)?;
            (text.to_owned(), Vec::new())
        }
        "store-credentials" => {
            BucketCredentials::parse(text)?;
            (text.to_owned(), Vec::new())
        }
        _ => {
            super::check(setting, text)?;
            (text.to_owned(), Vec::new())
        }
    };
    Ok(Contents {
        exceeded: setting.range.filter(|range| range.excludes(&text)),
        text,
        mistakes,
        is_undecided,
    })
}

impl MasterConfig {
    /// Replaces each flag that names a file with the file's content, and returns the mistakes in
    /// each. A later call reads the files again.
    pub fn read_files(&mut self) -> anyhow::Result<Vec<(String, Vec<String>)>> {
        let mut mistakes = Vec::new();
        for setting in TABLE.iter().filter(|it| it.is_file) {
            let value = match self.files.get(setting.name) {
                Some(path) => Some(path).filter(|path| source::can_read_again(path)),
                None => self.given.get(setting.name),
            };
            let Some(value) = value.cloned() else {
                continue;
            };
            let flag = format!("--{}", setting.name);
            let contents = match (setting.name, of_flag(setting, &value)) {
                // Its errors name the flag.
                ("acls", contents) => contents?,
                ("rate-limits", contents) => {
                    let contents = contents.with_context(|| flag.clone());
                    contents.map_err(invalid_setting::mark)?
                }
                (_, contents) => contents.with_context(|| flag.clone())?,
            };
            self.files.insert(setting.name.to_owned(), value);
            self.put(setting, contents.text);
            mistakes.push((flag, contents.mistakes));
        }
        Ok(mistakes)
    }

    /// Reads the files again after SIGHUP. A file with a mistake keeps its previous content,
    /// because a misspelled key could lift all restrictions. Returns the flags of such files.
    /// `apply` receives each accepted file before the log reports it.
    pub fn reload_files(&mut self, apply: impl Fn(&Self)) -> Vec<String> {
        let mut refused = Vec::new();
        for setting in TABLE {
            let Some(path) = self.files.get(setting.name).cloned() else {
                continue;
            };
            let reload = || {
                let contents = of_flag(setting, &path)?;
                doubtful_files::refuse(&contents.mistakes)?;
                if let Some(before) = self.given.get(setting.name) {
                    let was_undecided = of_text(setting, before).is_ok_and(|it| it.is_undecided);
                    acl::check_reload(was_undecided, contents.is_undecided)?;
                }
                if setting.name == "credentials" {
                    Credentials::read(Some(&contents.text), self.needs_passwords())?;
                }
                self.put(setting, contents.text);
                apply(self);
                anyhow::Ok(())
            };
            let flag = format!("--{}", setting.name);
            refused.extend(hangup::reload(&flag, Some(&path), reload));
        }
        refused
    }

    /// Returns whether an `--authenticate-*` flag can be met only with a password.
    pub fn needs_passwords(&self) -> bool {
        let is_for_http = self.authenticate_http_readonly
            || self.authenticate_http_readwrite
            || self.authenticate_http_frameworks;
        self.authenticate_agents
            || self.authenticate_frameworks
            || (is_for_http && self.oidc.is_none())
    }

    fn put(&mut self, setting: &Setting, text: String) {
        let field = match setting.name {
            "acls" => &mut self.acls,
            "credentials" => &mut self.credentials,
            "oidc" => &mut self.oidc,
            "store-credentials" => &mut self.store.store_credentials,
            _ => &mut self.admission.rate_limits,
        };
        *field = Some(text.clone());
        self.given.insert(setting.name.to_owned(), text);
    }
}
