//! A bucket in S3-compatible storage. `object_store` signs and repeats the requests, and reads the answers.

use std::{
    fmt, mem,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::{HeaderMap, StatusCode, header::HeaderValue};
use md5::{Digest, Md5};
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, ObjectMeta, ObjectStore, PutMode, PutOptions, PutPayload, RetryConfig,
    StaticCredentialProvider, UpdateVersion,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider},
    path::Path,
};
use rustls::{ClientConfig, RootCertStore};

use super::{
    LISTED_MAX, Limits,
    bursts::{Bursts, Pause},
    deletion::Deleter,
    fault::{Fault, Peer, cause, failed, is_no_such_key, refusal, unavailable},
    transport::{Attempts, Transport},
    worker::Worker,
};
use crate::{Bucket, BucketConfig, BucketError, Credentials, Kept, Keys, Listed, Listing, OpenError, Reply};

/// A page may take many requests, as in a bucket that is full of delete markers.
const LIST_PAGE_TIME_MAX: Duration = Duration::from_mins(10);

/// If nobody takes the names of repeated uploads, no more than this are kept.
const REPEATED_MAX: usize = 4096;

/// The variables that say where keys come from. No other `AWS_*` has an effect.
const CLOUD_VARIABLES: [(&str, Key); 11] = [
    ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

pub(super) struct S3 {
    location: String,
    prefix: String,
    worker: Worker,
    reads: (AmazonS3, Limits),
    /// What makes the client of an upload. All share their connections.
    writes: (AmazonS3Builder, Limits),
    direct_writes: (AmazonS3Builder, Limits),
    deleter: Deleter,
    transports: [Transport; 3],
    repeated_puts: Arc<Mutex<Vec<String>>>,
}

impl S3 {
    /// `variable` reads the environment. It is called only for [`Credentials::Cloud`].
    pub(super) fn open(
        config: &BucketConfig,
        bucket: &str,
        prefix: &str,
        reads: Limits,
        writes: Limits,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, OpenError> {
        let credentials = config.credentials.as_ref().ok_or(OpenError::NoCredentials)?;
        let hosted = config.endpoint.as_ref().filter(|_| config.is_virtual_hosted);
        let hosted = hosted.and_then(|endpoint| endpoint.of_bucket(&config.location));
        let endpoint = hosted.as_ref().or(config.endpoint.as_ref()).map(ToString::to_string);
        let is_plain = endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        let mut roots = RootCertStore::empty();
        if !is_plain || matches!(credentials, Credentials::Cloud) {
            roots.add_parsable_certificates(queen_trust::system_authorities());
        }
        if roots.is_empty() && !is_plain {
            return Err(OpenError::NoCertificates);
        }
        let tls = tls(roots);
        let builder = |transport: &Transport, limits| {
            AmazonS3Builder::new()
                .with_bucket_name(bucket)
                .with_region(config.region.to_string())
                .with_retry(retries(limits))
                .with_http_connector(transport.clone())
        };
        let credentials = match credentials {
            Credentials::Keys(keys) => fixed(keys),
            Credentials::Cloud => {
                of_cloud(builder(&Transport::new(Peer::KeyService, tls.clone(), reads), reads), variable)?
            }
        };
        let client = |transport, limits| {
            // SHA-256 of an object would keep a core, and all reads, for a tenth of a second.
            let builder =
                builder(transport, limits).with_credentials(Arc::clone(&credentials)).with_unsigned_payload(true);
            match &endpoint {
                Some(endpoint) => builder.with_endpoint(endpoint).with_virtual_hosted_style_request(hosted.is_some()),
                // Amazon's certificates do not cover names with more dots.
                None => builder.with_virtual_hosted_style_request(config.is_virtual_hosted || !bucket.contains('.')),
            }
        };
        let transports = [reads, writes, reads].map(|limits| Transport::new(Peer::Store, tls.clone(), limits));
        let [for_reads, for_writes, for_direct_writes] = &transports;
        let writer = client(for_writes, writes);
        Ok(Self {
            location: config.location.to_string(),
            prefix: prefix.to_owned(),
            worker: Worker::start()?,
            reads: (built(client(for_reads, reads)), reads),
            deleter: Deleter {
                bulk: built(writer.clone()),
                single: built(writer.clone().with_disable_bulk_delete(true)),
            },
            writes: (writer, writes),
            direct_writes: (client(for_direct_writes, reads), reads),
            transports,
            repeated_puts: Arc::default(),
        })
    }

    /// Uploads an object with the client and the payload that `prepared` gives, and notes if that takes several requests.
    fn upload(
        &self,
        name: &str,
        time_max: Duration,
        pause: Pause,
        prepared: impl Future<Output = Result<(AmazonS3, PutPayload), BucketError>> + Send + 'static,
    ) -> Reply<()> {
        let (path, name, repeated_puts) = (self.path(name), name.to_owned(), Arc::clone(&self.repeated_puts));
        self.worker.run(time_max, async move {
            let (client, payload) = prepared.await?;
            // The transport finds both in the request.
            let (mut options, attempts) = (PutOptions::default(), Attempts::default());
            options.extensions.insert(pause);
            options.extensions.insert(attempts.clone());
            client.put_opts(&path?, payload, options).await.map_err(failed)?;
            let mut names = repeated_puts.lock().expect("nothing panics with it");
            if attempts.count() > 1 && names.len() < REPEATED_MAX {
                names.push(name);
            }
            Ok(())
        })
    }

    /// `None` for the empty object that consoles make to stand for a folder.
    fn listed(&self, object: &ObjectMeta) -> Option<Listed> {
        let name = object.location.as_ref().strip_prefix(&self.prefix).filter(|name| name.contains('/'))?;
        Some(Listed { name: name.to_owned(), bytes: object.size, written_us: object.last_modified.timestamp_micros() })
    }

    fn path(&self, name: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|_| unavailable(format!("{name:?} is no name of an object")))
    }
}

fn built(builder: AmazonS3Builder) -> AmazonS3 {
    builder.build().expect("it has a bucket, keys and a transport")
}

/// The payload of an upload, and a client that sends its checksum.
async fn with_checksum(builder: AmazonS3Builder, parts: Vec<Bytes>) -> (AmazonS3, PutPayload) {
    let (mut sum, mut bursts) = (Md5::new(), Vec::new());
    for burst in Bursts::new(parts) {
        if !bursts.is_empty() {
            // Reads share this thread.
            tokio::time::sleep(Pause::SHORTEST.0).await;
        }
        sum.update(&burst);
        bursts.push(burst);
    }
    (sending_checksum(builder, sum), PutPayload::from_iter(bursts))
}

/// A client that sends `Content-MD5`. That is the one checksum which all stores verify, and Object Lock demands one. It has to
/// be signed, and `object_store` signs only the headers of a client.
fn sending_checksum(builder: AmazonS3Builder, sum: Md5) -> AmazonS3 {
    let mut headers = HeaderMap::new();
    headers.insert("content-md5", HeaderValue::try_from(BASE64_STANDARD.encode(sum.finalize())).expect("it is ASCII"));
    built(builder.with_client_options(ClientOptions::new().with_default_headers(headers)))
}

/// The content and the ETag of a small object, if it exists.
async fn current(client: &AmazonS3, path: &Path) -> Result<Option<(Bytes, Option<String>)>, BucketError> {
    let found = match client.get_opts(path, GetOptions::default()).await {
        Err(error) if is_no_such_key(&error) => return Ok(None),
        found => found.map_err(failed)?,
    };
    let e_tag = found.meta.e_tag.clone();
    Ok(Some((found.bytes().await.map_err(failed)?, e_tag)))
}

fn tls(roots: RootCertStore) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(queen_trust::provider());
    let builder = builder.with_safe_default_protocol_versions().expect("ring has them");
    builder.with_root_certificates(roots).with_no_client_auth()
}

fn retries(limits: Limits) -> RetryConfig {
    let backoff = BackoffConfig { init_backoff: limits.pause, max_backoff: limits.pause * 20 / 3, base: 3.0 };
    RetryConfig { backoff, max_retries: 10, retry_timeout: limits.retry }
}

fn fixed(keys: &Keys) -> AwsCredentialProvider {
    let Keys { access_key_id: key_id, secret_access_key: secret_key, session_token: token } = keys.clone();
    Arc::new(StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token }))
}

fn of_cloud(
    mut builder: AmazonS3Builder,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<AwsCredentialProvider, OpenError> {
    for (name, key) in CLOUD_VARIABLES {
        if let Some(value) = variable(name).filter(|value| !value.is_empty()) {
            builder = builder.with_config(key, value.trim());
        }
    }
    let client = builder.build().map_err(|error| OpenError::CloudVariables(cause(&error).into()))?;
    Ok(Arc::clone(client.credentials()))
}

fn has_status(error: &object_store::Error, status: StatusCode) -> bool {
    refusal(error).is_some_and(|refusal| refusal.status == status)
}

impl Bucket for S3 {
    fn location(&self) -> &str {
        &self.location
    }

    fn put(&self, name: &str, parts: Vec<Bytes>, bytes_per_s: Option<u64>) -> Reply<()> {
        let ((builder, limits), pause) = (self.writes.clone(), Pause::for_rate(bytes_per_s));
        let time_max = limits.total(parts.iter().map(|part| part.len() as u64).sum());
        self.upload(name, time_max, pause, async move { Ok(with_checksum(builder, parts).await) })
    }

    fn put_direct(&self, name: &str, content: Bytes) -> Reply<()> {
        let (builder, limits) = self.direct_writes.clone();
        self.upload(name, limits.total(content.len() as u64), Pause::NONE, async move {
            // On this thread, MD5 would hold up reads, and limit all uploads to one core.
            let summed = tokio::task::spawn_blocking(move || (Md5::new_with_prefix(&content), content)).await;
            let (sum, content) = summed.map_err(|error| unavailable(error.to_string()))?;
            Ok((sending_checksum(builder, sum), content.into()))
        })
    }

    fn create(&self, name: &str, content: Bytes) -> Reply<bool> {
        let ((builder, limits), path) = (self.writes.clone(), self.path(name));
        self.worker.run(limits.total(content.len() as u64), async move {
            let (path, (client, payload)) = (path?, with_checksum(builder, vec![content]).await);
            match client.put_opts(&path, payload.clone(), PutMode::Create.into()).await {
                Ok(_) => Ok(true),
                Err(error) if has_status(&error, StatusCode::PRECONDITION_FAILED) => Ok(false),
                // As some versions of MinIO answer.
                Err(error) if has_status(&error, StatusCode::NOT_MODIFIED) => Ok(false),
                // A store without conditional writes leaves a moment in which two writers both succeed.
                Err(error) if has_status(&error, StatusCode::NOT_IMPLEMENTED) => {
                    match client.get_opts(&path, GetOptions::default()).await {
                        Err(error) if is_no_such_key(&error) => {
                            client.put_opts(&path, payload, PutOptions::default()).await.map(|_| true).map_err(failed)
                        }
                        found => found.map(|_| false).map_err(failed),
                    }
                }
                Err(error) => Err(failed(error)),
            }
        })
    }

    fn replace(&self, name: &str, content: Bytes) -> Reply<bool> {
        let ((builder, limits), reader, path) = (self.writes.clone(), self.reads.0.clone(), self.path(name));
        self.worker.run(limits.total(content.len() as u64), async move {
            let (path, (client, payload)) = (path?, with_checksum(builder, vec![content.clone()]).await);
            let before = current(&reader, &path).await?;
            let mode = match &before {
                None => PutMode::Create,
                Some((_, None)) => PutMode::Overwrite,
                Some((_, e_tag)) => PutMode::Update(UpdateVersion { e_tag: e_tag.clone(), version: None }),
            };
            match client.put_opts(&path, payload.clone(), mode.into()).await {
                Ok(_) => return Ok(true),
                Err(error) if refusal(&error).is_some_and(|refusal| !refusal.is_transient()) => {}
                Err(error) => return Err(failed(error)),
            }
            match current(&reader, &path).await? {
                // The condition held, so the store does not understand it.
                now if now == before => {
                    client.put_opts(&path, payload, PutOptions::default()).await.map(|_| true).map_err(failed)
                }
                // An earlier attempt may have written it.
                now => Ok(now.is_some_and(|(found, _)| found == content)),
            }
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> Reply<Bytes> {
        let ((client, limits), path) = (self.reads.clone(), self.path(name));
        self.worker.run(limits.total(range.end.saturating_sub(range.start)), async move {
            let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
            let found = match client.get_opts(&path?, options).await {
                Err(error) if has_status(&error, StatusCode::RANGE_NOT_SATISFIABLE) => return Ok(Bytes::new()),
                Err(error) if is_no_such_key(&error) => return Err(BucketError::NotFound),
                found => found.map_err(failed)?,
            };
            let bytes = (found.range.end - found.range.start) as usize;
            let read = found.bytes().await.map_err(failed)?;
            if read.len() != bytes {
                return Err(unavailable(format!("the answer has {} bytes for a range of {bytes}", read.len())));
            }
            Ok(read)
        })
    }

    fn delete(&self, names: Vec<String>) -> Reply<Vec<Kept>> {
        // They may take a request each.
        let (deleter, time) = (self.deleter.clone(), self.writes.1.total(0) + Duration::from_secs(names.len() as u64));
        let objects: Result<_, _> = names.into_iter().map(|name| self.path(&name).map(|path| (name, path))).collect();
        self.worker.run(time, async move { deleter.delete(objects?).await })
    }

    fn list(&self, folder: &str) -> Listing<'_> {
        let objects = match self.path(folder) {
            Ok(path) => built(self.writes.0.clone()).list(Some(&path)).fuse(),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let pages = stream::try_unfold(objects, |mut objects| {
            self.worker.run(LIST_PAGE_TIME_MAX, async move {
                let page: Vec<_> = objects.by_ref().take(LISTED_MAX).try_collect().await.map_err(no_listing)?;
                Ok((!page.is_empty()).then_some((page, objects)))
            })
        });
        pages.map_ok(|page| page.iter().filter_map(|object| self.listed(object)).collect()).boxed()
    }

    fn hedged_requests(&self) -> u64 {
        self.transports.iter().map(Transport::hedges).sum()
    }

    fn take_repeated_puts(&self) -> Vec<String> {
        mem::take(&mut self.repeated_puts.lock().expect("nothing panics with it"))
    }
}

fn no_listing(error: object_store::Error) -> BucketError {
    match Fault::behind(&error) {
        Some(_) => failed(error),
        None => unavailable("the answer is no listing; QUEEN_TIER_ENDPOINT must not have the bucket's name"),
    }
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3").field(&self.location).finish()
    }
}
