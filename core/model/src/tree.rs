//! The names of stored directories: workspaces and results.
//!
//! A tree is a sorted tar stream without times or owners, followed by its times, and cut into
//! chunks. Each chunk is named by its SHA-256 digest, and a [`Manifest`] lists them. The encoded
//! manifest is stored like any other chunk, and its digest is the tree's name, so checking each
//! chunk checks the whole tree.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

/// The maximum size of a chunk of a tar stream.
pub const MAX_CHUNK_BYTES: usize = 2 << 20;
/// The maximum size of an encoded manifest, which is enough for a tree of about 80 GB.
pub const MAX_MANIFEST_BYTES: usize = 4 << 20;
/// The maximum size of the chunks that go with the commit of a result, instead of before it.
pub const MAX_ENCLOSED_BYTES: usize = 64 << 10;
/// The maximum number of chunks in a tree.
pub const MAX_CHUNKS: usize = (MAX_MANIFEST_BYTES - MAGIC.len()) / ENTRY_BYTES;
/// No tree is larger. Only one whose chunks all have the maximum size comes close.
pub const MAX_TREE_BYTES: u64 = MAX_CHUNKS as u64 * MAX_CHUNK_BYTES as u64;

/// The start of every manifest. It ends with the version of the format.
const MAGIC: &[u8] = b"caprock tree 1\n";
/// A digest, followed by the chunk's size in big-endian order.
const ENTRY_BYTES: usize = 32 + 4;
const ID_PREFIX: &str = "sha256:";

/// A name or a manifest that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    #[error("a digest must have 64 lowercase hexadecimal digits")]
    Digest,
    #[error("a tree's name must be `sha256:` followed by 64 lowercase hexadecimal digits")]
    Id,
    #[error("invalid manifest: {0}")]
    Manifest(&'static str),
}

/// A SHA-256 digest. Its text has 64 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// Returns the digest of `bytes`. For bulk data, `caprock_trees::digest` is faster.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl TryFrom<&[u8]> for Digest {
    type Error = TreeError;

    fn try_from(bytes: &[u8]) -> Result<Self, TreeError> {
        bytes.try_into().map(Self).map_err(|_| TreeError::Digest)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = TreeError;

    fn from_str(text: &str) -> Result<Self, TreeError> {
        let value = |digit: u8| match digit {
            b'0'..=b'9' => Ok(digit - b'0'),
            b'a'..=b'f' => Ok(digit - b'a' + 10),
            _ => Err(TreeError::Digest),
        };
        let mut bytes = [0; 32];
        if text.len() != 2 * bytes.len() {
            return Err(TreeError::Digest);
        }
        for (byte, [high, low]) in bytes.iter_mut().zip(text.as_bytes().as_chunks::<2>().0) {
            *byte = (value(*high)? << 4) | value(*low)?;
        }
        Ok(Self(bytes))
    }
}

/// The name of a tree, which is the digest of its encoded manifest. Its text is `sha256:HEX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeId(pub Digest);

impl fmt::Display for TreeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ID_PREFIX}{}", self.0)
    }
}

impl FromStr for TreeId {
    type Err = TreeError;

    fn from_str(text: &str) -> Result<Self, TreeError> {
        let digits = text.strip_prefix(ID_PREFIX).ok_or(TreeError::Id)?;
        digits.parse().map(Self).map_err(|_| TreeError::Id)
    }
}

/// The value of a job's `workspace`. Its text is `sha256:TREE+CONTENT`, or `sha256:TREE` for a tree
/// without times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkspaceName {
    /// The tree that is stored.
    pub tree: TreeId,
    /// The name that it would have without its times. Two workspaces are compared by this.
    pub content: TreeId,
}

impl WorkspaceName {
    pub fn has_times(&self) -> bool {
        self.tree != self.content
    }
}

impl fmt::Display for WorkspaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.tree)?;
        if self.has_times() {
            write!(f, "+{}", self.content.0)?;
        }
        Ok(())
    }
}

impl FromStr for WorkspaceName {
    type Err = TreeError;

    fn from_str(text: &str) -> Result<Self, TreeError> {
        let (tree, content) = match text.split_once('+') {
            Some((tree, content)) => (tree.parse()?, TreeId(content.parse()?)),
            None => (text.parse()?, text.parse()?),
        };
        Ok(Self { tree, content })
    }
}

/// Makes a type a string in JSON.
macro_rules! as_text {
    ($name:ident, $pattern:literal) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({"type": "string", "pattern": $pattern})
            }
        }
    };
}

as_text!(Digest, "^[0-9a-f]{64}$");
as_text!(TreeId, "^sha256:[0-9a-f]{64}$");

/// A piece of a tree.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub struct Chunk {
    /// The SHA-256 digest of its bytes.
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u32,
}

/// The chunks of a tree, in the order of the tar stream. A chunk can occur several times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    pub chunks: Vec<Chunk>,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(MAGIC.len() + self.chunks.len() * ENTRY_BYTES);
        bytes.extend_from_slice(MAGIC);
        for chunk in &self.chunks {
            bytes.extend_from_slice(&chunk.digest.0);
            bytes.extend_from_slice(&chunk.size.to_be_bytes());
        }
        bytes
    }

    /// Reads what [`Manifest::encode`] wrote, and checks the limits on sizes.
    pub fn decode(bytes: &[u8]) -> Result<Self, TreeError> {
        let invalid = TreeError::Manifest;
        if bytes.len() > MAX_MANIFEST_BYTES {
            return Err(invalid("it lists too many chunks"));
        }
        let entries = bytes.strip_prefix(MAGIC);
        let entries = entries.ok_or_else(|| invalid("its format is unknown"))?;
        let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
        if !rest.is_empty() {
            return Err(invalid("it is truncated"));
        }
        let read = |entry: &[u8; ENTRY_BYTES]| {
            let [digest @ .., a, b, c, d] = *entry;
            let size = u32::from_be_bytes([a, b, c, d]);
            if size == 0 || size as usize > MAX_CHUNK_BYTES {
                return Err(invalid("a chunk is empty or larger than 2 MiB"));
            }
            let digest = Digest(digest);
            Ok(Chunk { digest, size })
        };
        let chunks = entries.iter().map(read).collect::<Result<_, _>>()?;
        Ok(Self { chunks })
    }

    /// Returns the size of the tar stream in bytes.
    pub fn size(&self) -> u64 {
        self.chunks.iter().map(|chunk| u64::from(chunk.size)).sum()
    }

    /// Returns the name of the tree.
    pub fn id(&self) -> TreeId {
        TreeId(Digest::of(&self.encode()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(size: u32) -> Manifest {
        let digest = Digest::of(b"abc");
        let chunks = vec![Chunk { digest, size }; 2];
        Manifest { chunks }
    }

    #[test]
    fn a_name_has_one_text() {
        let digits = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let id = TreeId(Digest::of(b"abc"));
        assert_eq!(id.to_string(), format!("sha256:{digits}"));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(serde_json::json!(id.0), digits);
        assert_eq!(digits.parse::<TreeId>(), Err(TreeError::Id));
        for text in [&digits[1..], &digits.to_uppercase(), &"é".repeat(32)] {
            assert_eq!(text.parse::<Digest>(), Err(TreeError::Digest));
        }
    }

    #[test]
    fn a_manifest_is_read_only_if_it_is_whole_and_within_the_limits() {
        let bytes = manifest(3).encode();
        assert_eq!(Manifest::decode(&bytes), Ok(manifest(3)));
        assert_eq!(manifest(3).size(), 6);
        assert!(Manifest::decode(&bytes[1..]).is_err());
        assert!(Manifest::decode(&bytes[..bytes.len() - 1]).is_err());
        for size in [0, MAX_CHUNK_BYTES as u32 + 1] {
            assert!(Manifest::decode(&manifest(size).encode()).is_err());
        }
    }
}
