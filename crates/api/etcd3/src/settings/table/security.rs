//! Flags for TLS, CORS and authentication.

use crate::settings::Flag;
use crate::settings::FlagGroup::{Auth, Security};
use crate::settings::ValueKind::{Bool, List, Text, Uint};

const NO_CLIENT: &str = "a member does not connect to its own client port";

pub(super) const FLAGS: &[Flag] = &[
    Security.flag(
        "cert-file",
        Text,
        "",
        "PEM certificate of the client port, followed by its intermediate certificates.",
    ),
    Security.flag("key-file", Text, "", "Private key of the client port's certificate."),
    Security
        .flag("client-cert-file", Text, "", "Certificate for a member's connections to its own client port.")
        .ignored(NO_CLIENT),
    Security.flag("client-key-file", Text, "", "Private key of client-cert-file.").ignored(NO_CLIENT),
    Security.flag("client-cert-auth", Bool, "false", "Require a certificate from every client."),
    Security.flag("client-crl-file", Text, "", "Certificate revocation list for clients, in PEM or DER."),
    Security.flag("client-cert-allowed-hostname", List, "", "Host names allowed in a client certificate."),
    Security.flag(
        "trusted-ca-file",
        Text,
        "",
        "CA certificates for verifying clients. Setting it makes client certificates required.",
    ),
    Security.flag(
        "auto-tls",
        Bool,
        "false",
        "Use TLS on the client port with a certificate generated at startup.",
    ),
    Security.flag("peer-cert-file", Text, "", "PEM certificate for incoming and outgoing peer connections."),
    Security.flag("peer-key-file", Text, "", "Private key of the peer certificate."),
    Security.flag(
        "peer-client-cert-file",
        Text,
        "",
        "Certificate presented on outgoing peer connections. Defaults to peer-cert-file.",
    ),
    Security.flag("peer-client-key-file", Text, "", "Private key of peer-client-cert-file."),
    Security.flag("peer-client-cert-auth", Bool, "false", "Require a certificate from every peer."),
    Security.flag(
        "peer-trusted-ca-file",
        Text,
        "",
        "CA certificates for verifying peers. Setting it makes peer certificates required.",
    ),
    Security.flag(
        "peer-auto-tls",
        Bool,
        "false",
        "Use TLS between peers with certificates generated at startup. Peers are not authenticated.",
    ),
    Security.flag("peer-crl-file", Text, "", "Certificate revocation list for peers, in PEM or DER."),
    Security.flag("peer-cert-allowed-cn", List, "", "Common names allowed in a peer certificate."),
    Security.flag("peer-cert-allowed-hostname", List, "", "Host names allowed in a peer certificate."),
    Security.flag(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Do not check the hosts in a peer's certificate against its source address.",
    ),
    Security.flag("self-signed-cert-validity", Uint, "1", "Validity of generated certificates, in years."),
    Security.flag(
        "cipher-suites",
        List,
        "",
        "TLS 1.2 cipher suites, by their IANA names. Defaults to all secure suites.",
    ),
    Security.flag("tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    Security.flag("tls-max-version", Text, "", "Maximum TLS version: TLS1.2 or TLS1.3. Defaults to TLS1.3."),
    Security.flag("cors", List, "", "Origins whose web pages may call the client ports. * allows all."),
    Security.flag(
        "host-whitelist",
        List,
        "",
        "Host names accepted in non-gRPC requests without TLS. * allows all. By default, only browsers are \
         restricted, to IP addresses, localhost and the advertised names.",
    ),
    Auth.flag(
        "auth-token",
        Text,
        "simple",
        "Type of authentication token: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m.",
    ),
    Auth.flag(
        "auth-token-ttl",
        Uint,
        "300",
        "Seconds for which a simple token remains valid after its last use.",
    ),
    Auth.flag("bcrypt-cost", Uint, "10", "bcrypt cost of password hashes, from 4 to 31."),
];
