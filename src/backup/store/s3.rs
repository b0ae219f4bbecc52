//! A store in an S3 bucket, configured by the environment variables of Amazon's own tools.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use kvdb_replica::tls;
use kvdb_rows::error::{Error, Result};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use super::object::Object;

/// Maximum time for which a request is retried.
const RETRY_TIME: Duration = Duration::from_secs(300);
/// The same before any request has succeeded, when a wrong address is the likelier cause.
const FIRST_RETRY_TIME: Duration = Duration::from_secs(10);
/// Time after which a request that keeps failing is reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(3);

type OnRetry = Box<dyn Fn(&Error) + Send + Sync>;

pub(super) struct Bucket {
    objects: PrefixStore<AmazonS3>,
    has_worked: AtomicBool,
    on_retry: OnRetry,
}

impl Bucket {
    pub(super) fn open(address: &str, on_retry: OnRetry) -> Result<Self> {
        let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
        let env = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let builder = configure(env.collect())?.with_bucket_name(bucket);
        tls::install_provider();
        let objects = PrefixStore::new(builder.build().map_err(|error| failed(&error))?, prefix);
        Ok(Bucket { objects, has_worked: AtomicBool::new(false), on_retry })
    }

    /// Sends a request until it succeeds; `None` for 404. The library's own retries cannot be observed.
    async fn send<T, F>(&self, request: impl Fn() -> F) -> Result<Option<T>>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let limit =
            if self.has_worked.load(Ordering::Relaxed) { RETRY_TIME } else { FIRST_RETRY_TIME };
        let (begun, mut backoff, mut is_reported) = (Instant::now(), BACKOFF_MIN, false);
        loop {
            match request().await {
                Ok(response) => {
                    self.has_worked.store(true, Ordering::Relaxed);
                    return Ok(Some(response));
                }
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                Err(error) if is_transient(&error) && begun.elapsed() < limit => {
                    if begun.elapsed() > REPORT_AFTER && !std::mem::replace(&mut is_reported, true)
                    {
                        (self.on_retry)(&failed(&error));
                    }
                }
                Err(error) => return Err(failed(&error)),
            }
            tokio::time::sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    pub(super) async fn write(&self, name: &str, bytes: Bytes) -> Result<()> {
        let path = Path::from(name);
        self.send(|| self.objects.put(&path, bytes.clone().into()))
            .await?
            .map(drop)
            .ok_or_else(no_bucket)
    }

    pub(super) async fn read(&self, name: &str) -> Result<Option<Bytes>> {
        let path = Path::from(name);
        self.send(|| async { self.objects.get(&path).await?.bytes().await }).await
    }

    pub(super) async fn exists(&self, name: &str) -> Result<bool> {
        let path = Path::from(name);
        Ok(self.send(|| self.objects.head(&path)).await?.is_some())
    }

    pub(super) async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>> {
        let (folder, offset) = (Path::from(folder), Path::from(after));
        let list = || match after {
            "" => self.objects.list(Some(&folder)),
            _ => self.objects.list_with_offset(Some(&folder), &offset),
        };
        let objects: Vec<_> = self.send(|| list().try_collect()).await?.ok_or_else(no_bucket)?;
        Ok(objects
            .into_iter()
            .map(|object| {
                Object::new(object.location.into(), object.size, object.last_modified.into())
            })
            .collect())
    }

    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let folder = Path::from(folder);
        let listed = self.send(|| self.objects.list_with_delimiter(Some(&folder))).await?;
        Ok(listed.ok_or_else(no_bucket)?.common_prefixes.into_iter().map(Into::into).collect())
    }

    pub(super) async fn remove(&self, name: &str) -> Result<()> {
        let path = Path::from(name);
        self.send(|| self.objects.delete(&path)).await.map(drop)
    }
}

fn configure(mut env: BTreeMap<String, String>) -> Result<AmazonS3Builder> {
    env.retain(|_, value| !value.is_empty());
    let is_on = |name: &str| {
        env.get(name).is_some_and(|value| {
            ["1", "true", "on", "yes", "y"].contains(&value.to_lowercase().as_str())
        })
    };
    // Without keys, the library requests some from a metadata service.
    if !env.contains_key("AWS_ACCESS_KEY_ID")
        && !is_on("AWS_SKIP_SIGNATURE")
        && !is_on("KVDB_S3_ROLE")
    {
        return Err(Error::invalid(
            "s3:// needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or KVDB_S3_ROLE=true to use an IAM role. Also set \
             AWS_REGION, and AWS_ENDPOINT_URL for providers other than Amazon",
        ));
    }
    // Google's service has no bulk delete.
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    for (name, value) in env.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let endpoint =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let is_plain = match endpoint.map(|url| url.parse::<http::Uri>()) {
        None => false,
        Some(Ok(url)) if matches!(url.scheme_str(), Some("http" | "https")) => {
            url.scheme_str() == Some("http")
        }
        Some(_) => {
            return Err(Error::invalid(
                "the S3 endpoint must be a URL that starts with https:// or http://",
            ));
        }
    };
    Ok(builder
        .with_allow_http(is_plain)
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() }))
}

/// The library reports the status of a rejected listing only as text.
fn is_transient(error: &object_store::Error) -> bool {
    let text = error.to_string();
    matches!(error, object_store::Error::Generic { .. })
        && !needs_checksum(&text)
        && !["403 Forbidden", "404 Not Found"].iter().any(|status| text.contains(status))
}

/// Returns true for the rejection by a bucket with Object Lock, which takes no upload without a checksum.
fn needs_checksum(error: &str) -> bool {
    let text = error.to_ascii_lowercase();
    text.contains("400 bad request")
        && ["object lock", "content-md5", "x-amz-checksum"].iter().any(|word| text.contains(word))
}

/// Returns a warning if the objects of a store have another prefix than its address says.
pub fn prefix_warning(place: &str) -> Option<String> {
    let (_, prefix) = place.strip_prefix("s3://")?.split_once('/')?;
    let stored = Path::from(prefix).to_string();
    stored.contains('%').then(|| {
        format!("the objects are stored under the escaped prefix `{stored}`: use that in policies and lifecycle rules")
    })
}

fn no_bucket() -> Error {
    Error::Io("the S3 bucket does not exist: check its name, or create it".to_owned())
}

fn failed(error: &object_store::Error) -> Error {
    let mut text = error.to_string();
    let root =
        std::iter::successors(std::error::Error::source(error), |cause| cause.source()).last();
    if let Some(cause) = root.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    if needs_checksum(&text) {
        text += ". For a bucket with Object Lock, set AWS_CHECKSUM_ALGORITHM=sha256";
    }
    Error::Io(format!("the backup's store: {}", text.replace(char::is_control, " ")))
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey::AllowHttp;

    use super::*;

    /// Builds no client.
    fn configured(env: &str) -> Result<AmazonS3Builder> {
        let pairs = env.split(' ').filter_map(|pair| pair.split_once('='));
        configure(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn a_bucket_with_object_lock_gets_the_remedy() {
        let shown = |reply: &str| {
            failed(&object_store::Error::Generic { store: "S3", source: reply.into() }).to_string()
        };
        let locked = "400 Bad Request: Content-MD5 OR x-amz-checksum- HTTP header is required";
        assert!(shown(locked).ends_with("set AWS_CHECKSUM_ALGORITHM=sha256"));
        assert!(!shown("400 Bad Request: InvalidBucketName").contains("CHECKSUM"));
        assert!(!shown("403 Forbidden: denied by object lock").contains("CHECKSUM"));
    }

    #[test]
    fn only_a_prefix_that_is_stored_escaped_gets_a_warning() {
        assert!(prefix_warning("s3://b/é#1").unwrap().contains("`%C3%A9%231`"));
        for place in ["s3://b", "s3://b/prod/kvdb-1", "/mnt/é#1"] {
            assert_eq!(prefix_warning(place), None, "{place}");
        }
    }

    #[test]
    fn a_role_is_used_only_on_request() {
        for env in [
            "",
            "AWS_SKIP_SIGNATURE=false",
            "AWS_ACCESS_KEY_ID=",
            "KVDB_S3_ROLE=0",
            "AWS_ROLE_ARN=x",
        ] {
            assert!(configured(env).is_err(), "{env}");
        }
        for env in ["AWS_SKIP_SIGNATURE=true", "AWS_ACCESS_KEY_ID=x", "KVDB_S3_ROLE=true"] {
            assert!(configured(env).is_ok(), "{env}");
        }
    }

    #[test]
    fn every_endpoint_variable_may_name_plain_http() {
        for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
            let allows_http = |scheme| {
                let builder =
                    configured(&format!("AWS_ACCESS_KEY_ID=x {name}={scheme}127.0.0.1:9"));
                Some(builder.ok()?.get_config_value(&Key::Client(AllowHttp))? == "true")
            };
            assert_eq!(
                ["http://", "https://", ""].map(allows_http),
                [Some(true), Some(false), None]
            );
        }
    }
}
