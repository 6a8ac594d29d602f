//! Makes the client of S3, Google or Azure from the environment, and refuses settings with which no request can work.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};
use sluice_base::wire::url_secrets::without_secrets;

use super::large_request::is_on;
use super::silence::Connector;

/// The client of one bucket.
pub(super) struct Client {
    pub(super) objects: Arc<dyn ObjectStore>,
    pub(super) parts: Arc<dyn MultipartStore>,
    /// Lists from a key on.
    pub(super) pages: Option<Arc<dyn PaginatedListStore>>,
    /// The server or the account, if the environment names one.
    pub(super) server: Option<String>,
}

impl Client {
    pub(super) fn of(store: impl ObjectStore + MultipartStore, server: Option<String>) -> Client {
        let store = Arc::new(store);
        Client { objects: store.clone(), parts: store, pages: None, server }
    }

    fn paged(store: impl ObjectStore + MultipartStore + PaginatedListStore + Clone, server: Option<String>) -> Client {
        Client { pages: Some(Arc::new(store.clone())), ..Client::of(store, server) }
    }

    /// Opens no connection.
    pub(super) fn new(url: &str, retry: RetryConfig) -> Result<Client, String> {
        // The stores' HTTP client uses the process's default provider. A program that uses this library may have set one already.
        let _ = crate::access::tls::provider().install_default();
        let allow_http = ClientConfigKey::AllowHttp;
        let built = match url.split_once("://") {
            Some(("s3", _)) => {
                let builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);
                let get = |key| builder.get_config_value(&key);
                let endpoint = get(AmazonS3ConfigKey::S3Endpoint).or_else(|| get(AmazonS3ConfigKey::Endpoint));
                let connector =
                    connector("AWS", endpoint.as_deref(), is_on(get(AmazonS3ConfigKey::Client(allow_http))))?;
                builder.with_http_connector(connector).build().map(|store| Client::paged(store, endpoint))
            }
            Some(("gs", _)) => {
                let builder = GoogleCloudStorageBuilder::from_env().with_url(url).with_retry(retry);
                let get = |key| builder.get_config_value(&key);
                let endpoint = get(GoogleConfigKey::BaseUrl);
                let connector =
                    connector("GOOGLE", endpoint.as_deref(), is_on(get(GoogleConfigKey::Client(allow_http))))?;
                builder.with_http_connector(connector).build().map(|store| Client::paged(store, endpoint))
            }
            _ => {
                let builder = MicrosoftAzureBuilder::from_env().with_url(url).with_retry(retry);
                let get = |key| builder.get_config_value(&key);
                let endpoint = get(AzureConfigKey::Endpoint);
                let is_plain =
                    is_on(get(AzureConfigKey::Client(allow_http))) || is_on(get(AzureConfigKey::UseEmulator));
                let connector = connector("AZURE", endpoint.as_deref(), is_plain)?;
                let server = endpoint.or_else(|| get(AzureConfigKey::AccountName));
                builder.with_http_connector(connector).build().map(|store| Client::paged(store, server))
            }
        };
        built.map_err(|error| with_cause(&error))
    }
}

/// An error in one line. The client's text often ends with "error sending request", so this adds the first cause.
pub(super) fn with_cause(error: &object_store::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |error| error.source());
    let text = error.to_string();
    let cause = causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause));
    without_secrets(&cause.map_or_else(|| text.clone(), |cause| format!("{text}: {cause}"))).replace(['\r', '\n'], " ")
}

/// Checks the endpoint. `prefix` begins the names of the provider's variables.
fn connector(prefix: &str, endpoint: Option<&str>, allows_http: bool) -> Result<Connector, String> {
    if let Some(endpoint) = endpoint {
        // `object_store` panics at each request if its URL has a space.
        let url = reqwest::Url::parse(endpoint).ok().filter(|_| endpoint.bytes().all(|byte| byte.is_ascii_graphic()));
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => {}
            Some("http") if allows_http => {}
            Some("http") => {
                return Err(format!(
                    "the endpoint {endpoint} has no TLS: set {prefix}_ALLOW_HTTP=true, or use https://"
                ));
            }
            _ => {
                return Err(format!(
                    "the endpoint \"{endpoint}\" in the variables {prefix}_* is no URL: write https://HOST:PORT"
                ));
            }
        }
    }
    Ok(Connector { keeps_timeout: std::env::var_os(format!("{prefix}_TIMEOUT")).is_some() })
}
