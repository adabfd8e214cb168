//! Parses OCI and Docker (schema 2) manifests, and the indexes that list one for each platform.

use oci_spec::image::{Arch, Config, Descriptor, Digest, ImageIndex, ImageManifest, Os, Platform};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::PullError;

/// Maximum size of a manifest, an index or a configuration. Registries have the same limit.
pub const MAX_BYTES: u64 = 4 << 20;
/// The `Accept` header for registry requests.
pub const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json, */*";

#[derive(Debug)]
pub enum Document {
    Image(Box<ImageManifest>),
    Index(Box<ImageIndex>),
}

/// Detects the kind of document from its fields, because media types may be missing or wrong.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Shape {
    manifests: Option<IgnoredAny>,
    layers: Option<IgnoredAny>,
    /// Present only in schema 1.
    fs_layers: Option<IgnoredAny>,
}

pub fn parse(bytes: &[u8]) -> Result<Document, PullError> {
    let wrong = PullError::Manifest;
    let shape: Shape = serde_json::from_slice(bytes).map_err(wrong)?;
    if shape.fs_layers.is_some() && shape.layers.is_none() {
        return Err(PullError::Schema1);
    }
    if shape.manifests.is_some() {
        let index = serde_json::from_slice(bytes).map_err(wrong)?;
        return Ok(Document::Index(Box::new(index)));
    }
    let manifest = serde_json::from_slice(bytes).map_err(wrong)?;
    Ok(Document::Image(Box::new(manifest)))
}

/// Selects the index entry that best matches a platform.
pub fn choose<'a>(index: &'a ImageIndex, machine: &Platform) -> Result<&'a Descriptor, PullError> {
    let entries = index.manifests();
    let best = entries
        .iter()
        .filter_map(|entry| Some((fitness(entry.platform().as_ref(), machine)?, entry)))
        // Among equal matches, the first wins.
        .rev()
        .max_by_key(|(fitness, _)| *fitness);
    if let Some((_, entry)) = best {
        return Ok(entry);
    }
    let platforms = entries.iter().filter_map(|entry| entry.platform().as_ref());
    // Builders store attestations as images for `unknown/unknown`.
    let known = platforms.filter(|platform| platform.os().to_string() != "unknown");
    let mut names: Vec<String> = known.map(platform_name).collect();
    names.dedup();
    Err(PullError::Platform {
        platform: platform_name(machine),
        available: if names.is_empty() {
            "unknown platforms".to_owned()
        } else {
            names.join(", ")
        },
    })
}

pub fn this_machine() -> Platform {
    let mut platform = Platform::default();
    platform.set_os(Os::Linux).set_architecture(Arch::default());
    platform
}

/// Ranks a platform, or returns `None` if it cannot run here. Variants for newer CPUs rank last,
/// because the host's variant is unknown. All 64-bit ARM CPUs support v8.
fn fitness(platform: Option<&Platform>, machine: &Platform) -> Option<u8> {
    let Some(platform) = platform else {
        return Some(0);
    };
    if platform.os() != machine.os() || platform.architecture() != machine.architecture() {
        return None;
    }
    match (platform.architecture(), platform.variant().as_deref()) {
        (_, None | Some("")) | (Arch::ARM64, Some("v8")) | (Arch::Amd64, Some("v1")) => Some(3),
        (Arch::ARM, Some("v7")) => Some(2),
        _ => Some(1),
    }
}

fn platform_name(platform: &Platform) -> String {
    let variant = platform.variant().as_deref().unwrap_or_default();
    let slash = if variant.is_empty() { "" } else { "/" };
    let (os, architecture) = (platform.os(), platform.architecture());
    format!("{os}/{architecture}{slash}{variant}")
}

/// The parts of an image's configuration that Caprock uses.
#[derive(Debug, Deserialize)]
pub struct ImageConfig {
    /// The runtime configuration.
    pub config: Option<Config>,
    pub rootfs: Layers,
}

#[derive(Debug, Deserialize)]
pub struct Layers {
    /// Digests of the uncompressed layers, lowest first.
    #[serde(default)]
    pub diff_ids: Vec<Digest>,
}

/// Parses an image's configuration, and checks that it lists this number of layers.
pub fn config(bytes: &[u8], layers: usize) -> Result<ImageConfig, PullError> {
    let config: ImageConfig = serde_json::from_slice(bytes).map_err(PullError::ImageConfig)?;
    let listed = config.rootfs.diff_ids.len();
    if listed != layers {
        return Err(PullError::LayerCount { layers, listed });
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcde";

    fn index(platforms: &[&str]) -> ImageIndex {
        let entries = platforms.iter().enumerate().map(|(number, platform)| {
            let mut parts = platform.split('/');
            let mut entry = serde_json::json!({
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "digest": format!("{DIGEST}{number}"),
                "size": 1,
            });
            if let (Some(os), Some(architecture)) = (parts.next(), parts.next()) {
                let platform = serde_json::json!({"os": os, "architecture": architecture});
                entry["platform"] = platform;
                if let Some(variant) = parts.next() {
                    entry["platform"]["variant"] = variant.into();
                }
            }
            entry
        });
        let entries: Vec<_> = entries.collect();
        let text = serde_json::json!({"schemaVersion": 2, "manifests": entries}).to_string();
        match parse(text.as_bytes()).unwrap() {
            Document::Index(index) => *index,
            Document::Image(_) => panic!("{text}"),
        }
    }

    #[test]
    fn index_entry_is_chosen_by_platform() {
        let mut machine = this_machine();
        let cases = [
            (Arch::Amd64, &["linux/arm64", "linux/amd64"][..], Some(1)),
            (Arch::Amd64, &["linux/amd64/v3", "linux/amd64"], Some(1)),
            (Arch::Amd64, &["linux/amd64/v3"], Some(0)),
            (Arch::Amd64, &["windows/amd64", "unknown/unknown"], None),
            (Arch::Amd64, &["linux/amd64", "linux/amd64"], Some(0)),
            (Arch::Amd64, &["any", "linux/amd64"], Some(1)),
            (Arch::ARM64, &["linux/arm/v7", "linux/arm64/v8"], Some(1)),
            (Arch::ARM, &["linux/arm/v6", "linux/arm/v7"], Some(1)),
        ];
        for (architecture, platforms, expected) in cases {
            machine.set_architecture(architecture);
            let index = index(platforms);
            let chosen = choose(&index, &machine).ok();
            let digest = chosen.map(|chosen| chosen.digest().to_string());
            let expected = expected.map(|number| format!("{DIGEST}{number}"));
            assert_eq!(digest, expected, "{platforms:?}");
        }
        machine.set_architecture(Arch::Amd64);
        let other = index(&["linux/arm/v7", "unknown/unknown", "windows/amd64"]);
        let error = choose(&other, &machine).unwrap_err().to_string();
        let expected =
            "the image is not available for linux/amd64, only for linux/arm/v7, windows/amd64";
        assert_eq!(error, expected);
    }

    #[test]
    fn invalid_manifests_and_configurations_are_rejected() {
        let old = br#"{"schemaVersion": 1, "fsLayers": [], "history": []}"#;
        assert!(parse(old).unwrap_err().to_string().contains("schema 1"));
        assert!(parse(b"<html>").unwrap_err().to_string().contains("line 1"));
        let evil = br#"{"schemaVersion": 2, "layers": [], "config": {"mediaType": "x",
            "digest": "sha256:../../x", "size": 1}}"#;
        assert!(parse(evil).is_err());
        assert!(
            config(b"{}", 0)
                .unwrap_err()
                .to_string()
                .contains("not a container image")
        );
        let one = br#"{"rootfs": {"type": "layers", "diff_ids": []}}"#;
        assert!(config(one, 1).unwrap_err().to_string().contains("1 layers"));
        assert!(config(one, 0).unwrap().config.is_none());
    }
}
