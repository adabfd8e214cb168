//! Carries an omitted `count` from a job file to the leader, which alone knows the current number.
//!
//! Serde cannot relate two fields, so the derived code of [`Spec`] reads and writes [`ABSENT`] for
//! a missing `count`. The wrappers here keep that value from all other code.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::fields::{Form, Number};
use super::{COUNT_MAX, Spec};

const ABSENT: u32 = u32::MAX;

/// Whether a field was omitted. Like any other spelling, it does not make two definitions differ.
#[derive(Clone, Copy, Debug, Default)]
pub struct Omitted(pub bool);

impl PartialEq for Omitted {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Spec {
    /// Returns whether this update of a service leaves the number of instances as it is.
    pub fn keeps_count(&self) -> bool {
        self.omits_count() || self.service.as_ref().is_some_and(|it| it.keep_count)
    }

    fn omits_count(&self) -> bool {
        self.count_omitted.0 && self.count == 1 && self.service.is_some()
    }
}

pub(super) fn absent() -> u32 {
    ABSENT
}

pub(super) fn is_absent(count: &u32) -> bool {
    *count == ABSENT
}

pub(super) fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match Number::<u32>::deserialize(deserializer)? {
        ABSENT => Err(Error::custom(format!(
            "a count of {ABSENT} exceeds the limit of {COUNT_MAX}"
        ))),
        count => Ok(count),
    }
}

impl<'de> Deserialize<'de> for Spec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // This is the inherent function that `remote = "Self"` derives.
        let mut spec = Self::deserialize(deserializer)?;
        if spec.count == ABSENT {
            spec.count = 1;
            spec.count_omitted = Omitted(true);
        }
        Ok(spec)
    }
}

impl Serialize for Spec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.omits_count() {
            Self::serialize(&self.with_count(ABSENT), serializer)
        } else {
            Self::serialize(self, serializer)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn only_a_service_without_a_count_is_written_without_one() {
        for (mut job, written) in [
            (json!({"service": true}), Value::Null),
            (json!({"service": true, "count": 1}), json!(1)),
            (json!({}), json!(1)),
        ] {
            (job["name"], job["command"]) = ("a".into(), "b".into());
            let spec = crate::read(job).unwrap().0;
            assert_eq!((spec.count, spec.keeps_count()), (1, written.is_null()));
            assert_eq!(json!(spec)["count"], written);
        }
        let largest = json!({"name": "a", "command": "b", "count": u32::MAX});
        assert!(crate::read(largest).is_err());
    }
}
