//! Administrators keep their access: beside an ACL file, after a revocation, and across a new CA.

use anyhow::{Result, ensure};

use crate::secure_cluster::SecureCluster;

const ON_MASTER: &str = "caprock login --data-dir master-2";

#[tokio::test]
async fn one_command_on_a_master_makes_an_administrator() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    // The agent also applies the administrators beside a file.
    let script = r#"caprock settings set acls '{"permissive": false}' &&
        caprock job submit --wait --name kept --command 'echo still mine' >/dev/null &&
        caprock job logs kept"#;
    cluster.prints(script, "still mine").await?;

    let script = "caprock settings unset administrators && cp -r config/caprock/contexts/test lost";
    cluster.output(script).await?;
    let refused = "! caprock token create --role agent 2>&1";
    cluster.until(refused, "caprock login --admin").await;
    let script = format!("{ON_MASTER} --name admin");
    cluster.prints(&script, "with --admin").await?;
    cluster.output(refused).await?;

    let script = "caprock cert revoke operator/admin --identity master-1/tls";
    cluster.output(script).await?;
    let rescue = format!("{ON_MASTER} --name admin --admin");
    cluster.prints(&rescue, "is an administrator").await?;
    let audit = "caprock cluster audit --what setting --who master-2";
    cluster.until(audit, "added admin to administrators").await;
    let lost = "! caprock whoami --identity lost --timeout 1s 2>&1";
    cluster.until(lost, "revoked").await;
    cluster
        .fails("caprock login --identity lost", "cannot renew")
        .await?;
    let tokens = cluster.output("caprock token list").await?;
    ensure!(!tokens.contains("master-2"), "{tokens}");

    // Only a master's certificate appoints, also if it is given as with an external PKI.
    let appoint = |holder: &str| {
        format!(
            "caprock login --admin --name ann --identity none --master-cert {holder}/identity.pem \
             --master-key {holder}/identity.pem --ca-file master-1/tls/authorities.pem"
        )
    };
    let script = appoint("config/caprock/contexts/test");
    cluster.fails(&script, "cannot make 'ann'").await?;
    cluster.fails("caprock settings show $ANN", "ann").await?;
    cluster.output(&appoint("master-3/tls")).await?;
    cluster
        .until("caprock settings show $ANN", "admin,ann")
        .await;
    Ok(())
}

#[tokio::test]
async fn logins_renew_themselves_across_a_rotation_and_end_as_a_whole() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &["--operators=ann"]).await?;
    let script = "set -e; for machine in desk laptop; do
        caprock token create --role operator --name bob > bob.token
        caprock login --identity $machine --join-token-file bob.token; done; cp -r desk copy";
    cluster.output(script).await?;
    // The log revision rises when the leader has heard from every master.
    let renew = "caprock login --identity desk && ! cmp desk/identity.pem copy/identity.pem";
    cluster.until(renew, "operator bob").await;
    cluster.output("caprock logout --identity desk").await?;
    let script = "! caprock whoami --identity copy --timeout 1s 2>&1";
    cluster.until(script, "revoked").await;

    let script = format!(
        "{ON_MASTER} --name bob --identity idle && cp laptop/identity.pem before && \
         caprock login --principal ann --secret-file ann.secret --identity password --authority \
         $(caprock cert list --authorities | awk '$2 == \"signs\" {{ print $1 }}')"
    );
    cluster.output(&script).await?;
    let script = "caprock login --identity password";
    cluster.fails(script, "not from a password").await?;
    cluster.output("caprock cert rotate-ca").await?;
    let warning = "ends when the previous CA is retired";
    cluster
        .until("caprock whoami --identity password", warning)
        .await;
    cluster.output("caprock logout --identity password").await?;

    // Concurrent commands renew one login, and the old CA waits for the other of the same name.
    let script = "for _ in 1 2 3 4; do caprock whoami --identity laptop >/dev/null || \
                  echo failed >> failures & done; wait; ! cmp laptop/identity.pem before";
    cluster.until(script, "differ").await;
    ensure!(!cluster.path("failures").exists());
    let count = "echo $(caprock cert list --authorities | grep -c -e signs -e old) CAs";
    cluster.prints(count, "2 CAs").await?;
    cluster
        .prints("caprock whoami --identity idle", "bob")
        .await?;
    cluster.until(count, "1 CAs").await;
    for machine in ["idle", "laptop"] {
        let script = format!("caprock whoami --identity {machine}");
        cluster.prints(&script, "bob").await?;
    }
    cluster
        .prints("caprock logout --identity laptop", "logged out")
        .await
}
