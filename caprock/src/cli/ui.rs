//! Flags of `caprock ui`.

use std::time::Duration;

use clap::Args;

use super::{Target, duration};
use crate::output::Format;

#[derive(Debug, Args)]
pub struct UiFlags {
    /// Port on 127.0.0.1 that the browser connects to [default: a free one]
    #[arg(long)]
    pub port: Option<u16>,
    /// Lifetime of the session, after which the command exits
    #[arg(long, default_value = "8hrs", value_parser = duration, value_name = "DURATION")]
    pub ttl: Duration,
    /// Print the login link without starting a browser
    #[arg(long)]
    pub no_open: bool,
    #[command(flatten)]
    pub target: Target,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}
