//! A client that is configured by environment variables, as the Python client is.

use std::env::{self, VarError};
use std::io;

use super::client::Client;
use super::credential::Credential;
use super::grants::{self, Grants};
use crate::base::ClientConfig;

impl Client {
    /// Creates a client from environment variables. An empty variable counts as unset. Makes no call.
    ///
    /// | variable | meaning | default |
    /// |---|---|---|
    /// | `HOLDFAST_ENDPOINTS` | nodes as `host:port`, separated by commas | the credential's, or `127.0.0.1:7480` |
    /// | `HOLDFAST_CREDENTIAL` | the credential file of a secured cluster | plain text |
    /// | `HOLDFAST_NAMESPACE` | the namespace of all calls | the credential's, or `default` |
    ///
    /// Under `holdfast lock` or `changesource claim`, the client also takes over the nodes that the command has learned.
    /// A write of a value or a variable that has no fence of its own then carries the fence of the innermost claim or lock
    /// in its cluster and namespace. A lock counts only while this process is in the session of the lock's command.
    ///
    /// # Errors
    /// If a variable is malformed, and the errors of [`Credential::read`]. The first call reports an invalid address.
    pub fn from_env() -> io::Result<Client> {
        Client::from_variables(env::var, Credential::from_env()?)
    }

    fn from_variables(
        variable: impl Fn(&'static str) -> Result<String, VarError>,
        credential: Option<Credential>,
    ) -> io::Result<Client> {
        let text = |name| match variable(name) {
            Ok(text) => Ok(text),
            Err(VarError::NotPresent) => Ok(String::new()),
            Err(VarError::NotUnicode(_)) => {
                Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name} is not UTF-8")))
            }
        };
        let (endpoints, namespace) = (text("HOLDFAST_ENDPOINTS")?, text("HOLDFAST_NAMESPACE")?);
        let (given, learned) = (split(&endpoints), split(&text("HOLDFAST_LEARNED_ENDPOINTS")?));
        let mut config = match &credential {
            Some(credential) if given.is_empty() => ClientConfig::new(&credential.file().endpoints),
            None if endpoints.trim().is_empty() => ClientConfig::default(),
            Some(_) | None => ClientConfig::new(&given),
        };
        if !namespace.is_empty() {
            config.namespace = namespace;
        }
        let client = Client::connect_with(config, credential);
        // If the learned list lacks an endpoint, a script has changed the endpoints, perhaps to another cluster.
        if !given.is_empty() && given.iter().all(|endpoint| learned.contains(endpoint)) {
            client.add_learned_endpoints(&learned);
        }
        Ok(client.with_grants(Grants::parse(variable(grants::VARIABLE))?))
    }
}

fn split(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(variables: &[(&str, &str)]) -> Client {
        let variable = |name: &str| {
            let found = variables.iter().find(|(short, _)| name == format!("HOLDFAST_{short}"));
            found.map(|(_, text)| text.to_string()).ok_or(VarError::NotPresent)
        };
        Client::from_variables(variable, None).unwrap()
    }

    #[test]
    fn unset_and_empty_variables_give_the_defaults() {
        for client in [client(&[]), client(&[("ENDPOINTS", " "), ("NAMESPACE", "")])] {
            assert_eq!(client.endpoints(), ["127.0.0.1:7480"]);
            assert_eq!(client.namespace(), "default");
        }
        assert_eq!(client(&[("NAMESPACE", "ci")]).namespace(), "ci");
    }

    #[test]
    fn learned_nodes_count_only_with_the_endpoints_that_they_came_from() {
        let with = |given| client(&[("ENDPOINTS", given), ("LEARNED_ENDPOINTS", "a:1,b:2")]);
        assert_eq!(with("b:2").endpoints(), ["b:2", "a:1"]);
        assert_eq!(with("b:2, c:3,").endpoints(), ["b:2", "c:3"]);
        assert_eq!(with("").endpoints(), ["127.0.0.1:7480"]);
    }

    #[test]
    fn unreadable_variable_does_not_select_the_default_cluster() {
        let error = Client::from_variables(|_| Err(VarError::NotUnicode("?".into())), None);
        assert_eq!(error.unwrap_err().to_string(), "HOLDFAST_ENDPOINTS is not UTF-8");
    }
}
