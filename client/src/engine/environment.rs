//! A client that is configured by environment variables, as the Python client is.

use std::env::{self, VarError};
use std::io;

use super::client::Client;
use super::credential::Credential;
use super::grants::{self, Grants};
use crate::base::ClientConfig;

impl Client {
    /// Creates a client from environment variables. Makes no call.
    ///
    /// | variable | meaning | default |
    /// |---|---|---|
    /// | `HOLDFAST_ENDPOINTS` | nodes as `host:port`, separated by commas | the credential's, or `127.0.0.1:7480` |
    /// | `HOLDFAST_CREDENTIAL` | the credential file of a secured cluster | plain text |
    /// | `HOLDFAST_NAMESPACE` | the namespace of all calls | the credential's, or `default` |
    ///
    /// Under `holdfast lock` or `changesource claim`, the client also takes over the nodes that the command has learned.
    /// Like every client, it inherits their [fences](Client#fences).
    ///
    /// # Errors
    /// If a variable is malformed, or if `HOLDFAST_ENDPOINTS` or `HOLDFAST_NAMESPACE` is empty, and the errors of
    /// [`Credential::read`]. The first call reports an invalid address. The default address is refused while
    /// `HOLDFAST_NAME` selects another local cluster than `default`.
    pub fn from_env() -> io::Result<Client> {
        Client::from_variables(env::var, Credential::from_env()?)
    }

    fn from_variables(
        variable: impl Fn(&'static str) -> Result<String, VarError>,
        credential: Option<Credential>,
    ) -> io::Result<Client> {
        let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
        let text = |name| match variable(name) {
            Ok(text) => Ok(Some(text)),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(invalid(format!("{name} is not UTF-8"))),
        };
        let empty = |name| invalid(format!("{name} is empty; give it a value, or unset it"));
        let given = match text("HOLDFAST_ENDPOINTS")?.as_deref().map(split) {
            Some(given) if given.is_empty() => return Err(empty("HOLDFAST_ENDPOINTS")),
            given => given.unwrap_or_default(),
        };
        let learned = split(&text("HOLDFAST_LEARNED_ENDPOINTS")?.unwrap_or_default());
        let mut config = match &credential {
            _ if !given.is_empty() => ClientConfig::new(&given),
            Some(credential) => ClientConfig::new(&credential.file().endpoints),
            None => match text("HOLDFAST_NAME")?.as_deref() {
                None | Some("default") => ClientConfig::default(),
                Some("") => return Err(empty("HOLDFAST_NAME")),
                Some(name) => {
                    return Err(invalid(format!(
                        "HOLDFAST_NAME is {name:?}, but a client cannot find a local cluster by its name; set \
                     HOLDFAST_ENDPOINTS to the addresses that holdfast ps lists"
                    )));
                }
            },
        };
        match text("HOLDFAST_NAMESPACE")? {
            Some(namespace) if namespace.is_empty() => return Err(empty("HOLDFAST_NAMESPACE")),
            Some(namespace) => config.namespace = namespace,
            None => {}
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
        made(variables).unwrap()
    }

    fn made(variables: &[(&str, &str)]) -> io::Result<Client> {
        let variable = |name: &str| {
            let found = variables.iter().find(|(short, _)| name == format!("HOLDFAST_{short}"));
            found.map(|(_, text)| text.to_string()).ok_or(VarError::NotPresent)
        };
        Client::from_variables(variable, None)
    }

    #[test]
    fn empty_variables_are_refused() {
        for (name, empty) in
            [("ENDPOINTS", ""), ("ENDPOINTS", " ,"), ("NAMESPACE", ""), ("NAME", "")]
        {
            let error = made(&[(name, empty)]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("HOLDFAST_{name} is empty")), "{error}");
        }
    }

    #[test]
    fn a_named_local_cluster_does_not_select_the_default_one() {
        let error = made(&[("NAME", "staging")]).unwrap_err().to_string();
        assert!(error.contains("\"staging\"") && error.contains("holdfast ps"), "{error}");
        assert_eq!(client(&[("NAME", "default")]).endpoints(), ["127.0.0.1:7480"]);
        assert_eq!(client(&[("NAME", "staging"), ("ENDPOINTS", "a:1")]).endpoints(), ["a:1"]);
    }

    #[test]
    fn unset_variables_give_the_defaults() {
        assert_eq!(client(&[]).endpoints(), ["127.0.0.1:7480"]);
        assert_eq!(client(&[]).namespace(), "default");
        assert_eq!(client(&[("NAMESPACE", "ci")]).namespace(), "ci");
    }

    #[test]
    fn learned_nodes_count_only_with_the_endpoints_that_they_came_from() {
        let with = |given| client(&[("ENDPOINTS", given), ("LEARNED_ENDPOINTS", "a:1,b:2")]);
        assert_eq!(with("b:2").endpoints(), ["b:2", "a:1"]);
        assert_eq!(with("b:2, c:3,").endpoints(), ["b:2", "c:3"]);
        assert_eq!(client(&[("LEARNED_ENDPOINTS", "a:1")]).endpoints(), ["127.0.0.1:7480"]);
    }

    #[test]
    fn unreadable_variable_does_not_select_the_default_cluster() {
        let error = Client::from_variables(|_| Err(VarError::NotUnicode("?".into())), None);
        assert_eq!(error.unwrap_err().to_string(), "HOLDFAST_ENDPOINTS is not UTF-8");
    }
}
