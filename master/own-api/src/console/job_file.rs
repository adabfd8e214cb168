//! `/console/job-file`: reads a job file with the parser of `caprock job submit`.

use caprock_http::reply;
use caprock_job_file as job_file;
use caprock_jobs::Spec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Built;
use crate::api::Body;

/// Parsing takes CPU time from a master. The CLI reads larger files.
const BYTES_MAX: usize = 512 * 1024;

#[derive(Deserialize, JsonSchema)]
pub(crate) struct File {
    text: String,
    /// The user of the jobs that name none.
    user: String,
}

#[derive(Serialize)]
pub(super) struct Converted {
    jobs: Vec<Spec>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) fn convert(body: &Body<File>) -> Built<Converted> {
    if body.bytes().len() > BYTES_MAX {
        let text = "The console reads job files of up to 512 KiB: use 'caprock job submit'";
        return Err(Box::new(reply::bad_request(text)));
    }
    let File { text, user } = body.expecting(r#"{"text": ..., "user": ...}"#)?;
    let parsed = job_file::parse_text(&text, &user);
    let parsed = parsed.map_err(|error| reply::bad_request(format!("Job file{error}")))?;
    let warnings = parsed.warnings.iter().map(|it| format!("Job file{it}"));
    Ok(Converted {
        jobs: parsed.specs,
        warnings: warnings.collect(),
    })
}
