//! Instructions for an agent that have no place in Mesos' API.
//!
//! They travel as references to secrets that cannot exist. An agent that does not know one tries to
//! resolve it, and so fails the task instead of running it without the instruction.

use caprock_proto::mesos::v1::environment::{Variable, variable};
use caprock_proto::mesos::v1::{Secret, secret};

use crate::template::{self, Placeholder};

const TEMPLATE: &str = "caprock:template";
const FILE_MODE: &str = "caprock:file-mode";
const ARGUMENT: &str = "caprock:argument";
const IDENTITY_PREFIX: &str = "caprock:identity:";
const TRANSFERS_PREFIX: &str = "caprock:transfers:";

/// A reference that names no stored secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PseudoSecret<'a> {
    /// The [template](crate::template) of a variable or a file, which the agent completes.
    Template(&'a str),
    /// The octal value of a [`Setting::FileMode`].
    FileMode(&'a str),
    /// The template of a [`Setting::Argument`].
    Argument(&'a str),
    /// A request for tokens, with their grant as JSON. The grant is part of the name, because the
    /// leader clears the names that an agent reports but the log does not have.
    Identity(&'a str),
    /// The [`Transfers`](super::Transfers) of a task as JSON. They are part of the name too.
    Transfers(&'a str),
}

impl<'a> PseudoSecret<'a> {
    /// Decodes a secret, and returns `None` for an ordinary one.
    pub fn decode(secret: &'a Secret) -> Option<Self> {
        let reference = secret.reference.as_ref()?;
        Self::of(&reference.name, reference.key())
    }

    /// Decodes the name of a reference alone. Only an identity and transfers then have contents.
    pub fn named(name: &'a str) -> Option<Self> {
        Self::of(name, "")
    }

    fn of(name: &'a str, key: &'a str) -> Option<Self> {
        match name {
            TEMPLATE => Some(Self::Template(key)),
            FILE_MODE => Some(Self::FileMode(key)),
            ARGUMENT => Some(Self::Argument(key)),
            _ => (name.strip_prefix(IDENTITY_PREFIX).map(Self::Identity))
                .or_else(|| name.strip_prefix(TRANSFERS_PREFIX).map(Self::Transfers)),
        }
    }

    /// Returns the reference.
    pub fn encode(self) -> Secret {
        let (name, key) = match self {
            Self::Template(text) => (TEMPLATE.to_owned(), Some(text)),
            Self::FileMode(mode) => (FILE_MODE.to_owned(), Some(mode)),
            Self::Argument(text) => (ARGUMENT.to_owned(), Some(text)),
            Self::Identity(grant) => (format!("{IDENTITY_PREFIX}{grant}"), None),
            Self::Transfers(json) => (format!("{TRANSFERS_PREFIX}{json}"), None),
        };
        let key = key.map(str::to_owned);
        Secret {
            r#type: Some(secret::Type::Reference as i32),
            reference: Some(secret::Reference { name, key }),
            value: None,
        }
    }
}

/// Returns whether the runner marks the contents of a file as free of secrets. It passes only the
/// text of the job by value, and every stored secret by name. Other frameworks pass real secrets
/// by value, so the caller has to know that the task is the runner's, and has not been resolved.
pub fn is_free_of_secrets(contents: &Secret) -> bool {
    match PseudoSecret::decode(contents) {
        Some(PseudoSecret::Template(text)) => {
            let is_secret = |it| matches!(it, Placeholder::Secret(_));
            template::parse(text).is_ok() && !template::placeholders(text).any(is_secret)
        }
        _ => contents.reference.is_none(),
    }
}

/// A variable that the agent removes from the environment. Its name is `KIND=SUBJECT`, which no
/// real variable can have.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Setting<'a> {
    /// An argument of the command that the agent completes.
    Argument { position: usize, template: &'a str },
    /// The permissions of a file.
    FileMode { path: &'a str, mode: u32 },
    /// A secret that templates use under this name. It is an ordinary reference, so masters
    /// authorize it like any other, without reading the templates.
    TemplateInput { name: &'a str, secret: &'a Secret },
}

impl<'a> Setting<'a> {
    /// Decodes a variable, and returns `None` for an ordinary or an invalid one.
    pub fn decode(variable: &'a Variable) -> Option<Self> {
        let secret = variable.secret.as_ref()?;
        match (variable.name.split_once('=')?, PseudoSecret::decode(secret)) {
            ((ARGUMENT, position), Some(PseudoSecret::Argument(template))) => {
                let position = position.parse().ok()?;
                Some(Self::Argument { position, template })
            }
            ((FILE_MODE, path), Some(PseudoSecret::FileMode(mode))) => {
                let mode = u32::from_str_radix(mode, 8).ok()?;
                // A framework can write such a variable too, and must not get a set-user-ID file.
                (mode <= 0o777).then_some(Self::FileMode { path, mode })
            }
            ((TEMPLATE, name), _) => Some(Self::TemplateInput { name, secret }),
            _ => None,
        }
    }

    /// Returns the variable.
    pub fn encode(self) -> Variable {
        let (name, secret) = match self {
            Self::Argument { position, template } => (
                format!("{ARGUMENT}={position}"),
                PseudoSecret::Argument(template).encode(),
            ),
            Self::FileMode { path, mode } => (
                format!("{FILE_MODE}={path}"),
                PseudoSecret::FileMode(&format!("{mode:04o}")).encode(),
            ),
            Self::TemplateInput { name, secret } => (format!("{TEMPLATE}={name}"), secret.clone()),
        };
        Variable {
            name,
            r#type: Some(variable::Type::Secret as i32),
            secret: Some(secret),
            value: None,
        }
    }
}
