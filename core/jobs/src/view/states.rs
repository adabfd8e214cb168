//! The kinds and states that the API writes as strings. A value that only a later release knows
//! keeps its text, so that an older CLI shows it and passes it on.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize, Serializer};

use crate::spec::Spec;

macro_rules! open_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[serde(from = "String")]
        pub enum $name {
            $($variant,)+
            Other(String),
        }

        impl $name {
            /// Returns its spelling in the API.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $text,)+
                    Self::Other(text) => text,
                }
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                match text.as_str() {
                    $($text => Self::$variant,)+
                    _ => Self::Other(text),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.pad(self.as_str())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(generator: &mut SchemaGenerator) -> Schema {
                String::json_schema(generator)
            }
        }
    };
}

open_enum! {
    /// Whether a job runs to completion, keeps running, or starts other jobs.
    JobKind {
        Batch = "batch",
        Service = "service",
        Scheduled = "scheduled",
    }
}

impl JobKind {
    pub fn of(spec: &Spec) -> Self {
        match (&spec.service, &spec.schedule) {
            (Some(_), _) => Self::Service,
            (None, Some(_)) => Self::Scheduled,
            (None, None) => Self::Batch,
        }
    }
}

open_enum! {
    /// The state of a run's live task, or else its outcome.
    RunState {
        Waiting = "waiting",
        Starting = "starting",
        Running = "running",
        Stopping = "stopping",
        Unreachable = "unreachable",
        Succeeded = "succeeded",
        Failed = "failed",
        Cancelled = "cancelled",
    }
}

open_enum! {
    /// What has become of a version of a service.
    VersionState {
        Current = "current",
        Deployed = "deployed",
        RolledBack = "rolled back",
        Superseded = "superseded",
    }
}

open_enum! {
    /// The last state of an attempt's task, as Mesos names it.
    AttemptState {
        Finished = "TASK_FINISHED",
        Failed = "TASK_FAILED",
        Killed = "TASK_KILLED",
        Error = "TASK_ERROR",
        Lost = "TASK_LOST",
        Dropped = "TASK_DROPPED",
        Unreachable = "TASK_UNREACHABLE",
        Gone = "TASK_GONE",
        GoneByOperator = "TASK_GONE_BY_OPERATOR",
        Unknown = "TASK_UNKNOWN",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn known_and_unknown_values_keep_their_text() {
        let texts = json!(["rolled back", "archived"]);
        let states = Vec::<VersionState>::deserialize(&texts).unwrap();
        let unknown = VersionState::Other("archived".to_owned());
        assert_eq!(states, [VersionState::RolledBack, unknown]);
        assert_eq!(json!(states), texts);
    }
}
