//! Flags of TLS, of browsers' origins, and of users.

use crate::settings::Flag;
use crate::settings::Group::{Auth, Security};
use crate::settings::Kind::{Bool, List, Text, Uint};

const NO_CLIENT: &str = "a member does not call its own client port";

pub(super) const FLAGS: &[Flag] = &[
    Security.flag("cert-file", Text, "", "Certificate for the client port, PEM, then those up to its CA."),
    Security.flag("key-file", Text, "", "Key of the certificate for the client port."),
    Security
        .flag("client-cert-file", Text, "", "Certificate for a member's calls to its own client port.")
        .ignored(NO_CLIENT),
    Security.flag("client-key-file", Text, "", "Key of client-cert-file.").ignored(NO_CLIENT),
    Security.flag("client-cert-auth", Bool, "false", "Demand a certificate of every client."),
    Security.flag("client-crl-file", Text, "", "Revoked client certificates, PEM or DER."),
    Security.flag("client-cert-allowed-hostname", List, "", "Host names that a client certificate may have."),
    Security.flag(
        "trusted-ca-file",
        Text,
        "",
        "CA certificates that clients' certificates are checked against; demands them.",
    ),
    Security.flag("auto-tls", Bool, "false", "TLS on the client port with a certificate made at start."),
    Security.flag("peer-cert-file", Text, "", "Certificate for the peer port and for dialling peers, PEM."),
    Security.flag("peer-key-file", Text, "", "Key of the certificate for the peer port."),
    Security.flag(
        "peer-client-cert-file",
        Text,
        "",
        "Certificate to show to peers that are dialled; peer-cert-file if empty.",
    ),
    Security.flag("peer-client-key-file", Text, "", "Key of peer-client-cert-file."),
    Security.flag("peer-client-cert-auth", Bool, "false", "Demand a certificate of every peer."),
    Security.flag(
        "peer-trusted-ca-file",
        Text,
        "",
        "CA certificates that peers' certificates are checked against; demands them.",
    ),
    Security.flag(
        "peer-auto-tls",
        Bool,
        "false",
        "TLS between peers with certificates made at start; nobody is checked.",
    ),
    Security.flag("peer-crl-file", Text, "", "Revoked peer certificates, PEM or DER."),
    Security.flag("peer-cert-allowed-cn", List, "", "Common names that a peer certificate may have."),
    Security.flag("peer-cert-allowed-hostname", List, "", "Host names that a peer certificate may have."),
    Security.flag(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Don't compare the hosts in a peer's certificate with the address that it comes from.",
    ),
    Security.flag("self-signed-cert-validity", Uint, "1", "Years that certificates made at start are valid."),
    Security.flag(
        "cipher-suites",
        List,
        "",
        "Cipher suites of TLS 1.2, by their IANA names; all that are safe if empty.",
    ),
    Security.flag("tls-min-version", Text, "TLS1.2", "Lowest TLS version: TLS1.2 or TLS1.3."),
    Security.flag("tls-max-version", Text, "", "Highest TLS version: TLS1.2 or TLS1.3; TLS1.3 if empty."),
    Security.flag("cors", List, "*", "Web origins whose pages may call; * or empty: all."),
    Security.flag(
        "host-whitelist",
        List,
        "*",
        "Host names that requests without TLS may be addressed to, gRPC apart; * or empty: all.",
    ),
    Auth.flag(
        "auth-token",
        Text,
        "simple",
        "Kind of token: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.",
    ),
    Auth.flag("auth-token-ttl", Uint, "300", "Seconds that a simple token lives after its last use."),
    Auth.flag("bcrypt-cost", Uint, "10", "Cost of password hashes, 4 to 31."),
];
