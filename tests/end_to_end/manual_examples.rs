//! Runs the manual's requests and its notebook as a member of a team, on a closed cluster.

use anyhow::{Context, Result};

use crate::secure_cluster::SecureCluster;
use crate::terminal::blocks;

/// The addresses and credentials that stand for the reader's, and those of the test.
const PLACEHOLDERS: [(&str, &str); 7] = [
    ("m1:5050", "${MASTERS%%,*}"),
    ("m1.example.com:5050", "${MASTERS%%,*}"),
    ("10.0.0.1:5050", "${MASTERS%%,*}"),
    ("localhost:5050", "${MASTERS%%,*}"),
    ("~/.config", "$XDG_CONFIG_HOME"),
    ("ca.pem", "master-1/tls/authorities.pem"),
    ("alice:secret", "ann:a"),
];

/// Returns a script with the lines of a page's code blocks that send requests, or prepare them.
fn requests(page: &str) -> Result<String> {
    let mut script = "set -e; export no_proxy='*'\n".to_owned();
    for (_, text) in blocks(page)? {
        let lines = text.lines().map(|it| it.trim().trim_start_matches("$ "));
        for line in lines.filter(|it| it.contains("curl ") || it.contains("MASTER")) {
            script += &format!("{line} || exit\n");
        }
    }
    let replace = |script: String, (shown, own): (&str, &str)| script.replace(shown, own);
    Ok(PLACEHOLDERS.into_iter().fold(script, replace))
}

#[tokio::test]
async fn requests_and_notebook_of_the_manual_work_for_a_member_of_a_team() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let script = r#"set -e
        caprock team create shop --users $ME && caprock team add shop bob
        caprock token create --role operator --name bob > bob.token
        caprock context set prod --masters $MASTERS && caprock context use prod
        caprock login --join-token-file bob.token
        caprock job submit --service --name web --cpus 0.1 --command 'exec sleep 999'
        caprock job submit --wait --name train --result model --command 'echo weights > model'
        mkdir project && echo code > project/main.py"#;
    cluster.output(script).await?;
    for (page, expected) in [
        ("docs/reference/jobs-api.md", "\"size\""),
        ("docs/operating/security.md", "\"frameworks\""),
        ("docs/operating/upgrading.md", ""),
        ("docs/internals/protocol.md", "members="),
    ] {
        cluster.prints(&requests(page)?, expected).await?;
    }
    let effects = "grep -q paths openapi.json && grep -q weights model && caprock job list";
    cluster.until(effects, "3 running").await;

    let blocks = blocks("docs/guides/projects.md")?;
    let mut lines = blocks.iter().flat_map(|(_, text)| text.lines());
    let submit = lines
        .find(|it| it.contains("jupyter"))
        .context("no notebook")?;
    let jupyter = "exec jupyter lab --port $PORT0 work";
    let shut_down = submit.replace(jupyter, "echo saved >> work/notes");
    cluster.output(&format!("{shut_down} --wait")).await?;
    let running = submit.replace(jupyter, "echo saved | tee -a work/notes; exec sleep 999");
    cluster
        .output(&format!("{running} --input-from notebook"))
        .await?;
    cluster.until("caprock job logs notebook", "saved").await;
    cluster.output("caprock job cancel notebook").await?;
    let finished = "caprock job list --name notebook --state cancelled | grep notebook";
    cluster.until(finished, "cancelled").await;
    let copy = "caprock job cp notebook work . && cat work/notes";
    cluster.prints(copy, "saved\nsaved\n").await
}
