//! Agent certificates, as recorded in the log. Each is logged before its agent receives it, and is
//! renewed at half its lifetime. An agent without a valid one is rejected until an operator gives
//! it a join token. Signing is not modelled, and its clocks are assumed to be correct.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::registry::{
    CertificateRecord, CreateJoinToken, IdentityRole, IssueCertificate, JoinTokenRecord,
    remove_agent::Removal,
};
use caprock_registry::Registry;

use crate::event::Event;
use crate::node::Node;
use crate::world::World;

/// A certificate, as its agent has it.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The agent's id.
    id: String,
    serial: Bytes,
    /// The expiry time, on the world's clock.
    ends: i64,
}

/// Returns whether the certificate is revoked in the log.
fn is_revoked(registry: &Registry, own: &Certificate) -> bool {
    let pki = registry.pki();
    let known = pki.certificate(IdentityRole::Agent, &own.id, &own.serial);
    known.is_some_and(|record| record.revoked_ms.is_some())
}

/// Returns whether an operator has marked the agent gone.
fn is_gone(registry: &Registry, id: &str) -> bool {
    let removed = registry.removed_agent(&AgentId::from(id));
    removed.is_some_and(|removed| removed.removal == Removal::Gone)
}

impl World {
    /// Returns the certificate for the agent's current ID.
    fn certificate(&self, agent: usize) -> Option<&Certificate> {
        let host = &self.agents[agent];
        let own = host.certificate.as_ref();
        own.filter(|own| own.id == host.id)
    }

    /// Returns whether members accept the agent's connections. A new agent uses a join token.
    pub fn is_admitted(&self, agent: usize) -> bool {
        self.certificate(agent)
            .is_none_or(|own| self.now < own.ends)
    }

    /// Checks periodically whether the agent's certificate is due for renewal.
    pub fn check_certificate_renewal(&mut self, agent: usize, life: u32) {
        if !self.agents[agent].process.lives(life) {
            return;
        }
        let lifetime = self.case.pace.certificate();
        self.after(lifetime / 8, Event::CheckCertificateRenewal { agent, life });
        let valid = self.certificate(agent).filter(|own| self.now < own.ends);
        let is_young = valid.is_some_and(|own| self.now < own.ends - lifetime / 2);
        let Some(leader) = self.quorum.leader else {
            return;
        };
        let reached = self.network.talk(Node::Agent(agent), Node::Member(leader));
        let registry = &self.members[leader].registry;
        let id = self.agents[agent].id.clone();
        let (renews, gone) = (valid.is_some(), is_gone(registry, &id));
        let revoked = valid.is_some_and(|own| is_revoked(registry, own));
        if gone && !renews {
            // Members reject the agent's connections, so it never learns that it was marked gone.
            // An operator wipes the machine instead.
            self.wipe_agent(agent);
            return self.end_agent(agent, "it was marked gone");
        }
        if id.is_empty() || is_young || gone || revoked || !reached {
            return;
        }
        let number = self.fresh();
        let token = if renews {
            String::new()
        } else {
            format!("token{number}")
        };
        if !renews {
            self.write_to_log(leader, create_token(&token, self.now + lifetime));
        }
        let record = CertificateRecord {
            serial: number.to_be_bytes().to_vec().into(),
            role: IdentityRole::Agent.into(),
            key_hash: id.clone().into(),
            id,
            issued_ms: self.now,
            ends_ms: self.now + lifetime,
            token,
            ..CertificateRecord::default()
        };
        let certificate = Some(record);
        let command = Command::IssueCertificate(IssueCertificate { certificate });
        self.write_to_log(leader, command);
    }

    /// Writes an entry from a leader's shell, bypassing its state machine. Like any entry, it may
    /// be lost with the leader.
    fn write_to_log(&mut self, leader: usize, command: Command) {
        let entry = caprock_registry::entry(Millis(self.now), command);
        self.append(leader, entry);
    }

    /// Delivers a logged certificate, if the agent is still running.
    pub fn hand_out(&mut self, record: &CertificateRecord) {
        let mut hosts = self.agents.iter_mut();
        if let Some(host) = hosts.find(|host| host.id == record.id && host.process.alive) {
            host.certificate = Some(Certificate {
                id: record.id.clone(),
                serial: record.serial.clone(),
                ends: record.ends_ms,
            });
        }
    }

    /// Checks the certificate of a working agent.
    pub fn check_certificate(&self, agent: usize, leader: usize) -> Result<()> {
        let id = &self.agents[agent].id;
        let own = self.certificate(agent);
        let own = own.with_context(|| format!("agent {agent}, {id}, has no certificate"))?;
        let revoked = is_revoked(&self.members[leader].registry, own);
        if revoked || own.ends <= self.now {
            let now = self.now;
            bail!("agent {agent} has {own:?} at {now}; revoked: {revoked}");
        }
        Ok(())
    }
}

/// Builds the command with which an operator creates a join token for one agent.
fn create_token(id: &str, ends_ms: i64) -> Command {
    let token = Some(JoinTokenRecord {
        id: id.to_owned(),
        secret_hash: Bytes::from_static(b"hash"),
        role: IdentityRole::Agent.into(),
        ends_ms,
        uses: 1,
        ..JoinTokenRecord::default()
    });
    Command::CreateJoinToken(CreateJoinToken { token })
}
