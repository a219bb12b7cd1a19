//! The store that holds what is in files: a bucket of any server that speaks S3, named by `AWS_S3_...`.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, Uri, header};
use quorate::client::ClientTls;
use quorate_colonies_client::client::{Address, request};
use quorate_colonies_client::session::{switch, trusting, variable};
use quorate_colonies_wire::objects::S3Object;
use rusty_s3::actions::CreateMultipartUpload;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};

/// What is longer goes in parts of this size, or larger ones where they would be too many. One part is in memory.
const PART_BYTES: u64 = 16 << 20;
const PARTS_MAX: u16 = 10_000;
/// For a request with its part, or for the next bytes of an answer. So long a signature holds, too.
const TIMEOUT: Duration = Duration::from_secs(600);
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub struct Store {
    endpoint: String,
    bucket: Bucket,
    credentials: Credentials,
    tls: Option<ClientTls>,
}

impl Store {
    pub fn from_environment() -> anyhow::Result<Self> {
        let needed = |name| {
            variable(name)
                .with_context(|| format!("what is in files lies in a store that speaks S3: set {name}"))
        };
        let is_on = |name| switch(name).map(Option::unwrap_or_default);
        let endpoint = needed("AWS_S3_ENDPOINT")?;
        let tls = is_on("AWS_S3_TLS")?.then(|| trusting(is_on("AWS_S3_SKIPVERIFY")?)).transpose()?;
        let url = format!("{}://{endpoint}", if tls.is_some() { "https" } else { "http" });
        let url = url.parse().ok().filter(|_| !endpoint.contains('/'));
        let url = url.with_context(|| format!("AWS_S3_ENDPOINT: {endpoint:?} is no HOST or HOST:PORT"))?;
        let region = variable("AWS_S3_REGION").unwrap_or_else(|| "us-east-1".to_owned());
        let bucket =
            Bucket::new(url, UrlStyle::Path, needed("AWS_S3_BUCKET")?, region).context("AWS_S3_BUCKET")?;
        let credentials = Credentials::new(needed("AWS_S3_ACCESSKEY")?, needed("AWS_S3_SECRETKEY")?);
        Ok(Self { endpoint, bucket, credentials, tls })
    }

    /// Where an object lies. Without the keys: every member of the colony can read this.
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

    /// Makes the bucket, if it is known not to be there.
    pub async fn prepare(&self) -> anyhow::Result<()> {
        if self.send(&self.bucket.head_bucket(Some(&self.credentials)), Vec::new()).await?.status() == 404 {
            self.call(&self.bucket.create_bucket(&self.credentials), Vec::new()).await?;
        }
        Ok(())
    }

    /// Stores the next `size` bytes.
    pub async fn put(&self, object: &str, from: &mut impl Read, size: u64) -> anyhow::Result<()> {
        let (bucket, keys) = (&self.bucket, Some(&self.credentials));
        let mut read = |bytes: u64| -> anyhow::Result<Vec<u8>> {
            let mut part = vec![0; usize::try_from(bytes)?];
            from.read_exact(&mut part)?;
            Ok(part)
        };
        if size <= PART_BYTES {
            return self.call(&bucket.put_object(keys, object), read(size)?).await.map(drop);
        }
        let begun = text(self.call(&bucket.create_multipart_upload(keys, object), Vec::new()).await?).await?;
        let begun = CreateMultipartUpload::parse_response(&begun).context("the store began no upload")?;
        let (upload, part_bytes) = (begun.upload_id(), PART_BYTES.max(size.div_ceil(PARTS_MAX.into())));
        let uploading = async {
            let mut tags = Vec::new();
            for (number, start) in (1..=PARTS_MAX).zip((0..size).step_by(usize::try_from(part_bytes)?)) {
                let part = read(part_bytes.min(size - start))?;
                let stored = self.call(&bucket.upload_part(keys, object, number, upload), part).await?;
                tags.push(
                    stored.headers().get(header::ETAG).context("a part got no ETag")?.to_str()?.to_owned(),
                );
            }
            let complete =
                || bucket.complete_multipart_upload(keys, object, upload, tags.iter().map(String::as_str));
            // This call may fail after it has said 200.
            let answer = text(self.call(&complete(), complete().body().into()).await?).await?;
            ensure!(!answer.contains("<Error"), "the store did not join the parts: {}", code(&answer));
            Ok(())
        };
        let uploaded = uploading.await;
        if uploaded.is_err() {
            // The first error is the one to tell.
            drop(self.call(&bucket.abort_multipart_upload(keys, object, upload), Vec::new()).await);
        }
        uploaded
    }

    pub async fn get(&self, object: &str, to: &mut impl Write) -> anyhow::Result<()> {
        let mut body = self
            .call(&self.bucket.get_object(Some(&self.credentials), within(object)?), Vec::new())
            .await?
            .into_body();
        while let Some(frame) =
            tokio::time::timeout(TIMEOUT, body.frame()).await.context("the store sends no more")?
        {
            to.write_all(&frame?.into_data().unwrap_or_default())?;
        }
        Ok(())
    }

    pub async fn remove(&self, object: &str) -> anyhow::Result<()> {
        self.call(&self.bucket.delete_object(Some(&self.credentials), within(object)?), Vec::new())
            .await
            .map(drop)
    }

    async fn call<'a>(
        &self,
        action: &impl S3Action<'a>,
        body: Vec<u8>,
    ) -> anyhow::Result<Response<Incoming>> {
        let response = self.send(action, body).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        bail!("the store at {} answered {status} {}", self.endpoint, code(&text(response).await?))
    }

    async fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        body: Vec<u8>,
    ) -> anyhow::Result<Response<Incoming>> {
        let url = action.sign(TIMEOUT);
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let server = Address { host, port: url.port_or_known_default().unwrap_or_default() };
        let path = url.as_str().parse::<Uri>()?.into_parts().path_and_query.context("a URL has a path")?;
        let asked = Request::builder()
            .method(A::METHOD.to_str().parse::<Method>()?)
            .uri(path)
            .header(header::HOST, url.authority())
            .header(header::CONTENT_LENGTH, body.len())
            .body(body.into())?;
        tokio::time::timeout(TIMEOUT, request(&server, self.tls.as_ref(), asked))
            .await
            .context("the store does not answer")?
    }
}

/// Any member may have named the object: it must not lead out of the bucket, nor be the bucket itself.
fn within(object: &str) -> anyhow::Result<&str> {
    ensure!(
        !object.split('/').any(|step| matches!(step, "" | "." | "..")),
        "{object:?} is no object of the bucket"
    );
    Ok(object)
}

async fn text(response: Response<Incoming>) -> anyhow::Result<String> {
    let body = tokio::time::timeout(TIMEOUT, quorate_http::read_body(response.into_body(), ANSWER_BYTES_MAX))
        .await?;
    let body = body.map_err(|error| anyhow!("the store's answer broke off: {error}"))?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// What an error is called. The rest of it may repeat the signature.
fn code(answer: &str) -> &str {
    answer.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}
