//! The work that the old release leaves in progress during an upgrade: a gang that runs until the
//! end, and the eviction of the first round, whose victims exit only under a new leader.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{NAME, RETRY, Rounds};
use crate::history::Fact;
use crate::world::World;

pub(super) const GANG: &str = "lasting-gang";
pub(super) const GANG_SIZE: usize = 2;
/// Longer than the victims are held.
pub(super) const GRACE: &str = "10mins";
const START: Duration = Duration::from_secs(120);

/// A point of the upgrade. Tasks report and await it through a file.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Evicting,
    NewLeader,
    Complete,
}

impl Stage {
    fn file(self, world: &World) -> PathBuf {
        world.settings.dir.join(format!("upgrade-{self:?}"))
    }

    fn wait_command(self, world: &World) -> String {
        let file = self.file(world);
        format!("until [ -e {} ]; do sleep 0.5; done", file.display())
    }

    fn reach(self, world: &World) -> Result<()> {
        let file = self.file(world);
        std::fs::write(&file, "").with_context(|| format!("cannot create {}", file.display()))
    }
}

impl Rounds {
    /// Starts the gang that runs throughout the upgrade, on the ordinary agents.
    pub(super) async fn start_lasting_gang(&mut self) -> Value {
        let wait = Stage::Complete.wait_command(&self.jobs.world);
        let mut spec = self.recorded_spec(GANG, GANG_SIZE, &wait);
        spec["gang"] = json!(true);
        self.submit_and_await_start(GANG, GANG_SIZE, &spec).await;
        spec
    }
}

/// Returns the commands with which a victim delays its exit until a new leader is in office.
pub(super) fn delayed_exit(world: &World) -> String {
    let (evicting, wait) = (
        Stage::Evicting.file(world),
        Stage::NewLeader.wait_command(world),
    );
    format!("touch {}; {wait}; exit 1", evicting.display())
}

/// Waits until the old release runs the gang and has begun the eviction.
pub async fn await_eviction(world: &World) -> Result<()> {
    let started = Instant::now();
    while world.settings.jobs && !Stage::Evicting.file(world).exists() {
        ensure!(
            started.elapsed() < START,
            "the old release has not begun an eviction"
        );
        tokio::time::sleep(RETRY).await;
    }
    Ok(())
}

/// Lets the victims exit, so that the new leader has to complete the eviction.
pub fn release_victims(world: &World) -> Result<()> {
    count(world, "evictions in progress under both releases");
    Stage::NewLeader.reach(world)
}

/// Lets the gang finish. It is not preemptible, so a second attempt breaks a promise.
pub fn release_gang(world: &World) -> Result<()> {
    count(world, "gangs running throughout the upgrade");
    Stage::Complete.reach(world)
}

fn count(world: &World, what: &str) {
    let (what, count) = (what.to_owned(), u64::from(world.settings.jobs));
    world.history.fact(NAME, Fact::Count { what, count });
}
