//! The commands for large arrays and for many jobs.

use anyhow::Result;
use caprock_tests::Cluster;

use crate::cli::caprock;
use crate::jobs::job;

#[tokio::test]
async fn only_the_table_of_a_large_array_is_shortened() -> Result<()> {
    let cluster = Cluster::start(1, 0).await?;
    job(&cluster, &["submit", "--command=true", "--count=300"]);
    let masters = format!("--masters={}", cluster.addresses());
    let table = |flags: &[&str]| {
        let arguments = [&["job", "status", "1", masters.as_str()][..], flags].concat();
        String::from_utf8(caprock(&arguments).stdout)
    };
    let short = table(&[])?;
    assert!(short.contains("50 of 300 tasks are shown"), "{short}");
    assert!(table(&["--all"])?.lines().count() > 300);
    assert_eq!(job(&cluster, &["status", "1"])["runs"][299]["index"], 299);
    Ok(())
}
