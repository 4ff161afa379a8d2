//! Variables and their values.

use std::fmt;
use std::sync::Arc;

use holdfast_proto::v1 as proto;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::key::Key;

/// The encoding of a value. The cluster does not interpret the encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Codec {
    /// Plain bytes, which the application interprets.
    Bytes,
    /// JSON, which programs in all languages can read.
    Json,
    /// A Python pickle. This library never decodes it, since that would run code from the pickle.
    Pickle,
}

/// The value of a variable: bytes and their encoding. Cloning is cheap.
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    codec: Codec,
    bytes: Arc<[u8]>,
}

/// Why a value cannot be decoded or encoded as JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The value's codec is not JSON.
    #[error("the value has codec {0:?}, not Json; read its bytes instead")]
    NotJson(Codec),
    /// The value is not valid JSON, or cannot be deserialized as the requested type.
    #[error("the value cannot be read: {0}")]
    Decode(String),
    /// JSON cannot represent the value.
    #[error("the value cannot be written as JSON: {0}")]
    Encode(String),
}

impl Content {
    /// Creates a value from bytes and their codec.
    pub fn new(codec: Codec, bytes: impl Into<Arc<[u8]>>) -> Content {
        Content { codec, bytes: bytes.into() }
    }

    /// Encodes a value as JSON.
    ///
    /// # Errors
    /// [`CodecError::Encode`] if JSON cannot represent the value, such as a map whose keys are not strings.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Content, CodecError> {
        let text = serde_json::to_vec(value).map_err(|e| CodecError::Encode(e.to_string()))?;
        Ok(Content::new(Codec::Json, text))
    }

    /// The encoding of the bytes.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// The bytes, exactly as they were written.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Decodes the value from JSON.
    ///
    /// # Errors
    /// [`CodecError::NotJson`] if the codec is not JSON; [`CodecError::Decode`] if the JSON does not describe a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        match self.codec {
            Codec::Json => {
                serde_json::from_slice(&self.bytes).map_err(|e| CodecError::Decode(e.to_string()))
            }
            Codec::Bytes | Codec::Pickle => Err(CodecError::NotJson(self.codec)),
        }
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.codec, std::str::from_utf8(&self.bytes)) {
            (Codec::Json, Ok(text)) => f.write_str(text),
            (codec, _) => write!(f, "<{codec:?}, {} bytes>", self.bytes.len()),
        }
    }
}

/// The state of a variable as it was read from the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variable {
    /// The variable's key.
    pub key: Key,
    /// The number of writes since the variable was created; 0 if the variable does not exist.
    pub version: u64,
    /// The revision that last wrote the variable; 0 if the variable does not exist.
    pub mod_revision: u64,
    /// The variable's value; `None` if the variable does not exist, or if the value was not requested or was left out.
    pub content: Option<Content>,
}

/// Variables read at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The cluster revision at which all the variables were read.
    pub revision: u64,
    /// The variables: in key order for a listing, or in the requested order for a read of given keys.
    pub variables: Vec<Variable>,
}

impl Codec {
    pub(super) fn to_wire(self) -> proto::Codec {
        match self {
            Codec::Bytes => proto::Codec::Bytes,
            Codec::Json => proto::Codec::Json,
            Codec::Pickle => proto::Codec::Pickle,
        }
    }

    /// Treats a codec that this release does not know as plain bytes.
    fn from_wire(codec: i32) -> Codec {
        match proto::Codec::try_from(codec) {
            Ok(proto::Codec::Json) => Codec::Json,
            Ok(proto::Codec::Pickle) => Codec::Pickle,
            Ok(proto::Codec::Bytes | proto::Codec::Unspecified) | Err(_) => Codec::Bytes,
        }
    }
}

impl Variable {
    /// Converts a variable from the wire. `has_value` says whether its value was included.
    pub(super) fn from_wire(variable: proto::Variable, has_value: bool) -> Variable {
        let proto::Variable { key, version, mod_revision, codec, value } = variable;
        let content = Content::new(Codec::from_wire(codec), value);
        let has_value = has_value && version > 0;
        let content = has_value.then_some(content);
        Variable { key: Key::from_bytes(&key), version, mod_revision, content }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn values_are_json_unless_they_say_otherwise() {
        let content = Content::json(&("a", 1.5)).expect("it is JSON");
        assert_eq!((content.codec(), content.bytes()), (Codec::Json, &b"[\"a\",1.5]"[..]));
        assert_eq!(content.parse::<(String, f64)>(), Ok(("a".to_owned(), 1.5)));
        assert_matches!(content.parse::<u8>(), Err(CodecError::Decode(_)));
        let pickle = Content::new(Codec::Pickle, *b"\x80\x05K\x01.");
        assert_eq!(pickle.parse::<u8>(), Err(CodecError::NotJson(Codec::Pickle)));
        assert_eq!(pickle.bytes(), b"\x80\x05K\x01.");
        let keyed = std::collections::BTreeMap::from([(vec![1], 2)]);
        assert_matches!(Content::json(&keyed), Err(CodecError::Encode(_)));
    }
}
