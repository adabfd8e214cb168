//! Limits on the rate of frameworks' calls, in the format of Mesos' `--rate_limits` (Mesos:
//! docs/framework-rate-limiting.md).

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;

/// Without a `capacity`, a call is rejected if it would wait longer than this.
pub const DELAY_MAX: Duration = Duration::from_secs(60);
/// The lowest rate, which is about one call in eleven days.
const QPS_MIN: f64 = 1e-6;

/// Why a text does not describe rate limits.
#[derive(Debug, thiserror::Error)]
pub enum InvalidLimits {
    #[error(r#"{0}; expected JSON such as {{"limits": [{{"principal": "a", "qps": 50}}]}}"#)]
    Syntax(#[from] serde_json::Error),
    #[error("the principal '{0}' is listed twice: remove one entry")]
    Duplicate(String),
    #[error("the qps of {0} must be a positive number; omit it for no limit")]
    Rate(String),
    #[error("the capacity of {0} must be a whole number that is not negative")]
    Capacity(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    limits: Vec<Entry>,
    aggregate_default_qps: Option<Number>,
    aggregate_default_capacity: Option<Number>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    principal: String,
    qps: Option<Number>,
    capacity: Option<Number>,
}

/// The JSON form of protobuf allows numbers in quotes.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a qps or capacity is not a number")]
enum Number {
    Plain(f64),
    Quoted(String),
}

impl Number {
    fn value(&self) -> f64 {
        match self {
            Self::Plain(value) => *value,
            Self::Quoted(text) => text.trim().parse().unwrap_or(f64::NAN),
        }
    }
}

/// The limits of all frameworks. The default limits nobody.
#[derive(Clone, Debug, Default)]
pub struct RateLimits {
    /// A principal that is listed without a rate has no limit.
    listed: BTreeMap<Arc<str>, Option<Rate>>,
    /// All other frameworks share this one.
    aggregate: Option<Rate>,
}

/// One limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    pub interval: Duration,
    /// How long the last of the waiting calls may have to wait.
    pub delay_max: Duration,
}

impl Rate {
    fn new(
        of: &str,
        qps: Option<&Number>,
        capacity: Option<&Number>,
    ) -> Result<Option<Self>, InvalidLimits> {
        let Some(qps) = qps.map(Number::value) else {
            return Ok(None);
        };
        if !(QPS_MIN..f64::INFINITY).contains(&qps) {
            return Err(InvalidLimits::Rate(of.to_owned()));
        }
        let interval = Duration::from_secs_f64(1.0 / qps);
        let delay_max = match capacity.map(Number::value) {
            None => DELAY_MAX,
            Some(calls) if calls >= 0.0 && calls.fract() == 0.0 => {
                interval.saturating_mul(calls as u32)
            }
            Some(_) => return Err(InvalidLimits::Capacity(of.to_owned())),
        };
        Ok(Some(Self {
            interval,
            delay_max,
        }))
    }
}

impl RateLimits {
    /// Parses the JSON of `--rate-limits`.
    ///
    /// # Errors
    /// See [`InvalidLimits`].
    pub fn parse(text: &str) -> Result<Self, InvalidLimits> {
        let file: File = serde_json::from_str(text)?;
        let mut listed = BTreeMap::new();
        for entry in file.limits {
            let of = format!("'{}'", entry.principal);
            let rate = Rate::new(&of, entry.qps.as_ref(), entry.capacity.as_ref())?;
            if listed
                .insert(entry.principal.as_str().into(), rate)
                .is_some()
            {
                return Err(InvalidLimits::Duplicate(entry.principal));
            }
        }
        let aggregate = Rate::new(
            "the aggregate default",
            file.aggregate_default_qps.as_ref(),
            file.aggregate_default_capacity.as_ref(),
        )?;
        Ok(Self { listed, aggregate })
    }

    /// Returns the limit of a principal's frameworks, with the principal if it is listed.
    pub(crate) fn of(&self, principal: Option<&str>) -> Option<(Option<Arc<str>>, Rate)> {
        match principal.and_then(|name| self.listed.get_key_value(name)) {
            Some((name, rate)) => rate.map(|rate| (Some(Arc::clone(name)), rate)),
            None => self.aggregate.map(|rate| (None, rate)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_cause() {
        for (entries, cause) in [
            (r#"{"principal": "a"}, {"principal": "a"}"#, "twice"),
            (r#"{"principal": "a", "qps": 0}"#, "qps of 'a'"),
            (r#"{"principal": "a", "qps": 1e-300}"#, "qps of 'a'"),
            (r#"{"principal": "a", "qps": "fast"}"#, "qps of 'a'"),
            (
                r#"{"principal": "a", "qps": 1, "capacity": -1}"#,
                "capacity of",
            ),
            (r#"{"principal": "a", "qsp": 1}"#, "unknown field `qsp`"),
            (r#"{"qps": 1}"#, "missing field `principal`"),
        ] {
            let error = RateLimits::parse(&format!(r#"{{"limits": [{entries}]}}"#)).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
