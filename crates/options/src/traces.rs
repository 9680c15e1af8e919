//! The keys of `[telemetry]` that configure trace export.

use crate::OptionsError;
use crate::raw;
use crate::validate::Validation;

/// Where traces go, and how many.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceOptions {
    /// The URL to which spans are posted. `None` turns tracing off.
    pub url: Option<String>,
    /// One in this many requests without a `traceparent` is traced; none for 0.
    pub one_in: u64,
}

impl Validation<'_> {
    pub(crate) fn traces(&self, raw: &raw::Telemetry) -> Result<TraceOptions, OptionsError> {
        let url = raw.otlp_endpoint.as_deref().map(|text| {
            traces_url(text).ok_or_else(|| {
                // A URL may contain a password.
                let shown =
                    if text.contains('@') { "(hidden)".to_owned() } else { format!("{text:?}") };
                let allowed = "an http or https URL without a login, such as http://127.0.0.1:4318";
                self.invalid("telemetry.otlp_endpoint", shown, allowed)
            })
        });
        let one_in = self.number("telemetry.trace_one_in", raw.trace_one_in)?;
        Ok(TraceOptions { url: url.transpose()?, one_in })
    }
}

fn traces_url(endpoint: &str) -> Option<String> {
    let mut url = url::Url::parse(endpoint).ok()?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    if !["http", "https"].contains(&url.scheme()) || has_login {
        return None;
    }
    if url.path() == "/" {
        url.set_path("/v1/traces");
    }
    Some(url.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_path_gets_the_standard_one() {
        assert_eq!(traces_url("http://otel:4318").unwrap(), "http://otel:4318/v1/traces");
        assert_eq!(traces_url("https://otel/ingest").unwrap(), "https://otel/ingest");
        for bad in ["otel:4318", "grpc://otel", "http://", "http://a:b@otel", "http://otel:99999"] {
            assert_eq!(traces_url(bad), None, "{bad}");
        }
    }
}
