//! `/console/job-file`: reads a job file with the parser of `caprock job submit`.

use caprock_http::reply;
use caprock_jobs::Spec;
use serde::{Deserialize, Serialize};

use super::Built;
use crate::job_file;

/// Parsing takes CPU time from a master. The CLI reads larger files.
const BYTES_MAX: usize = 512 * 1024;

#[derive(Deserialize)]
struct File {
    text: String,
    /// The user of the jobs that name none.
    user: String,
}

#[derive(Serialize)]
pub(super) struct Converted {
    jobs: Vec<Spec>,
}

pub(super) fn convert(body: &[u8]) -> Built<Converted> {
    if body.len() > BYTES_MAX {
        let text = "The console reads job files of up to 512 KiB: use 'caprock job submit'";
        return Err(Box::new(reply::bad_request(text)));
    }
    let File { text, user } = serde_json::from_slice(body).map_err(|error| {
        reply::bad_request(format!(
            r#"Expecting {{"text": ..., "user": ...}}: {error}"#
        ))
    })?;
    let jobs = job_file::parse(&text, &user);
    let jobs = jobs.map_err(|error| reply::bad_request(format!("Job file{error}")))?;
    Ok(Converted { jobs })
}
