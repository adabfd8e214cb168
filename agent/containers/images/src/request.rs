//! The image that a task requests.

use caprock_proto::mesos::v1::image::Type;
use caprock_proto::mesos::v1::{self, secret};

use crate::error::RequestError;
use crate::name::{DEFAULT_TAG, Name};

/// An image that a container needs.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Request {
    /// A name in the syntax of `docker pull`.
    pub name: String,
    /// A Docker configuration with a login that applies only to this image.
    pub pull_secret: Option<Vec<u8>>,
    /// The team that needs the image, or `None` for the default team. What it pulls with a
    /// `pull_secret` is stored for it alone.
    pub team: Option<String>,
    /// Checks the registry even if the image is stored, because its tag may have moved.
    pub force_pull: bool,
    /// Identifies the batch job that needs the image. The tag `latest` is resolved once for each.
    pub batch_job: Option<String>,
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let secret = self.pull_secret.as_ref().map(|_| "...");
        f.debug_struct("Request")
            .field("name", &self.name)
            .field("pull_secret", &secret)
            .field("team", &self.team)
            .field("force_pull", &self.force_pull)
            .field("batch_job", &self.batch_job)
            .finish()
    }
}

impl Request {
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// Returns the batch job, if the image's tag is resolved once for it.
    pub(crate) fn job_to_resolve(&self, name: &Name) -> Option<&str> {
        let is_resolved_once = !self.force_pull && name.reference() == DEFAULT_TAG;
        self.batch_job.as_deref().filter(|_| is_resolved_once)
    }
}

impl TryFrom<&v1::Image> for Request {
    type Error = RequestError;

    fn try_from(image: &v1::Image) -> Result<Self, RequestError> {
        if image.r#type() == Type::Appc {
            return Err(RequestError::Appc);
        }
        let docker = image.docker.as_ref();
        let docker = docker.ok_or(RequestError::MissingDocker)?;
        if docker.credential.is_some() {
            return Err(RequestError::Credential);
        }
        let pull_secret = match &docker.config {
            None => None,
            Some(secret) => Some(value(secret)?),
        };
        Ok(Self {
            name: docker.name.clone(),
            pull_secret,
            team: None,
            force_pull: !image.cached(),
            batch_job: None,
        })
    }
}

fn value(secret: &v1::Secret) -> Result<Vec<u8>, RequestError> {
    if secret.r#type() == secret::Type::Reference {
        return Err(RequestError::SecretReference);
    }
    let value = secret.value.as_ref();
    let value = value.ok_or(RequestError::MissingSecretValue)?;
    Ok(value.data.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(json: &str) -> Result<Request, RequestError> {
        let media = caprock_proto::MediaType::Json;
        let image: v1::Image = caprock_proto::decode(media, json.to_owned()).unwrap();
        Request::try_from(&image)
    }

    #[test]
    fn mesos_image_is_converted_to_a_request() {
        let plain = request(r#"{"type": "DOCKER", "docker": {"name": "a/b:1"}}"#);
        assert_eq!(plain, Ok(Request::new("a/b:1")));
        let secret = r#"{"type": "VALUE", "value": {"data": "e30="}}"#;
        let docker = format!(r#"{{"name": "x", "config": {secret}}}"#);
        let json = format!(r#"{{"type": "DOCKER", "cached": false, "docker": {docker}}}"#);
        let expected = Request {
            name: "x".into(),
            pull_secret: Some(b"{}".to_vec()),
            team: None,
            force_pull: true,
            batch_job: None,
        };
        assert_eq!(request(&json), Ok(expected));
    }

    #[test]
    fn unsupported_fields_are_named_in_the_error() {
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
            let error = request(json).expect_err(json).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
