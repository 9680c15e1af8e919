//! The `[l2]` section.

use std::time::Duration;

use meridian_cache::CacheOptions;

use crate::OptionsError;
use crate::raw;
use crate::validate::Validation;

const MAX_SERVERS: usize = 64;

impl Validation<'_> {
    pub(crate) fn l2(&self, raw: &raw::L2) -> Result<CacheOptions, OptionsError> {
        let mut options = CacheOptions::default();
        options.redis = self.cache_servers("l2.redis", raw.redis.as_deref())?;
        options.memcached = self.cache_servers("l2.memcached", raw.memcached.as_deref())?;
        options.redis_password.clone_from(&raw.redis_password);
        options.timeout = Duration::from_millis(self.number("l2.timeout_ms", raw.timeout_ms)?);
        options.entry_bytes = self.size("l2.entry_bytes", raw.entry_bytes)?;
        Ok(options)
    }

    fn cache_servers(
        &self,
        key: &str,
        given: Option<&str>,
    ) -> Result<Vec<(String, u16)>, OptionsError> {
        let Some(text) = given else { return Ok(Vec::new()) };
        let servers: Option<Vec<_>> = text.split(',').map(|it| host_and_port(it.trim())).collect();
        let are_distinct = |all: &[_]| (1..all.len()).all(|at| !all[..at].contains(&all[at]));
        servers.filter(|all| all.len() <= MAX_SERVERS && are_distinct(all)).ok_or_else(|| {
            let allowed = format!("1 to {MAX_SERVERS} different host:port, separated by commas");
            // A URL may contain a password.
            let shown =
                if text.contains('@') { "(hidden)".to_owned() } else { format!("{text:?}") };
            self.invalid(key, shown, allowed)
        })
    }
}

fn host_and_port(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(ip) => ip.parse::<std::net::Ipv6Addr>().ok()?.to_string(),
        None => {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
            (!host.is_empty() && host.bytes().all(is_plain)).then(|| host.to_ascii_lowercase())?
        }
    };
    Some((host, port.parse().ok().filter(|port| *port != 0)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Sources};

    fn load(settings: &[(&str, &str)]) -> Result<CacheOptions, String> {
        let settings = settings.iter().chain(&[("cluster.secret", "0123456789abcdef")]);
        let flags = settings.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let loaded = Options::load(&Sources { flags, ..Sources::default() });
        loaded.map(|loaded| loaded.options.l2).map_err(|error| error.to_string())
    }

    #[test]
    fn there_is_no_default_server_and_addresses_are_checked() {
        let none = load(&[]).unwrap();
        assert!(none.redis.is_empty() && none.memcached.is_empty());
        assert_eq!(none, CacheOptions::default());
        let two = load(&[("l2.redis", "A.example:1, [::1]:2"), ("l2.redis_password", "hush")]);
        let two = two.unwrap();
        assert_eq!(two.redis, [("a.example".to_owned(), 1), ("::1".to_owned(), 2)]);
        assert!(!format!("{two:?}").contains("hush"));
        for bad in ["a", "a:0", ":1", "a:1,", "a:1,a:1", "::1:2", "redis://:hush@a:1"] {
            let error = load(&[("l2.memcached", bad)]).unwrap_err();
            assert!(error.contains("different host:port") && !error.contains("hush"), "{error}");
        }
    }
}
