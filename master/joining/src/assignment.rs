//! The file in which a master keeps its request to join, and then the leader's answer.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use caprock_master_state::config::{MasterConfig, MemberId, Quorum};
use caprock_process::atomic_file::{self, Survives};
use serde::{Deserialize, Serialize};

const FILE: &str = "joined.json";

/// One use of a join token.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    /// The ID of the token.
    pub token: String,
    /// A random value that is stored before the first request. It lets this disk, and no other,
    /// repeat the request and get the same ID.
    pub claim: String,
    pub assignment: Option<Assignment>,
    /// The previous ID of this machine, if it has returned after an eviction instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted: Option<MemberId>,
    /// Whether this member has yet to be ready for the first time. One that an older release has
    /// set up lacks the field, and counts as having been ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
}

/// What the leader has decided about this master.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub id: MemberId,
    pub address: String,
    /// The `--listen` for which `address` was chosen.
    pub listen: SocketAddr,
    /// The voters at that time, through which this master finds the leader until it has the log.
    pub voters: Quorum,
}

impl Attempt {
    pub fn load(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        let failure = || format!("cannot read {}", path.display());
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(failure),
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) => Err(error).with_context(failure),
        }
    }

    pub fn store(&self, data_dir: &Path) -> anyhow::Result<()> {
        let path = data_dir.join(FILE);
        let bytes = serde_json::to_vec_pretty(self)?;
        std::fs::create_dir_all(data_dir)
            .and_then(|()| atomic_file::replace(&path, &bytes, Survives::PowerFailure))
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

impl Assignment {
    /// Gives a configuration what `--id` and `--quorum` would have said. A flag that names another
    /// address wins, so that the master can move.
    pub fn apply_to(&self, config: &mut MasterConfig) {
        config.id = self.id;
        if config.listen == self.listen {
            let own = config.quorum.entry(self.id);
            own.or_insert_with(|| self.address.clone());
        }
        let own = config.advertised_address();
        // Other new masters are not in this list, so no two of them ever agree on a first quorum
        // and form a cluster of their own.
        for (id, address) in &self.voters {
            config.quorum.entry(*id).or_insert_with(|| address.clone());
        }
        // `--quorum` may still list this address under the ID of the member that was replaced.
        config.quorum.retain(|_, address| *address != own);
        config.quorum.insert(self.id, own);
    }
}
