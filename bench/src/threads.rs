//! Separate runtimes for the parts that stand in for other machines, so that their tasks do not
//! queue behind each other.

use std::io;

use tokio::runtime::{Handle, Runtime};

/// A runtime that can be dropped from within an asynchronous task.
#[derive(Debug)]
pub struct Threads {
    pub handle: Handle,
    runtime: Option<Runtime>,
}

impl Threads {
    pub fn start() -> io::Result<Self> {
        let runtime = caprock_process::threads::runtime()?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
