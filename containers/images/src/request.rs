//! What a task says about its image.

use caprock_proto::mesos::v1::image::Type;
use caprock_proto::mesos::v1::{self, secret};

/// An image that a container needs.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Wanted {
    /// As for `docker pull`.
    pub name: String,
    /// A configuration of Docker with a login, for this image alone.
    pub pull_secret: Option<Vec<u8>>,
    /// Ask the registry, even if the image is there: its tag may mean another one by now.
    pub force_pull: bool,
}

impl std::fmt::Debug for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let secret = self.pull_secret.as_ref().map(|_| "...");
        f.debug_struct("Wanted")
            .field("name", &self.name)
            .field("pull_secret", &secret)
            .field("force_pull", &self.force_pull)
            .finish()
    }
}

impl Wanted {
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }
}

impl TryFrom<&v1::Image> for Wanted {
    type Error = String;

    fn try_from(image: &v1::Image) -> Result<Self, String> {
        if image.r#type() == Type::Appc {
            return Err("images of the type APPC are not supported: use type DOCKER".to_owned());
        }
        let docker = image.docker.as_ref();
        let docker = docker.ok_or("an image of the type DOCKER has to have 'docker'")?;
        if docker.credential.is_some() {
            let text = "'credential' of an image was never used: put the login into 'config'";
            return Err(text.to_owned());
        }
        let pull_secret = match &docker.config {
            None => None,
            Some(secret) => Some(value(secret)?),
        };
        Ok(Self {
            name: docker.name.clone(),
            pull_secret,
            force_pull: !image.cached(),
        })
    }
}

fn value(secret: &v1::Secret) -> Result<Vec<u8>, String> {
    if secret.r#type() == secret::Type::Reference {
        return Err(
            "a pull secret of the type REFERENCE cannot be resolved here: use type VALUE, with \
             the text of a Docker configuration"
                .to_owned(),
        );
    }
    let value = secret.value.as_ref();
    let value = value.ok_or("a pull secret of the type VALUE has to have 'value'")?;
    Ok(value.data.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(json: &str) -> Result<Wanted, String> {
        let media = caprock_proto::MediaType::Json;
        let image: v1::Image = caprock_proto::decode(media, json.to_owned()).unwrap();
        Wanted::try_from(&image)
    }

    #[test]
    fn images_of_mesos() {
        let plain = wanted(r#"{"type": "DOCKER", "docker": {"name": "a/b:1"}}"#);
        assert_eq!(plain, Ok(Wanted::new("a/b:1")));
        let secret = r#"{"type": "VALUE", "value": {"data": "e30="}}"#;
        let docker = format!(r#"{{"name": "x", "config": {secret}}}"#);
        let json = format!(r#"{{"type": "DOCKER", "cached": false, "docker": {docker}}}"#);
        let expected = Wanted {
            name: "x".into(),
            pull_secret: Some(b"{}".to_vec()),
            force_pull: true,
        };
        assert_eq!(wanted(&json), Ok(expected));
    }

    #[test]
    fn what_cannot_be_done_is_named() {
        let reference = r#"{"type": "REFERENCE", "reference": {"name": "s"}}"#;
        let reference =
            format!(r#"{{"type": "DOCKER", "docker": {{"name": "x", "config": {reference}}}}}"#);
        let credential =
            r#"{"type": "DOCKER", "docker": {"name": "x", "credential": {"principal": "p"}}}"#;
        for (json, cause) in [
            (r#"{"type": "APPC", "appc": {"name": "x"}}"#, "APPC"),
            (r#"{"type": "DOCKER"}"#, "'docker'"),
            (&reference, "REFERENCE"),
            (credential, "'credential'"),
        ] {
            let error = wanted(json).expect_err(json);
            assert!(error.contains(cause), "{error}");
        }
    }
}
