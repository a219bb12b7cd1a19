//! The members and ports of the cluster that `quorate init` describes, and the text of their files.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::ensure;
use quorate_config::host_and_port;
use quorate_config::settings::Api;
use serde::{Deserialize, Serialize};
use toml::Value as Toml;

use super::authority::MEMBER_COMMON_NAME;

const PEER_PORT: u16 = 2380;
/// The distance between the ports of two members on the same host.
const PORT_STRIDE: u16 = 10;
/// The maximum number of members, which keeps the ports of members on one host in range.
const MEMBERS_MAX: usize = 64;

/// What all members have in common. It is stored, so that members that join later get the same settings.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterPlan {
    pub token: String,
    pub apis: Vec<String>,
    pub data_dir: Option<PathBuf>,
    pub bind: Option<IpAddr>,
    pub port_base: Option<u16>,
    pub colonies_server_id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMember {
    pub name: String,
    pub host: String,
    /// The number of earlier members on the same host.
    earlier_on_host: u16,
}

/// Parses members of the form `[NAME=]HOST`. A member without a name is named after its host if that is unique
/// and not an IP address, and otherwise after its position.
pub fn parse_members(arguments: &[String]) -> anyhow::Result<Vec<PlannedMember>> {
    ensure!(arguments.len() <= MEMBERS_MAX, "a cluster may have at most {MEMBERS_MAX} members");
    let host_of = |argument: &String| {
        argument.rsplit('=').next().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase()
    };
    let is_word = |text: &str| {
        text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let mut members: Vec<PlannedMember> = Vec::new();
    for (index, argument) in arguments.iter().enumerate() {
        let host = host_of(argument);
        let ip = host.parse::<IpAddr>().ok();
        ensure!(
            ip.map_or(is_word(&host), |ip| !ip.is_unspecified()),
            "{argument:?} must be HOST or NAME=HOST, with the host name or IP address of a machine and no port"
        );
        let is_shared = arguments.iter().filter(|other| host_of(other) == host).count() > 1;
        let name = match argument.split_once('=') {
            Some((name, _)) => name.to_owned(),
            None if ip.is_some() || is_shared => format!("m{}", index + 1),
            None => host.clone(),
        };
        ensure!(is_word(&name), "{name:?} is not a valid name; use letters, digits, '-', '_' and '.'");
        ensure!(members.iter().all(|member| member.name != name), "two members are named {name:?}");
        let earlier_on_host = members.iter().filter(|member| member.host == host).count() as u16;
        members.push(PlannedMember { name, host, earlier_on_host });
    }
    Ok(members)
}

impl ClusterPlan {
    fn apis(&self) -> impl Iterator<Item = Api> {
        Api::ALL.into_iter().filter(|api| self.apis.iter().any(|name| name == api.name()))
    }

    /// Returns the port of an API, or with `None` the peer port.
    fn port(&self, member: &PlannedMember, api: Option<Api>) -> u16 {
        let position = Api::ALL.iter().position(|known| Some(*known) == api).unwrap_or(Api::ALL.len());
        let first = match self.port_base {
            Some(base) => base + position as u16,
            None => api.map_or(PEER_PORT, Api::default_port),
        };
        first + PORT_STRIDE * member.earlier_on_host
    }

    pub fn peer_address(&self, member: &PlannedMember) -> String {
        host_and_port(&member.host, self.port(member, None))
    }

    /// Returns the URLs at which the administration commands reach the members.
    pub fn endpoints(&self, members: &[PlannedMember]) -> String {
        let url = |member: &PlannedMember| {
            format!("https://{}", host_and_port(&member.host, self.port(member, self.apis().next())))
        };
        members.iter().map(url).collect::<Vec<_>>().join(",")
    }

    fn bind(&self, member: &PlannedMember) -> String {
        match self.bind.or(member.host.parse().ok()) {
            Some(ip) => ip.to_string(),
            None if member.host == "localhost" => "127.0.0.1".to_owned(),
            None => "0.0.0.0".to_owned(),
        }
    }

    /// Returns the configuration file of `member`, which bootstraps the cluster unless it `joins`.
    pub fn config_text(&self, member: &PlannedMember, members: &[PlannedMember], joins: bool) -> String {
        let quoted = |text: &str| Toml::from(text).to_string();
        let data_dir = match &self.data_dir {
            Some(dir) if member.earlier_on_host > 0 && dir.is_absolute() => {
                format!("{}-{}", dir.display(), member.name)
            }
            Some(dir) => dir.display().to_string(),
            None => "data".to_owned(),
        };
        let listed =
            members.iter().map(|member| format!("  \"{}={}\",\n", member.name, self.peer_address(member)));
        let mut text = format!(
            r#"# Paths are relative to this file. 'quorate start --help' lists all settings.
name = "{name}"
data_dir = {data_dir}
apis = {apis}
# The address under which clients and the other members reach this machine, and the IP address to listen on.
host = "{host}"
bind = "{bind}"

# These settings apply only while the member has no data.
[cluster]
# "new" bootstraps the cluster. "existing" joins it after 'quorate member add' or 'quorate member replace'.
state = "{state}"
token = "{token}"
members = [
{listed}]

[tls]
cert_file = "member.pem"
key_file = "member.key"
ca_file = "ca.pem"

[auth]
# The initial password. Once the cluster runs, you may remove this line and the file.
root_password_file = "root.password"
required = true

[peer]
listen = "{peer_port}"
tls.allowed_common_names = ["{MEMBER_COMMON_NAME}"]
"#,
            name = member.name,
            data_dir = quoted(&data_dir),
            apis = Toml::from(self.apis().map(Api::name).collect::<Vec<_>>()),
            host = member.host,
            bind = self.bind(member),
            state = if joins { "existing" } else { "new" },
            token = self.token,
            listed = listed.collect::<String>(),
            peer_port = self.port(member, None),
        );
        for api in self.apis() {
            let _ = write!(text, "\n[{}]\nlisten = \"{}\"\n", api.name(), self.port(member, Some(api)));
            if let Some(id) = self.colonies_server_id.as_ref().filter(|_| api == Api::Colonies) {
                let _ = writeln!(text, "server_id = \"{id}\"");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(arguments: &[&str]) -> anyhow::Result<Vec<String>> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Ok(parse_members(&arguments)?.into_iter().map(|member| member.name).collect())
    }

    #[test]
    fn members_are_named_after_their_host_or_position() {
        let parsed = names(&["a.example", "10.0.0.2", "x=fd00::3", "localhost", "localhost"]);
        assert_eq!(parsed.expect("the members are valid"), ["a.example", "m2", "x", "m4", "m5"]);
    }

    #[test]
    fn a_name_cannot_escape_the_directory_and_a_host_has_no_port() {
        for arguments in
            [&["../a=h"][..], &["=h"], &["a="], &["h:2380"], &["0.0.0.0"], &["a=h", "a=i"], &["a\"b"]]
        {
            assert!(names(arguments).is_err(), "{arguments:?}");
        }
    }
}
