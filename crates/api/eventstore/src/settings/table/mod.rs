//! The options of all Event Store versions, and how Quorate treats each of them.

mod supported;
mod unsupported;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    Bool,
    Number,
    Text,
}

/// How Quorate treats an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OptionSupport {
    Supported,
    /// The option is accepted, and a warning with this reason says that it has no effect.
    Ignored(&'static str),
    /// The node does not start if the option is set. The string says what to do instead.
    /// Switching it off is accepted.
    Rejected(&'static str),
    /// Only the option's default is accepted, because it describes what Quorate does. The string says why.
    DefaultOnly(&'static str),
}

/// The definition of one option.
pub(super) struct OptionSpec {
    /// The canonical name, used in errors and help, followed by its aliases.
    pub names: &'static [&'static str],
    pub kind: ValueKind,
    pub default: &'static str,
    pub support: OptionSupport,
    pub help: &'static str,
}

const fn supported(
    names: &'static [&'static str],
    kind: ValueKind,
    default: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec { names, kind, default, support: OptionSupport::Supported, help }
}

const fn ignored(names: &'static [&'static str], kind: ValueKind, reason: &'static str) -> OptionSpec {
    OptionSpec { names, kind, default: "", support: OptionSupport::Ignored(reason), help: "" }
}

const fn rejected(names: &'static [&'static str], reason: &'static str) -> OptionSpec {
    OptionSpec {
        names,
        kind: ValueKind::Text,
        default: "",
        support: OptionSupport::Rejected(reason),
        help: "",
    }
}

const fn only(names: &'static [&'static str], default: &'static str, reason: &'static str) -> OptionSpec {
    OptionSpec {
        names,
        kind: ValueKind::Text,
        default,
        support: OptionSupport::DefaultOnly(reason),
        help: "",
    }
}

/// Returns all options, the supported ones first.
pub(super) fn all_options() -> impl Iterator<Item = &'static OptionSpec> {
    supported::OPTIONS.iter().chain(unsupported::OPTIONS)
}

/// Returns whether only version 5 and earlier know this name of an option.
pub(super) fn is_version_5_name(normalized: &str) -> bool {
    const PARTS: [&str; 7] = ["exthttp", "inthttp", "prefixes", "onext", "securetcp", "ssl", "ipadvertiseas"];
    PARTS.iter().any(|part| normalized.contains(part))
}

/// Returns whether an option with this name shows that a configuration is meant for version 20 or later.
pub(super) fn is_version_20_name(normalized: &str) -> bool {
    const STARTS: [&str; 12] = [
        "advertise",
        "allowanonymous",
        "default",
        "enableatompub",
        "enableexternaltcp",
        "exthost",
        "httpport",
        "insecure",
        "inthost",
        "node",
        "replication",
        "trustedroot",
    ];
    normalized != "nodepriority" && STARTS.iter().any(|start| normalized.starts_with(start))
}
