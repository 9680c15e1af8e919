//! The `[tls]` section.

use std::time::Duration;

use meridian_tls::{Mode, NodeTlsOptions};

use crate::OptionsError;
use crate::raw;
use crate::validate::Validation;

impl Validation<'_> {
    /// `None` if no connection uses TLS. The caller fills in the node's name. Files are not read.
    pub(crate) fn tls(&self, raw: &raw::Tls) -> Result<Option<NodeTlsOptions>, OptionsError> {
        let has_files = raw.cert_file.is_some() || raw.key_file.is_some() || raw.ca_file.is_some();
        let mode = |key, given: Option<&str>| {
            let default = if has_files { "required" } else { "off" };
            Ok(match self.word(key, Some(given.unwrap_or(default)))? {
                "required" => Mode::Required,
                "optional" => Mode::Optional,
                _ => Mode::Off,
            })
        };
        let internode = mode("tls.internode", raw.internode.as_deref())?;
        let clients = mode("tls.clients", raw.clients.as_deref())?;
        let warning_days = self.number("tls.expiry_warning_days", raw.expiry_warning_days)?;
        let require_client_cert = self.switch("tls.require_client_cert", raw.require_client_cert);
        if require_client_cert && clients != Mode::Required {
            let why = "`tls.clients` is not `required`, so clients could connect without TLS";
            return Err(self.conflict("tls.require_client_cert", true, why.to_owned()));
        }
        if (internode, clients) == (Mode::Off, Mode::Off) {
            return Ok(None);
        }
        let file = |key, given: &Option<String>, how| match given {
            Some(_) => self.path(key, given.clone()),
            None => Err(self.missing(key, how)),
        };
        let how = "TLS needs the node's certificate and key; create them with `meridian cert node`";
        let cert_file = file("tls.cert_file", &raw.cert_file, how)?;
        let key_file = file("tls.key_file", &raw.key_file, how)?;
        let how = "it is needed to verify other nodes and client certificates";
        let has_ca = raw.ca_file.is_some() || internode != Mode::Off || require_client_cert;
        let ca_file = has_ca.then(|| file("tls.ca_file", &raw.ca_file, how)).transpose()?;
        let mut options = NodeTlsOptions::new("", cert_file, key_file, ca_file);
        (options.internode, options.clients) = (internode, clients);
        options.require_client_cert = require_client_cert;
        options.expiry_warning = Duration::from_secs(warning_days * 86_400);
        Ok(Some(options))
    }

    /// Whether the client listeners, and the internode listener, may bind non-loopback addresses
    /// without a password.
    pub(crate) fn exposure(&self, raw: &raw::Raw, tls: Option<&NodeTlsOptions>) -> (bool, bool) {
        let both = self.switch("listen.allow_open_listeners", raw.listen.allow_open_listeners);
        let clients = self.switch("listen.allow_unauthenticated", raw.listen.allow_unauthenticated)
            || tls.is_some_and(|tls| tls.require_client_cert);
        let internode = self
            .switch("internode.allow_unauthenticated", raw.internode.allow_unauthenticated)
            || tls.is_some_and(|tls| tls.internode == Mode::Required);
        (both || clients, both || internode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Sources};

    const FILES: &str = "tls.cert_file=c tls.key_file=k tls.ca_file=ca";

    fn load(settings: &str) -> Result<Options, String> {
        let settings = format!("cluster.secret=0123456789abcdef {settings}");
        let pairs = settings.split_whitespace().map(|it| it.split_once('=').unwrap());
        let flags = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let loaded = Options::load(&Sources { flags, ..Sources::default() });
        loaded.map(|loaded| loaded.options).map_err(|error| error.to_string())
    }

    #[test]
    fn certificate_files_make_tls_required() {
        assert_eq!(load("").unwrap().tls, None);
        assert_eq!(load(&format!("{FILES} tls.clients=off tls.internode=off")).unwrap().tls, None);
        let expected = NodeTlsOptions::new("local-1", "c".into(), "k".into(), Some("ca".into()));
        assert_eq!(load(FILES).unwrap().tls, Some(expected));
        assert!(load("tls.cert_file=c tls.key_file=k tls.internode=off").is_ok());
        for (settings, error) in [
            ("tls.clients=optional", "`tls.cert_file` is not set"),
            ("tls.ca_file=ca", "`tls.cert_file` is not set"),
            ("tls.cert_file=c", "`tls.key_file` is not set"),
            ("tls.cert_file=c tls.key_file=k", "`tls.ca_file` is not set"),
            ("tls.internode=yes", "allowed: off, optional, required"),
            ("tls.require_client_cert=true", "`tls.clients` is not `required`"),
        ] {
            assert!(load(settings).unwrap_err().contains(error), "{settings}");
        }
    }

    #[test]
    fn client_and_internode_ports_have_separate_opt_outs() {
        for (settings, clients, internode) in [
            ("", false, false),
            ("listen.allow_unauthenticated=true", true, false),
            ("internode.allow_unauthenticated=true", false, true),
            ("listen.allow_open_listeners=true", true, true),
            (&format!("{FILES} tls.internode=optional"), false, false),
            (FILES, false, true),
            (&format!("{FILES} tls.require_client_cert=true"), true, true),
        ] {
            let allows = |key| load(&format!("{settings} {key}=10.0.0.1:1")).is_ok();
            let allowed = (allows("listen.rest"), allows("internode.listen"));
            assert_eq!(allowed, (clients, internode), "{settings}");
        }
    }
}
