//! Builds the command that starts a member on a restored data directory.

use std::path::Path;

use clap::ValueEnum;
use quorate_admin::start_command::{SplitUrl, quote};

use crate::file::BackupDescription;
use crate::summary::BackedUpMember;

/// The configuration file that the packages install.
const CONFIG_FILE_DEFAULT: &str = "/etc/quorate/quorate.toml";
const COLONIES_PORT_DEFAULT: u16 = 50080;
/// Colonies' format of the member list requires a relay port, on which nothing listens.
const COLONIES_RELAY_PORT: u16 = 2381;

/// A command that runs a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    Start,
    Server,
    Etcd2,
    Balsa,
    Colonies,
    Eventstore,
}

impl Mode {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::from_str(name, true).ok()
    }

    /// Returns the port on which clients reach a member by default.
    fn default_client_port(self) -> u16 {
        match self {
            Self::Start | Self::Server | Self::Colonies => 2379,
            Self::Etcd2 => 4001,
            Self::Balsa => 8000,
            Self::Eventstore => 2113,
        }
    }
}

/// A cluster that is about to be started on restored data.
#[derive(Debug)]
pub(crate) struct RestoredCluster<'a> {
    pub mode: Mode,
    pub data_dir: &'a Path,
    /// The initial members. There is at least one. Where members join, the first one bootstraps.
    pub members: &'a [BackedUpMember],
    /// The configuration file of `quorate start`, if it is known.
    pub config_file: Option<&'a Path>,
    pub description: &'a BackupDescription,
}

impl RestoredCluster<'_> {
    /// Returns the shell command that starts `member`, without the settings that a backup does not record.
    pub fn start_command(&self, member: &BackedUpMember) -> String {
        let dir = quote(&self.data_dir.to_string_lossy());
        match self.mode {
            Mode::Start => {
                let file = self.config_file.map_or(CONFIG_FILE_DEFAULT.into(), Path::to_string_lossy);
                format!("quorate start --config {} --data-dir {dir}", quote(&file))
            }
            Mode::Server => self.server(member, &dir),
            Mode::Etcd2 => self.etcd2(member, &dir),
            Mode::Balsa => self.balsa(member, &dir),
            Mode::Colonies => self.colonies(member),
            Mode::Eventstore => self.eventstore(member, &dir),
        }
    }

    /// Returns whether the other members join the first one, instead of bootstrapping with it.
    pub fn others_join(&self) -> bool {
        matches!(self.mode, Mode::Etcd2 | Mode::Balsa)
    }

    fn client<'m>(&self, member: &'m BackedUpMember) -> SplitUrl<'m> {
        let published = member.client_urls.first().and_then(|url| SplitUrl::parse(url));
        published.unwrap_or_else(|| SplitUrl { port: self.mode.default_client_port(), ..peer(member) })
    }

    /// Returns the peer address of the member to join, unless `member` is the first one.
    fn first_peer(&self, member: &BackedUpMember) -> Option<String> {
        self.members.first().filter(|first| *first != member).map(|first| quote(&peer(first).address()))
    }

    fn server(&self, member: &BackedUpMember, dir: &str) -> String {
        let client = self.client(member);
        let listen_peer: Vec<String> = member
            .peer_urls
            .iter()
            .map(|url| SplitUrl::parse(url).map_or(url.clone(), SplitUrl::listen_url))
            .collect();
        let pairs = self
            .members
            .iter()
            .flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
        format!(
            "quorate server --name {} --data-dir {dir} --listen-client-urls {} --advertise-client-urls {} \
             --listen-peer-urls {} --initial-advertise-peer-urls {} --initial-cluster {}",
            quote(&member.name),
            quote(&client.listen_url()),
            quote(&format!("{}://{}", client.scheme, client.address())),
            quote(&listen_peer.join(",")),
            quote(&member.peer_urls.join(",")),
            quote(&pairs.collect::<Vec<_>>().join(",")),
        )
    }

    fn etcd2(&self, member: &BackedUpMember, dir: &str) -> String {
        format!(
            "quorate etcd2 -name {} -data-dir {dir} -addr {} -peer-addr {}{}",
            quote(&member.name),
            quote(&self.client(member).address()),
            quote(&peer(member).address()),
            self.first_peer(member).map(|first| format!(" -peers {first}")).unwrap_or_default(),
        )
    }

    fn balsa(&self, member: &BackedUpMember, dir: &str) -> String {
        let port = |prefix: &str, address: SplitUrl<'_>| {
            let (ip, host) = (address.listen_ip(), address.bare_host());
            let bind = if ip == "127.0.0.1" { String::new() } else { format!(" {prefix}_BIND_ADDR={ip}") };
            let advertise =
                if host == ip { String::new() } else { format!(" {prefix}_ADVERTISE_ADDR={}", quote(host)) };
            format!("{prefix}_SERVER_PORT={}{bind}{advertise}", address.port)
        };
        format!(
            "RAFT_NODE_ID={} RAFT_VOLUME_DIR={dir} {} {} {} quorate balsa",
            quote(&member.name),
            port("HTTP", self.client(member)),
            port("RAFT", peer(member)),
            self.first_peer(member)
                .map_or("RAFT_BOOTSTRAP=true".to_owned(), |first| format!("RAFT_JOIN={first}")),
        )
    }

    fn colonies(&self, member: &BackedUpMember) -> String {
        // The server uses the subdirectory NAME.etcd, unless the directory itself has the data.
        let is_subdirectory = self.data_dir.file_name() == Some(format!("{}.etcd", member.name).as_ref());
        let parent =
            self.data_dir.parent().filter(|parent| is_subdirectory && !parent.as_os_str().is_empty());
        let dir = parent.unwrap_or(if is_subdirectory { Path::new(".") } else { self.data_dir });
        let api_port = self.description.colonies_port.unwrap_or(COLONIES_PORT_DEFAULT);
        let insecure = if self.description.is_colonies_insecure { " --insecure" } else { "" };
        let server = |member: &BackedUpMember| {
            format!("{}={}:{COLONIES_RELAY_PORT}:{api_port}", member.name, peer(member).address())
        };
        format!(
            "quorate colonies server start{insecure} --port {api_port} --etcdname {} --etcddatadir {} --etcdhost {} \
             --etcdclientport {} --etcdpeerport {} --initial-cluster {}",
            quote(&member.name),
            quote(&dir.to_string_lossy()),
            peer(member).listen_ip(),
            self.client(member).port,
            peer(member).port,
            quote(&self.members.iter().map(server).collect::<Vec<_>>().join(",")),
        )
    }

    fn eventstore(&self, member: &BackedUpMember, dir: &str) -> String {
        let port = |prefix: &str, address: SplitUrl<'_>| {
            let (ip, host) = (address.listen_ip(), address.bare_host());
            let advertise = if host == ip {
                String::new()
            } else {
                format!(" --{prefix}-host-advertise-as {}", quote(host))
            };
            format!("--{prefix}-ip {ip} --{prefix}-port {}{advertise}", address.port)
        };
        let client = self.client(member);
        let insecure = if client.scheme == "http" { " --insecure" } else { "" };
        let others = self.members.iter().filter(|other| *other != member);
        let seeds: Vec<String> = others.map(|other| self.client(other).address()).collect();
        let gossip = match self.members.len() {
            1 => String::new(),
            size => format!(" --cluster-size {size} --gossip-seed {}", quote(&seeds.join(","))),
        };
        format!(
            "quorate eventstore{insecure} --db {dir} {} {}{gossip}",
            port("node", client),
            port("replication", peer(member))
        )
    }
}

fn peer(member: &BackedUpMember) -> SplitUrl<'_> {
    let listed = member.peer_urls.iter().find_map(|url| SplitUrl::parse(url));
    listed.unwrap_or(SplitUrl { scheme: "http", host: "localhost", port: 2380 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(mode: Mode, dir: &str, number: usize) -> String {
        let member = |name: &str, host: &str| BackedUpMember {
            name: name.to_owned(),
            peer_urls: vec![format!("https://{host}:7")],
            client_urls: vec![format!("https://{host}:8")],
            is_learner: false,
        };
        let members = [member("a", "[::1]"), member("b", "b.example")];
        let cluster = RestoredCluster {
            mode,
            data_dir: Path::new(dir),
            members: &members,
            config_file: None,
            description: &BackupDescription::default(),
        };
        cluster.start_command(&members[number])
    }

    #[test]
    fn host_names_are_advertised_and_not_listened_on() {
        assert!(command(Mode::Server, "d", 0).contains("--listen-peer-urls 'https://[::1]:7' "));
        assert!(command(Mode::Server, "d", 1).contains("--listen-client-urls https://0.0.0.0:8 "));
        assert!(
            command(Mode::Eventstore, "d", 1)
                .contains("--node-ip 0.0.0.0 --node-port 8 --node-host-advertise-as b.example")
        );
        assert!(
            command(Mode::Balsa, "d", 1)
                .ends_with("RAFT_ADVERTISE_ADDR=b.example RAFT_JOIN='[::1]:7' quorate balsa")
        );
    }

    #[test]
    fn directories_are_quoted_and_colonies_gets_the_parent_of_its_own() {
        assert!(command(Mode::Etcd2, "it's mine", 0).contains(r"-data-dir 'it'\''s mine' "));
        for (dir, expected) in [("/v/a.etcd", "/v"), ("a.etcd", "."), ("/v/b.etcd", "/v/b.etcd")] {
            assert!(command(Mode::Colonies, dir, 0).contains(&format!("--etcddatadir {expected} ")), "{dir}");
        }
    }
}
