//! The object store for file content: a bucket on an S3-compatible server, configured by the `AWS_S3_...`
//! variables.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, Uri, header};
use quorate::client::ClientTls;
use quorate_colonies_client::client::{ServerAddress, request};
use quorate_colonies_client::session::{bool_variable, client_tls, variable};
use quorate_colonies_wire::objects::S3Object;
use rusty_s3::actions::CreateMultipartUpload;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

/// The part size of multipart uploads, which are used for larger files. It is increased if there would be too
/// many parts. One part is held in memory at a time.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u16 = 10_000;
/// The timeout for a request including its body, and for each chunk of a response. It is also the validity of
/// a signature.
const TIMEOUT: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A client for one S3 bucket.
pub struct S3Store {
    endpoint: String,
    bucket: Bucket,
    credentials: Credentials,
    tls: Option<ClientTls>,
}

impl S3Store {
    pub fn from_environment() -> anyhow::Result<Self> {
        let required = |name| {
            variable(name).with_context(|| {
                format!("file content is stored in an S3-compatible object store; set {name}")
            })
        };
        let is_enabled = |name| bool_variable(name).map(Option::unwrap_or_default);
        let endpoint = required("AWS_S3_ENDPOINT")?;
        let tls =
            is_enabled("AWS_S3_TLS")?.then(|| client_tls(is_enabled("AWS_S3_SKIPVERIFY")?)).transpose()?;
        let url = format!("{}://{endpoint}", if tls.is_some() { "https" } else { "http" });
        let url = url.parse().ok().filter(|_| !endpoint.contains('/'));
        let url = url
            .with_context(|| format!("AWS_S3_ENDPOINT: {endpoint:?} must have the form HOST or HOST:PORT"))?;
        let region = variable("AWS_S3_REGION").unwrap_or_else(|| "us-east-1".to_owned());
        let bucket =
            Bucket::new(url, UrlStyle::Path, required("AWS_S3_BUCKET")?, region).context("AWS_S3_BUCKET")?;
        let credentials = Credentials::new(required("AWS_S3_ACCESSKEY")?, required("AWS_S3_SECRETKEY")?);
        Ok(Self { endpoint, bucket, credentials, tls })
    }

    /// Returns the location of an object. It omits the credentials, because every member of the colony can
    /// read it.
    pub fn reference(&self, object: String) -> S3Object {
        S3Object {
            server: self.endpoint.clone(),
            port: -1,
            tls: self.tls.is_some(),
            region: self.bucket.region().to_owned(),
            bucket: self.bucket.name().to_owned(),
            object,
            ..S3Object::default()
        }
    }

    /// Creates the bucket if the server reports that it does not exist.
    pub async fn ensure_bucket(&self) -> anyhow::Result<()> {
        if self.send(&self.bucket.head_bucket(Some(&self.credentials)), Vec::new()).await?.status() == 404 {
            self.send_checked(&self.bucket.create_bucket(&self.credentials), Vec::new()).await?;
        }
        Ok(())
    }

    /// Uploads the next `size` bytes of `from` as `object`.
    pub async fn put(&self, object: &str, from: &mut impl Read, size: u64) -> anyhow::Result<()> {
        let (bucket, credentials) = (&self.bucket, Some(&self.credentials));
        let mut read = |bytes: u64| -> anyhow::Result<Vec<u8>> {
            let mut part = vec![0; usize::try_from(bytes)?];
            from.read_exact(&mut part)?;
            Ok(part)
        };
        if size <= PART_BYTES {
            return self.send_checked(&bucket.put_object(credentials, object), read(size)?).await.map(drop);
        }
        let created = read_text(
            self.send_checked(&bucket.create_multipart_upload(credentials, object), Vec::new()).await?,
        )
        .await?;
        let created =
            CreateMultipartUpload::parse_response(&created).context("cannot start the multipart upload")?;
        let (upload, part_bytes) = (created.upload_id(), PART_BYTES.max(size.div_ceil(PARTS_MAX.into())));
        let uploading = async {
            let mut etags = Vec::new();
            for (number, start) in (1..=PARTS_MAX).zip((0..size).step_by(usize::try_from(part_bytes)?)) {
                let part = read(part_bytes.min(size - start))?;
                let stored =
                    self.send_checked(&bucket.upload_part(credentials, object, number, upload), part).await?;
                etags.push(
                    stored
                        .headers()
                        .get(header::ETAG)
                        .context("the object store returned no ETag for an uploaded part")?
                        .to_str()?
                        .to_owned(),
                );
            }
            let complete = || {
                bucket.complete_multipart_upload(
                    credentials,
                    object,
                    upload,
                    etags.iter().map(String::as_str),
                )
            };
            // This request can report an error in the body of a 200 response.
            let response_body =
                read_text(self.send_checked(&complete(), complete().body().into()).await?).await?;
            ensure!(
                !response_body.contains("<Error"),
                "cannot complete the multipart upload: {}",
                error_code(&response_body)
            );
            Ok(())
        };
        let uploaded = uploading.await;
        if uploaded.is_err() {
            // Report the original error even if the abort fails too.
            drop(
                self.send_checked(&bucket.abort_multipart_upload(credentials, object, upload), Vec::new())
                    .await,
            );
        }
        uploaded
    }

    pub async fn get(&self, object: &str, to: &mut impl Write) -> anyhow::Result<()> {
        let mut body = self
            .send_checked(
                &self.bucket.get_object(Some(&self.credentials), validate_object_name(object)?),
                Vec::new(),
            )
            .await?
            .into_body();
        while let Some(frame) = tokio::time::timeout(TIMEOUT, body.frame())
            .await
            .context("timed out while downloading from the object store")?
        {
            to.write_all(&frame?.into_data().unwrap_or_default())?;
        }
        Ok(())
    }

    pub async fn remove(&self, object: &str) -> anyhow::Result<()> {
        self.send_checked(
            &self.bucket.delete_object(Some(&self.credentials), validate_object_name(object)?),
            Vec::new(),
        )
        .await
        .map(drop)
    }

    async fn send_checked<'a>(
        &self,
        action: &impl S3Action<'a>,
        body: Vec<u8>,
    ) -> anyhow::Result<Response<Incoming>> {
        let response = self.send(action, body).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        bail!(
            "the object store at {} responded with {status} {}",
            self.endpoint,
            error_code(&read_text(response).await?)
        )
    }

    async fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        body: Vec<u8>,
    ) -> anyhow::Result<Response<Incoming>> {
        let url = action.sign(TIMEOUT);
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let server = ServerAddress { host, port: url.port_or_known_default().unwrap_or_default() };
        let path =
            url.as_str().parse::<Uri>()?.into_parts().path_and_query.context("the signed URL has no path")?;
        let http_request = Request::builder()
            .method(A::METHOD.to_str().parse::<Method>()?)
            .uri(path)
            .header(header::HOST, url.authority())
            .header(header::CONTENT_LENGTH, body.len())
            .body(body.into())?;
        tokio::time::timeout(TIMEOUT, request(&server, self.tls.as_ref(), http_request))
            .await
            .context("the request to the object store timed out")?
    }
}

/// Validates an object name. Any member may have chosen it, so it must not escape the bucket or refer to the
/// bucket itself.
fn validate_object_name(object: &str) -> anyhow::Result<&str> {
    ensure!(
        !object.split('/').any(|component| matches!(component, "" | "." | "..")),
        "{object:?} is not a valid object name"
    );
    Ok(object)
}

async fn read_text(response: Response<Incoming>) -> anyhow::Result<String> {
    let body =
        tokio::time::timeout(TIMEOUT, quorate_http::read_body(response.into_body(), RESPONSE_BYTES_MAX))
            .await?;
    let body = body.map_err(|error| anyhow!("cannot read the object store's response: {error}"))?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Extracts the error code from a response. The rest of the body is not shown, because it may echo the
/// signature.
fn error_code(response_body: &str) -> &str {
    response_body.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}
