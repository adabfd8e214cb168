//! What an agent exchanges with the store for a task, and how it reports that it is saving.

use std::fmt;

use caprock_proto::mesos::v1::environment::{Variable, variable};
use serde::{Deserialize, Serialize};

use super::PseudoSecret;
use crate::tree::TreeId;

/// No real variable has an equals sign in its name.
const VARIABLE: &str = "caprock:transfers=";
const SAVING: &str = "saving its results";
const STOPPED: &str = "it was stopped before its results were stored: ";
const REFUSED: &str = "its results cannot be stored: ";

/// The files that a task gets before its command starts, and those that it leaves. They travel in
/// a variable of the main task's command, which the agent removes.
///
/// A framework can write such a variable too, so the caller has to know that the task is the job
/// runner's. For any other task, the masters refuse to resolve the variable, and the task fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transfers {
    /// The [owner](crate::account::owner) of all trees that the task reads and writes.
    pub owner: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workspace: Option<TreeId>,
    /// Whether the agent has to ask for the results of other jobs or of an earlier attempt.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_inputs: bool,
    /// The paths in the sandbox that are stored when the task has exited.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub results: Vec<String>,
    /// Whether the task succeeds although some of them are missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub are_results_optional: bool,
}

impl Transfers {
    /// Decodes a variable, and returns `None` for any other one.
    pub fn decode(variable: &Variable) -> Option<Self> {
        let reference = variable.secret.as_ref()?.reference.as_ref()?;
        Self::named(&reference.name).filter(|_| variable.name == VARIABLE)
    }

    /// Decodes the name of one of a task's references to secrets.
    pub fn named(reference: &str) -> Option<Self> {
        let PseudoSecret::Transfers(json) = PseudoSecret::named(reference)? else {
            return None;
        };
        serde_json::from_str(json).ok()
    }

    /// Returns the variable.
    pub fn encode(&self) -> Variable {
        let json = serde_json::json!(self).to_string();
        Variable {
            name: VARIABLE.to_owned(),
            r#type: Some(variable::Type::Secret as i32),
            secret: Some(PseudoSecret::Transfers(&json).encode()),
            value: None,
        }
    }
}

/// The message of a status update that repeats the state of a task whose command has exited, but
/// whose results are not stored yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Saving<'a> {
    /// Why the results wait in the sandbox, if they do.
    pub obstacle: Option<&'a str>,
}

impl<'a> Saving<'a> {
    /// Decodes a message, and returns `None` for any other one.
    pub fn parse(message: &'a str) -> Option<Self> {
        let obstacle = match message.strip_prefix(SAVING)? {
            "" => None,
            rest => Some(rest.strip_prefix(": ")?),
        };
        Some(Self { obstacle })
    }
}

impl fmt::Display for Saving<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SAVING)?;
        self.obstacle.map_or(Ok(()), |it| write!(f, ": {it}"))
    }
}

/// The end of the message of a terminal status, if the task's results are only in its sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsaved<'a> {
    /// The task was asked to stop while its results waited for this obstacle.
    Stopped(&'a str),
    /// Another attempt to store them would fail for the same cause.
    Refused(&'a str),
}

impl<'a> Unsaved<'a> {
    /// Finds it in a message.
    pub fn find(message: &'a str) -> Option<Self> {
        let after = |words: &str| message.split_once(words).map(|(_, rest)| rest);
        let stopped = after(STOPPED).map(Self::Stopped);
        stopped.or_else(|| after(REFUSED).map(Self::Refused))
    }
}

impl fmt::Display for Unsaved<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped(obstacle) => write!(f, "{STOPPED}{obstacle}"),
            Self::Refused(cause) => write!(f, "{REFUSED}{cause}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Digest;

    #[test]
    fn transfers_and_messages_are_read_as_they_were_written() {
        let transfers = Transfers {
            owner: "team:lab".to_owned(),
            workspace: Some(TreeId(Digest([7; 32]))),
            has_inputs: true,
            are_results_optional: true,
            results: vec!["out/a \"b\"".to_owned()],
        };
        assert_eq!(Transfers::decode(&transfers.encode()), Some(transfers));
        for obstacle in [None, Some("the store is full: clean a job")] {
            let saving = Saving { obstacle };
            assert_eq!(Saving::parse(&saving.to_string()), Some(saving));
        }
        assert_eq!(Saving::parse("saving its results twice"), None);
        for unsaved in [Unsaved::Stopped("full"), Unsaved::Refused("too large")] {
            assert_eq!(Unsaved::find(&format!("killed; {unsaved}")), Some(unsaved));
        }
    }
}
