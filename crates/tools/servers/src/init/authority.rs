//! The certificate authority of a cluster, and the certificates of its members.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};

/// The common name of every member's certificate. The peer port accepts no other, so the same CA can also sign
/// client certificates.
pub const MEMBER_COMMON_NAME: &str = "quorate-member";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_DAYS: u32 = 3650;
const MEMBER_DAYS: u32 = 730;

/// A certificate and its private key, in PEM format.
pub struct CertificateFiles {
    pub certificate: String,
    pub key: String,
}

fn params(common_name: &str, hosts: Vec<String>, days: u32) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // The clock of another machine may be behind.
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = (SystemTime::now() + DAY * days).into();
    Ok(params)
}

fn authority_params(cluster_token: &str) -> anyhow::Result<CertificateParams> {
    let mut params = params(&format!("Quorate CA {cluster_token}"), Vec::new(), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Creates the CA of the cluster with this token.
pub fn create_authority(cluster_token: &str) -> anyhow::Result<CertificateFiles> {
    let key = KeyPair::generate()?;
    let certificate = authority_params(cluster_token)?.self_signed(&key)?.pem();
    Ok(CertificateFiles { certificate, key: key.serialize_pem() })
}

/// Issues the certificate of a member that is reached at `host`, or on its own machine through loopback.
pub fn issue(cluster_token: &str, authority_key: &str, host: &str) -> anyhow::Result<CertificateFiles> {
    let authority_key = KeyPair::from_pem(authority_key).context("the key of the CA is invalid")?;
    let issuer = Issuer::new(authority_params(cluster_token)?, authority_key);
    let loopback = ["localhost", "127.0.0.1"].into_iter().filter(|name| *name != host);
    let hosts = std::iter::once(host).chain(loopback).map(str::to_owned).collect();
    let mut params = params(MEMBER_COMMON_NAME, hosts, MEMBER_DAYS)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    Ok(CertificateFiles { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}
