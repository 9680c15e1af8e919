//! The S3 client, and the failures that it retries.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use reqwest::Method;

use crate::repository::Opened;

const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The error codes that AWS's SDKs retry whatever the status. S3 sends `RequestTimeout` with 400.
const TRANSIENT_CODES: &[&str] = &[
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "IDPCommunicationError",
    "LimitExceededException",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "RequestTimeout",
    "RequestTimeoutException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
];

/// Prepares the process for HTTP clients: reqwest is built without a TLS provider.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, as in the rest of Meridian")]
pub fn install_tls_provider() {
    // This fails only if the program has installed another one.
    drop(rustls::crypto::ring::default_provider().install_default());
}

pub(crate) fn open_s3(
    bucket_and_prefix: &str,
    endpoint: Option<&str>,
    retry_for: Duration,
) -> Opened {
    let (bucket, prefix) = bucket_and_prefix.split_once('/').unwrap_or((bucket_and_prefix, ""));
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err("invalid bucket name; use s3://BUCKET/PREFIX".to_owned());
    }
    let prefix = Path::parse(prefix).map_err(|why| why.to_string())?;
    install_tls_provider();
    // The client stops at whichever limit it reaches first, so the count must outlast the time.
    let backoff = BackoffConfig { max_backoff: LONGEST_PAUSE, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 1_000, retry_timeout: retry_for };
    // Files are deleted one by one anyway, and not every server offers `DeleteObjects`.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_http_connector(Connector)
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = endpoint {
        let url = reqwest::Url::parse(endpoint).ok();
        let Some(url) = url.filter(|url| ["http", "https"].contains(&url.scheme())) else {
            return Err(format!("the S3 endpoint `{endpoint}` is not an http or https URL"));
        };
        // Without keys the client would send the machine's AWS role credentials to this server.
        if builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none() {
            return Err("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".to_owned());
        }
        builder = builder
            .with_config(AmazonS3ConfigKey::S3Endpoint, url.as_str())
            .with_allow_http(url.scheme() == "http");
    }
    Ok(Arc::new(PrefixStore::new(builder.build().map_err(|why| why.to_string())?, prefix)))
}

#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(RetryClassifier(ReqwestConnector::default().connect(options)?)))
    }
}

/// Reports transient failures as the kind that `object_store` always retries. By itself it ignores
/// error codes, and gives up on a broken listing or delete. All our requests are idempotent.
#[derive(Debug)]
struct RetryClassifier(HttpClient);

impl RetryClassifier {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_download = request.method() == Method::GET && request.uri().query().is_none();
        let response = self.0.execute(request).await?;
        // The library resumes a broken download.
        if is_download && response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        match error_code(&body).filter(|code| TRANSIENT_CODES.contains(code)) {
            Some(code) => {
                let why = format!("the server answered {}: {code}", head.status);
                Err(HttpError::new_boxed(HttpErrorKind::Request, why.into()))
            }
            None => Ok(HttpResponse::from_parts(head, body.into())),
        }
    }
}

impl HttpService for RetryClassifier {
    fn call<'s, 'f>(
        &'s self,
        request: HttpRequest,
    ) -> BoxFuture<'f, Result<HttpResponse, HttpError>>
    where
        's: 'f,
        Self: 'f,
    {
        let is_read = request.method().is_safe();
        Box::pin(async move {
            self.send(request).await.map_err(|error| match error.kind() {
                HttpErrorKind::Connect | HttpErrorKind::Request => error,
                HttpErrorKind::Timeout if is_read => error,
                _ => HttpError::new(HttpErrorKind::Request, error),
            })
        })
    }
}

fn error_code(body: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once("<Code>")?;
    Some(rest.split_once("</Code>")?.0)
}
