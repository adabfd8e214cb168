//! The cluster's CA is replaced, and with it the certificate of every process.

use anyhow::Result;

use crate::security;
use crate::world::World;

const KIND: &str = "rotate-ca";

/// Starts the rotation. The certificates change during the faults that follow.
pub async fn rotate(world: &World) -> Result<()> {
    let fault = world.begin(KIND, "a new CA");
    security::command(world, &["cert", "rotate-ca"]).await?;
    security::log_in(world).await?;
    world.end(fault, KIND);
    Ok(())
}
