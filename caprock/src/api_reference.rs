//! Keeps the files current that are generated from the types of the API.

mod job_fields;
mod python_types;

use std::path::Path;

fn assert_current(file: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
        return std::fs::write(&path, generated).expect("the checkout is writable");
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|text| text == generated),
        "{file} is out of date: run CAPROCK_WRITE_DOCS=1 cargo test -p caprock reference"
    );
}

#[test]
fn openapi_description_is_up_to_date() {
    let description = format!("{:#}\n", caprock_master::openapi::description());
    assert_current("docs/reference/openapi.json", &description);
}

#[test]
fn job_schema_is_up_to_date() {
    let schema = format!("{:#}\n", caprock_job_file::json_schema());
    assert_current("docs/reference/job.schema.json", &schema);
}

#[test]
fn tables_of_job_fields_are_up_to_date() {
    let file = "docs/reference/jobs.md";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    let page = std::fs::read_to_string(path).expect("the page exists");
    let schema = caprock_job_file::json_schema();
    assert_current(file, &job_fields::with_tables(&page, &schema));
}

#[test]
fn python_types_are_up_to_date() {
    let module = python_types::module(&caprock_master::openapi::description());
    assert_current("python/src/caprock/job_types.py", &module);
}
