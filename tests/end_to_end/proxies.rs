//! Runs the manual's configurations of HAProxy and nginx in front of a cluster with TLS and logins.

use anyhow::{Context, Result};
use caprock_local_cluster::{Process, Spec};
use caprock_tests::cluster::free_ports;

use crate::secure_cluster::SecureCluster;
use crate::terminal::blocks;

/// Zeros form a single chunk, which exceeds nginx's default limit.
const SUBMIT: &str = r#"
mkdir $NAME && { echo $NAME; head -c 1200000 /dev/zero; } > $NAME/data &&
caprock job submit $AT --name $NAME --user $ME --cpus 0.1 --workspace $NAME --command 'sleep 600'
"#;

/// The input of `cat` ends only after its echo has arrived, so neither direction may be buffered.
const USE: &str = r#"
set -e
caprock job cp $AT $NAME data $NAME.copy
cmp $NAME/data $NAME.copy
mkfifo $NAME.pipe
{ echo typed; head -1 $NAME.pipe > $NAME.echo; } |
  caprock task exec $AT -i $NAME -- cat > $NAME.pipe
grep typed $NAME.echo
"#;

async fn run_job(cluster: &SecureCluster, name: &str, at: &str) -> Result<()> {
    let script = |commands: &str| format!("NAME={name} AT='{at}'\n{commands}");
    let list = script("caprock agent list $AT");
    cluster.until(&list, "node-a").await;
    cluster.output(&script(SUBMIT)).await?;
    let is_running = script("caprock task exec $AT $NAME -- echo running");
    cluster.until(&is_running, "running").await;
    cluster.prints(&script(USE), "typed").await
}

/// Returns a configuration of the manual with the addresses and the files of this test.
fn configuration(program: &str, cluster: &SecureCluster, port: u16) -> Result<String> {
    let mut blocks = blocks("docs/operating/proxies.md")?.into_iter();
    let block = blocks.find(|(language, _)| language == program);
    let mut text = block.context("a configuration")?.1;
    for (number, master) in (1..).zip(&cluster.masters) {
        text = text.replace(&format!("10.0.0.{number}:5050"), &master.address());
    }
    Ok(text
        .replace("caprock.example.com", "localhost")
        .replace("/etc/nginx/", "")
        .replace("bind :443", &format!("bind 127.0.0.1:{port}"))
        .replace("listen 443", &format!("listen 127.0.0.1:{port}")))
}

fn start(cluster: &SecureCluster, program: &str, text: &str, flags: &[&str]) -> Result<Process> {
    let file = cluster.path(&format!("{program}.conf"));
    std::fs::write(&file, text)?;
    let spec = Spec {
        name: program.to_owned(),
        program: format!("/usr/sbin/{program}").into(),
        arguments: Vec::new(),
        environment: Vec::new(),
        log: cluster.path(&format!("{program}.log")),
        own_group: false,
    };
    spec.args(flags).args([file.display()]).start()
}

/// Puts a file of `conf.d` into a main configuration that needs no privileges.
fn start_nginx(cluster: &SecureCluster, site: &str) -> Result<Process> {
    let directory = cluster.dir.path().display().to_string();
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = kinds
        .map(|it| format!("{it}_temp_path nginx.tmp;"))
        .concat();
    let text = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}\n\
         http {{ access_log off; {paths}\n{site}}}"
    );
    let flags = ["-e", "stderr", "-p", &directory, "-c"];
    start(cluster, "nginx", &text, &flags)
}

#[tokio::test]
async fn uploads_downloads_and_commands_pass_the_proxies_of_the_manual() -> Result<()> {
    let mut cluster = SecureCluster::start("127.0.0.1", &["node-a"], &[]).await?;
    let files = "cp master-1/tls/authorities.pem ca.pem && \
                 openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                 -subj /CN=localhost -addext subjectAltName=DNS:localhost \
                 -addext basicConstraints=CA:FALSE -out site.pem -keyout site.key";
    cluster.output(files).await?;
    let ports = free_ports(3)?;
    let text = configuration("haproxy", &cluster, ports[0])?;
    let _haproxy = start(&cluster, "haproxy", &text, &["-db", "-f"])?;
    // A second server has nginx's default limit.
    let site = configuration("nginx", &cluster, ports[1])?;
    let limited = configuration("nginx", &cluster, ports[2])?
        .replace("upstream caprock", "upstream unused")
        .replace("client_max_body_size 0;", "");
    let _nginx = start_nginx(&cluster, &(site + &limited))?;

    let login = format!(
        "caprock token create --role operator --name ann > ann.token && \
         caprock context set haproxy --masters localhost:{} && \
         caprock login --context haproxy --join-token-file ann.token",
        ports[0]
    );
    cluster.until(&login, "ann").await;
    let password = "--principal ann --secret-file ann.secret --identity none --ca-file site.pem";
    let nginx = |place: usize| format!("--masters localhost:{} {password}", ports[place]);
    let through_nginx = nginx(1);
    tokio::try_join!(
        Box::pin(run_job(&cluster, "haproxy", "--context haproxy")),
        Box::pin(run_job(&cluster, "nginx", &through_nginx)),
    )?;
    let submit = format!("NAME=large AT='{}'{SUBMIT}", nginx(2));
    cluster.fails(&submit, "client_max_body_size").await?;

    cluster.masters.clear();
    let list = format!("caprock job list {through_nginx} --timeout 1secs");
    cluster.fails(&list, "a proxy answered 502").await
}
