//! Tests of certificate files that change while a member is running.

use std::time::Instant;

use super::*;

/// Reconnects until `done` returns true. A reload takes effect within a second.
async fn connect_until(
    acceptor: &TlsAcceptor,
    connector: &TlsConnector,
    description: &str,
    done: impl Fn(&ConnectionResult) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let outcome = connect_pair(acceptor, connector).await;
        if done(&outcome) {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting for: {description}; {outcome:?}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn is_ok(outcome: &ConnectionResult) -> bool {
    outcome.server.is_ok() && outcome.client.is_ok()
}

#[tokio::test]
async fn expired_certificate_is_replaced_without_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let acceptor = acceptor(&server_settings(&ca.sign("server", expired)))
        .expect("an expired certificate can be loaded");
    let connector = connector(&client_settings(&ca, None)).expect("the settings are valid");
    connect_pair(&acceptor, &connector).await.assert_rejected("expired", "has expired");
    ca.sign_default("server");
    connect_until(&acceptor, &connector, "the new certificate is served", is_ok).await;
}

#[tokio::test]
async fn new_ca_file_takes_effect_on_both_sides_without_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, next) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "next"));
    let (server, client) = (ca.sign_default("server"), ca.sign_default("client"));
    let settings = TlsSettings { trusted_ca_file: Some(ca.file.clone()), ..server_settings(&server) };
    let acceptor = acceptor(&settings).expect("the settings are valid");
    let connector = connector(&client_settings(&ca, Some(&client))).expect("the settings are valid");
    connect_pair(&acceptor, &connector).await.assert_ok();
    // Replace all three files: the CA and the two certificates that it signed.
    std::fs::copy(&next.file, &ca.file).expect("the CA file can be copied");
    next.sign_default("server");
    next.sign_default("client");
    connect_until(&acceptor, &connector, "the new CA is trusted", is_ok).await;
}

#[tokio::test]
async fn invalid_files_are_ignored_until_fixed() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, next) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "next"));
    let server = ca.sign_default("server");
    let acceptor = acceptor(&server_settings(&server)).expect("the settings are valid");
    let old = connector(&client_settings(&ca, None)).expect("the settings are valid");
    let new = connector(&client_settings(&next, None)).expect("the settings are valid");
    std::fs::write(&server.0, b"half a certifi").expect("the file can be written");
    // Wait for longer than the check interval, so that the broken file is noticed. The previous certificate
    // stays in use.
    let deadline = Instant::now() + quorate_tls::RELOAD_CHECK_INTERVAL + Duration::from_millis(200);
    while Instant::now() < deadline {
        connect_pair(&acceptor, &old).await.assert_ok();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The same holds for a new certificate whose key has not been written yet.
    let (cert, key) = next.sign_default("replacement");
    std::fs::copy(cert, &server.0).expect("the certificate can be copied");
    let deadline = Instant::now() + quorate_tls::RELOAD_CHECK_INTERVAL + Duration::from_millis(200);
    while Instant::now() < deadline {
        connect_pair(&acceptor, &old).await.assert_ok();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    std::fs::copy(key, &server.1).expect("the key can be copied");
    connect_until(&acceptor, &new, "the pair is complete", is_ok).await;
}
