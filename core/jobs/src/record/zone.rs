//! The stored rules of a time zone.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Serialize};

use crate::spec::zones::{Release, ZoneRules};

#[derive(Debug, Serialize, Deserialize)]
struct ZoneRecord {
    release: String,
    /// The TZif file in Base64.
    file: String,
}

impl ZoneRules {
    pub fn encode(&self) -> Vec<u8> {
        let record = ZoneRecord {
            release: self.release.as_str().to_owned(),
            file: STANDARD.encode(&self.file),
        };
        serde_json::to_vec(&record).expect("a record of two strings is valid JSON")
    }

    pub fn decode(name: &str, bytes: &[u8]) -> serde_json::Result<Self> {
        let record: ZoneRecord = serde_json::from_slice(bytes)?;
        let file = STANDARD
            .decode(record.file)
            .map_err(serde_json::Error::custom)?;
        let release = Release::parse(&record.release);
        let rules = release.and_then(|release| Self::parse(name, release, &file));
        rules.ok_or_else(|| serde_json::Error::custom("invalid rules of a time zone"))
    }
}
