//! Sets, deletes and re-encrypts secrets.

use caprock_proto::caprock::registry::{DeleteSecret, PutSecret, ResealSecrets, SecretRecord};

use super::Moment;
use crate::Registry;
use crate::outcome::{Outcome, Rejection};

pub(super) fn put(
    registry: &mut Registry,
    moment: Moment,
    put: &PutSecret,
) -> Result<Outcome, Rejection> {
    let secret = put.secret.as_ref().filter(|it| !it.name.is_empty());
    let secret = secret.ok_or_else(|| Rejection::Malformed("secret without a name".to_owned()))?;
    let version = registry.secret(&secret.name).map_or(0, |it| it.version);
    registry.put_secret(&SecretRecord {
        version: version + 1,
        index: moment.index,
        ..secret.clone()
    });
    Ok(Outcome::Applied)
}

pub(super) fn delete(registry: &mut Registry, delete: &DeleteSecret) -> Result<Outcome, Rejection> {
    match registry.remove_secret(&delete.name) {
        true => Ok(Outcome::Applied),
        false => Err(Rejection::UnknownSecret(delete.name.clone())),
    }
}

pub(super) fn reseal(registry: &mut Registry, moment: Moment, reseal: &ResealSecrets) -> Outcome {
    for new in &reseal.secrets {
        let unchanged = registry
            .secret(&new.name)
            .filter(|it| it.index == new.index);
        if let Some(old) = unchanged.cloned() {
            registry.put_secret(&SecretRecord {
                sealed: new.sealed.clone(),
                key_id: new.key_id.clone(),
                index: moment.index,
                ..old
            });
        }
    }
    Outcome::Applied
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use caprock_proto::caprock::registry::entry::Command;

    use super::*;
    use crate::testing::Cluster;

    fn put(name: &str, sealed: &'static str) -> Command {
        let secret = Some(SecretRecord {
            name: name.to_owned(),
            sealed: sealed.into(),
            ..SecretRecord::default()
        });
        Command::PutSecret(PutSecret { secret })
    }

    fn delete(name: &str) -> Command {
        let name = name.to_owned();
        Command::DeleteSecret(DeleteSecret { name })
    }

    #[test]
    fn index_of_the_keys_follows_every_change() {
        let record = |name: &str, key: &'static str| SecretRecord {
            name: name.to_owned(),
            key_id: key.into(),
            ..SecretRecord::default()
        };
        let put = |name, key| {
            let secret = Some(record(name, key));
            Command::PutSecret(PutSecret { secret })
        };
        let mut cluster = Cluster::new();
        let expect = |cluster: &Cluster, counts: &[(&str, usize)], latest: Option<&str>| {
            let restored = Registry::restore(cluster.registry.chunks()).unwrap();
            for registry in [&cluster.registry, &restored] {
                let text = |id: &Bytes| String::from_utf8(id.to_vec()).unwrap();
                let count = |id: &Bytes| (text(id), registry.count_secrets_with_key(id));
                let found = Vec::from_iter(registry.secret_key_ids().iter().map(count));
                let found = Vec::from_iter(found.iter().map(|(id, count)| (id.as_str(), *count)));
                assert_eq!(found, counts);
                assert_eq!(registry.latest_secret_key_id().map(text).as_deref(), latest);
            }
        };
        expect(&cluster, &[], None);
        for (name, key) in [("x/b", "k1"), ("y", "k1"), ("a", "k2")] {
            cluster.done(put(name, key));
        }
        expect(&cluster, &[("k1", 2), ("k2", 1)], Some("k2"));
        assert_eq!(cluster.registry.secrets_under("x/").count(), 1);
        cluster.done(put("a", "k1"));
        expect(&cluster, &[("k1", 3)], Some("k1"));
        let index = cluster.registry.secret("x/b").unwrap().index;
        let secrets = vec![SecretRecord {
            index,
            ..record("x/b", "k3")
        }];
        cluster.done(Command::ResealSecrets(ResealSecrets { secrets }));
        expect(&cluster, &[("k1", 2), ("k3", 1)], Some("k3"));
        cluster.done(delete("x/b"));
        expect(&cluster, &[("k1", 2)], Some("k1"));
    }

    #[test]
    fn reseal_does_not_undo_a_concurrent_change() {
        let mut cluster = Cluster::new();
        for name in ["changed", "deleted", "kept", "recreated"] {
            cluster.done(put(name, "old"));
        }
        let resealed = |record: &SecretRecord| SecretRecord {
            sealed: "resealed".into(),
            ..record.clone()
        };
        let secrets = cluster.registry.secrets().map(resealed).collect();
        cluster.done(put("changed", "new"));
        cluster.done(delete("deleted"));
        cluster.done(delete("recreated"));
        cluster.done(put("recreated", "new"));
        cluster.done(Command::ResealSecrets(ResealSecrets { secrets }));
        let restored = Registry::restore(cluster.registry.chunks()).unwrap();
        assert_eq!(restored.diff(&cluster.registry), [""; 0]);
        let secrets = restored.secrets();
        let secrets = secrets.map(|it| (it.name.as_str(), it.version, &it.sealed[..]));
        let expected: [(&str, u64, &[u8]); 3] = [
            ("changed", 2, b"new"),
            ("kept", 1, b"resealed"),
            ("recreated", 1, b"new"),
        ];
        assert_eq!(secrets.collect::<Vec<_>>(), expected);
        let rejection = cluster.rejected(delete("deleted"));
        assert!(matches!(rejection, Rejection::UnknownSecret(_)));
    }
}
