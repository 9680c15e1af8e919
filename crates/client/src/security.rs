//! TLS and logins.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_service::RequestError;
use meridian_tls::{Connector, TlsOptions};

use crate::{ClientError, Password};

/// How a client encrypts its connections and logs in. The default does neither.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use meridian_client::{Client, ClientOptions, Password, Security, TlsOptions};
///
/// let security = Security::default()
///     .with_tls(TlsOptions::default().with_ca_file("ca.crt"))
///     .with_user("ann", Password::from_file("ann.password")?);
/// let client = Client::connect_with(ClientOptions::new(["db1.example.net:9001"]), &security).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Security {
    tls: Option<TlsOptions>,
    login: Option<(Option<String>, Password)>,
}

impl Security {
    /// Uses TLS, and verifies that each node's certificate is valid for the endpoint's host.
    #[must_use]
    pub fn with_tls(self, tls: TlsOptions) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Logs in as a user, instead of with a token or [`crate::ClientOptions::password`].
    #[must_use]
    pub fn with_user(self, name: impl Into<String>, password: impl Into<Password>) -> Self {
        Self { login: Some((Some(name.into()), password.into())), ..self }
    }

    /// Logs in with a token, instead of as a user or with [`crate::ClientOptions::password`].
    #[must_use]
    pub fn with_token(self, token: impl Into<Password>) -> Self {
        Self { login: Some((None, token.into())), ..self }
    }

    /// The `authorization` header of this login, which the REST API also accepts. It contains the
    /// secret.
    ///
    /// # Errors
    /// The user name contains a colon, which HTTP Basic authentication cannot carry.
    pub fn authorization(&self) -> Result<Option<String>, ClientError> {
        let Some((user, secret)) = &self.login else { return Ok(None) };
        Ok(Some(match user {
            Some(user) if user.contains(':') => {
                return Err(invalid("user", "a user name cannot contain a colon"));
            }
            Some(user) => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{}", secret.reveal())))
            }
            None => format!("Bearer {}", secret.reveal()),
        }))
    }

    pub(crate) fn or_password(&self, password: Option<&Password>) -> Self {
        let login = self.login.clone().or_else(|| Some((None, password?.clone())));
        Self { login, tls: self.tls.clone() }
    }

    pub(crate) fn connector(&self) -> Result<Option<Connector>, ClientError> {
        let connector = self.tls.as_ref().map(|tls| Connector::new(tls, Some("h2")));
        connector.transpose().map_err(|error| invalid("TLS settings", error))
    }
}

pub(crate) fn invalid(what: &'static str, why: impl ToString) -> ClientError {
    RequestError::InvalidArgument { what, why: why.to_string() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_send_basic_and_secrets_send_bearer() {
        let header = |security: Security| {
            security.or_password(Some(&"shared".into())).authorization().map(Option::unwrap)
        };
        let ann = Security::default().with_user("ann", "pä:ss");
        assert!(!format!("{ann:?}").contains("pä:ss"));
        assert_eq!(header(ann).unwrap(), "Basic YW5uOnDDpDpzcw==");
        assert_eq!(header(Security::default().with_token("t")).unwrap(), "Bearer t");
        assert_eq!(header(Security::default()).unwrap(), "Bearer shared");
        assert!(header(Security::default().with_user("a:b", "p")).is_err());
    }
}
