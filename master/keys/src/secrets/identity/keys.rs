//! The keys that sign tokens, and when each is used and published. Times are seconds since the Unix
//! epoch.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use caprock_auth::jwt::{KeySet, SigningKey};
use caprock_jobs::spec::Identity;
use serde::{Deserialize, Serialize};

/// How long a verifier may cache the key set.
pub const CACHE_SECONDS: u64 = 5 * 60;
/// A new key is published for this long before it signs, so that every cache has it by then.
const ANNOUNCED_FOR: u64 = 2 * CACHE_SECONDS;
/// The time from a rotation until the last token of the old key has expired, with a margin for the
/// clocks of masters.
const OLD_KEY_NEEDED_FOR: u64 = ANNOUNCED_FOR + Identity::TTL_MAX.0.0.unsigned_abs() / 1000 + 300;
const ROTATED_AFTER: u64 = 30 * 24 * 60 * 60;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Times {
    created: u64,
    signs_from: u64,
    /// Set once the key has a successor.
    valid_until: Option<u64>,
}

/// The stored form of a key.
#[derive(Serialize, Deserialize)]
struct Record {
    pkcs8: String,
    #[serde(flatten)]
    times: Times,
}

/// The signing keys, oldest first.
#[derive(Clone, Default)]
pub(super) struct SigningKeys(Vec<(SigningKey, Times)>);

impl SigningKeys {
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let records: Vec<Record> = serde_json::from_slice(bytes).ok()?;
        let keys = records.into_iter().map(|record| {
            let key = SigningKey::from_pkcs8(&STANDARD.decode(record.pkcs8).ok()?).ok()?;
            Some((key, record.times))
        });
        keys.collect::<Option<_>>().map(Self)
    }

    pub fn encode(&self) -> Vec<u8> {
        let records = self.0.iter().map(|(key, times)| Record {
            pkcs8: STANDARD.encode(key.pkcs8()),
            times: *times,
        });
        serde_json::to_vec(&records.collect::<Vec<_>>()).expect("all keys are strings")
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn valid(&self, now: u64) -> impl DoubleEndedIterator<Item = &(SigningKey, Times)> {
        let keys = self.0.iter();
        keys.filter(move |(_, times)| times.valid_until.is_none_or(|until| now < until))
    }

    /// Returns the key for new tokens.
    pub fn signing(&self, now: u64) -> Option<&SigningKey> {
        let started = self.valid(now).rfind(|(_, times)| times.signs_from <= now);
        started.or(self.0.last()).map(|(key, _)| key)
    }

    /// Returns the keys whose tokens are accepted.
    pub fn valid_keys(&self, now: u64) -> impl Iterator<Item = &SigningKey> {
        self.valid(now).map(|(key, _)| key)
    }

    /// Returns the keys that verify tokens.
    pub fn published(&self, now: u64) -> KeySet {
        KeySet::of(self.valid_keys(now))
    }

    /// Returns whether the newest key is old enough to be replaced.
    pub fn is_due(&self, now: u64) -> bool {
        let newest = self.0.last();
        newest.is_some_and(|(_, times)| now.saturating_sub(times.created) > ROTATED_AFTER)
    }

    /// Adds a key. The others stay valid while tokens need them, but for at most `keep_old`.
    pub fn rotate(&mut self, new: SigningKey, now: u64, keep_old: u64) {
        let end = now + keep_old.min(OLD_KEY_NEEDED_FOR);
        self.0.retain_mut(|(_, times)| {
            let until = times.valid_until.map_or(end, |until| until.min(end));
            times.valid_until = Some(until);
            now < until
        });
        let times = Times {
            created: now,
            signs_from: now + ANNOUNCED_FOR.min(keep_old / 4),
            valid_until: None,
        };
        self.0.push((new, times));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000;

    fn key() -> SigningKey {
        SigningKey::generate().unwrap()
    }

    /// Returns keys that were rotated at `START`, and the ID of the first one.
    fn rotated(keep_old: u64) -> (SigningKeys, String) {
        let mut keys = SigningKeys::default();
        keys.rotate(key(), START - 100, 0);
        let first = keys.signing(0).unwrap().id().to_owned();
        keys.rotate(key(), START, keep_old);
        (SigningKeys::decode(&keys.encode()).unwrap(), first)
    }

    fn is_published(keys: &SigningKeys, id: &str, now: u64) -> bool {
        let published = serde_json::to_string(&keys.published(now)).unwrap();
        assert!(!published.contains(r#""d":"#));
        published.contains(id)
    }

    #[test]
    fn key_is_published_before_its_first_token_and_until_its_last_expires() {
        let (mut keys, first) = rotated(u64::MAX);
        for _ in 0..2 {
            for now in (START..START + 2 * OLD_KEY_NEEDED_FOR).step_by(59) {
                let id = keys.signing(now).unwrap().id();
                assert!(id == first || now >= START + CACHE_SECONDS);
                assert!(is_published(&keys, id, START) && is_published(&keys, id, now + 3600));
            }
            assert!(!is_published(&keys, &first, START + OLD_KEY_NEEDED_FOR));
            keys.rotate(key(), START, u64::MAX);
        }
    }

    #[test]
    fn old_key_can_be_withdrawn_immediately() {
        let (keys, first) = rotated(0);
        assert!(!is_published(&keys, &first, START));
        // The second time is that of a master whose clock is behind.
        for now in [START, START - 10] {
            assert_ne!(keys.signing(now).unwrap().id(), first);
        }
    }

    #[test]
    fn rotation_is_due_after_a_month_and_drops_expired_keys() {
        let (mut keys, _) = rotated(u64::MAX);
        let later = START + ROTATED_AFTER + 1;
        assert!(keys.is_due(later) && !keys.is_due(later - 1));
        keys.rotate(key(), later, u64::MAX);
        assert!(keys.0.len() == 2 && !keys.is_due(later));
        assert!(!SigningKeys::default().is_due(later));
    }
}
