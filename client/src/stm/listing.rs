//! Streams the variables whose keys start with a prefix.

use holdfast_proto::v1 as proto;

use super::key::Prefix;
use super::value::Variable;
use crate::base::{Error, Header};
use crate::engine::{Client, Parts};

/// A stream of variables in key order, all at one revision. Dropping the stream ends the listing.
#[derive(Debug)]
pub struct Listing {
    parts: Parts<proto::ListVariablesResponse>,
    only_keys: bool,
}

impl Listing {
    pub(super) async fn open(
        client: &Client,
        prefix: &Prefix,
        only_keys: bool,
    ) -> Result<Listing, Error> {
        let request = proto::ListVariablesRequest {
            read: client.read_options(),
            namespace: client.namespace().to_owned(),
            key_prefix: prefix.as_bytes().to_vec(),
            only_keys,
        };
        let opened = client.read(request).await?;
        Ok(Listing { parts: Parts::new("the listing", opened, client.pool()), only_keys })
    }

    /// Returns the response header, which has the revision of the listing and identifies the node that serves it.
    #[must_use]
    pub fn header(&self) -> &Header {
        self.parts.header()
    }

    /// Returns the next batch of variables, or `None` at the end of the listing.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the stream broke; [`Error::Refused`] with reason `SLOW_READER` if the stream was not
    /// read for 10 s. After either error, start a new listing.
    pub async fn next(&mut self) -> Result<Option<Vec<Variable>>, Error> {
        let part = self.parts.next().await?;
        let variable = |found| Variable::from_wire(found, !self.only_keys);
        Ok(part.map(|part| part.variables.into_iter().map(variable).collect()))
    }
}
