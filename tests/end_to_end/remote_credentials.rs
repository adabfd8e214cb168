//! What the CLI sends to another machine when it knows no CA.

use std::time::Duration;

use anyhow::Result;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::own_machines::{Machines, on_own_machines, shell};

const TLS_HANDSHAKE: u8 = 0x16;

#[test]
fn password_goes_to_another_machine_only_over_tls() -> Result<()> {
    let test = "remote_credentials::password_goes_to_another_machine_only_over_tls";
    on_own_machines(test, async {
        let machines = Machines::new(&["laptop"])?;
        shell("ip addr add 10.7.0.99/24 dev hub")?;
        let (identity, secret) = (machines.disk("identity"), machines.disk("secret"));
        std::fs::write(&secret, "password")?;
        let secret = format!("--secret-file={}", secret.display());
        // The first is an HTTP request, and the second a gRPC call.
        for verb in [["job", "list"], ["quorum", "status"]] {
            let listener = TcpListener::bind("10.7.0.99:0").await?;
            let masters = format!("--masters={}", listener.local_addr()?);
            let flags = [&masters, "--principal=ann", &secret, "--timeout=1s"];
            let command = machines.ask("laptop", &identity, &[&verb[..], &flags].concat());
            let mut command = std::pin::pin!(command);
            let mut connections = 0;
            let ended = loop {
                tokio::select! {
                    ended = &mut command => break ended?,
                    accepted = listener.accept() => {
                        let mut stream = accepted?.0;
                        let first = tokio::time::timeout(Duration::from_secs(30), stream.read_u8());
                        // A cancelled attempt sends nothing.
                        if let Ok(byte) = first.await? {
                            assert_eq!(byte, TLS_HANDSHAKE, "{verb:?}");
                            connections += 1;
                        }
                    }
                }
            };
            assert!(connections > 0 && !ended.success, "{}", ended.stderr);
        }
        Ok(())
    })
}
