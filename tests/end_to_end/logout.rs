//! `caprock logout` ends and deletes every kind of stored login, and nothing that the user has
//! supplied.

use anyhow::Result;

use crate::secure_cluster::SecureCluster;

const KEPT: &str = "can still authenticate with the certificate";

#[tokio::test]
async fn logout_deletes_stored_logins_and_keeps_supplied_credentials() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &[]).await?;
    let script = "caprock token create --role operator > bob.token && \
                  caprock login --identity bob --join-token-file bob.token --name bob";
    cluster.prints(script, "bob").await?;
    for (script, expected) in [
        ("cp -r bob copy && caprock logout --identity copy", KEPT),
        ("caprock whoami --identity copy", "bob"),
        ("caprock logout --identity master-1/tls", KEPT),
        ("ls master-1/tls", "identity.pem"),
        // Another user of the machine has only been given the directory.
        (
            "export XDG_CONFIG_HOME=$PWD/other; caprock logout --identity bob",
            KEPT,
        ),
        (
            "caprock logout --identity none --client-cert copy/identity.pem",
            KEPT,
        ),
        ("caprock logout $ANN && ls ann.secret", "password of 'ann'"),
        ("caprock logout --identity ./bob/", "logged out"),
        ("caprock logout --identity bob", "no stored login"),
        // The login of a provider is deleted even if it is damaged.
        (
            "echo '{' > copy/login.json && caprock logout --identity copy -o json",
            "copy/login.json",
        ),
        ("[ ! -e copy/login.json ] && ls copy", "identity.pem"),
        (
            "mkdir foreign && cp copy/authorities.pem foreign/identity.pem && \
             caprock logout --identity foreign",
            KEPT,
        ),
        // A certificate that has replaced the one of a login is not that login.
        (
            "caprock login --identity bob --data-dir master-1 --name eve && \
             cp copy/identity.pem bob && caprock logout --identity bob",
            KEPT,
        ),
        ("caprock whoami", "admin"),
        (
            "export CAPROCK_TOKEN=given; caprock logout",
            "the token from CAPROCK_TOKEN",
        ),
    ] {
        cluster.prints(script, expected).await?;
    }
    cluster.fails("caprock job list", "not logged in").await?;
    let script = "caprock login --data-dir master-1 --name admin && caprock whoami";
    cluster.prints(script, "principal").await
}

#[tokio::test]
async fn logout_ends_the_copies_of_a_login_and_no_other_login() -> Result<()> {
    let cluster = SecureCluster::start("127.0.0.1", &[], &["--operators=ann"]).await?;
    let log_in = |name: &str| {
        format!(
            "caprock login --principal ann --secret-file ann.secret --identity {name} \
             --authority $(openssl x509 -in master-1/tls/authorities.pem -outform der | \
             sha256sum | cut -c -64)"
        )
    };
    // A new cluster replaces its first CA.
    let has_one_ca = "[ $(grep -c BEGIN master-1/tls/authorities.pem) = 1 ]";
    for name in ["first", "second"] {
        let script = format!("{has_one_ca} && {}", log_in(name));
        cluster.until(&script, "logged in").await;
    }
    let script = "cp -r first copy && caprock logout --identity first";
    cluster.prints(script, "logged out").await?;
    caprock_tests::eventually("the refusal of the copy", async || {
        cluster
            .fails(
                "caprock whoami --identity copy --timeout 2s",
                "it was revoked",
            )
            .await
    })
    .await;
    let script = format!(
        "caprock logout --identity second && {} && caprock whoami --identity third",
        log_in("third")
    );
    cluster.prints(&script, "principal").await
}
