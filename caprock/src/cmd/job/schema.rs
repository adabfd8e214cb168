//! `caprock job schema`: prints the JSON Schema of job files.

use std::process::ExitCode;

use super::file;
use crate::output;

pub fn run() -> anyhow::Result<ExitCode> {
    output::print_one(&file::json_schema())?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::file;

    #[test]
    fn schema_reference_is_up_to_date() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/job.schema.json");
        let schema = format!("{:#}\n", file::json_schema());
        if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
            std::fs::write(&path, &schema).unwrap();
        }
        assert!(
            std::fs::read_to_string(&path).unwrap_or_default() == schema,
            "docs/reference/job.schema.json is out of date; regenerate it with \
             CAPROCK_WRITE_DOCS=1 cargo test -p caprock reference"
        );
    }
}
