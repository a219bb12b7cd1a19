//! Adds, removes, promotes and replaces members, by name.
//!
//! Invariant: adding a member never costs the quorum. It becomes a voter at once only if the voters that are
//! running remain a majority without it.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_admin_wire::{AdminError, ErrorCode, MembershipChange, Mode, NewMember};
use quorate_net::fairness;
use quorate_replica::membership::member_id;
use quorate_replica::{Member, MembershipRejection, MembershipRequest, RequestError};
use tokio::time::Instant;

use crate::access::Caller;
use crate::api::AdminState;
use crate::error::{invalid, request_error};
use crate::start_command::{self, SplitUrl};
use crate::status::client_urls;

/// How long a change is retried while the leader rejects it for a reason that passes. A new leader does not know
/// at once which members are up, and a learner needs time to catch up.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

fn is_transient(error: &RequestError) -> bool {
    use MembershipRejection::{InProgress, LearnerNotReady, NotEnoughStarted, Unhealthy};
    matches!(
        error,
        RequestError::Rejected { reason: InProgress | LearnerNotReady | NotEnoughStarted | Unhealthy }
    )
}

/// Returns `urls` with their host replaced.
fn on_host(urls: &[String], host: &str) -> Vec<String> {
    let host =
        if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() };
    let moved = |url: SplitUrl<'_>| format!("{}://{host}:{}", url.scheme, url.port);
    urls.iter().find_map(|url| SplitUrl::parse(url)).map(moved).into_iter().collect()
}

impl AdminState {
    fn find_member(&self, name_or_id: &str) -> Result<Member, AdminError> {
        let members = self.handle.members();
        let named: Vec<&Member> = members.iter().filter(|member| member.name == name_or_id).collect();
        if named.len() > 1 {
            return Err(invalid(format!("several members are named {name_or_id:?}; use the ID of one")));
        }
        let found =
            named.first().copied().or(members.iter().find(|member| member.id.to_string() == name_or_id));
        found.cloned().ok_or_else(|| {
            let names: Vec<String> =
                members.iter().map(|member| self.member_status(member).label().to_owned()).collect();
            ErrorCode::NotFound
                .error(format!("no member is named {name_or_id:?}; the members are {}", names.join(", ")))
        })
    }

    async fn change_members(
        &self,
        caller: &Caller,
        request: MembershipRequest,
    ) -> Result<Vec<Member>, AdminError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let user = caller.name.as_deref();
            match crate::audit::change_membership(&self.handle, "admin", user, request.clone()).await {
                Err(error) if is_transient(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => return result.map_err(request_error),
            }
        }
    }

    /// Fills in the addresses that the request leaves out, and checks it against the members other than
    /// `replaced`.
    fn complete(&self, mut new: NewMember, replaced: Option<&Member>) -> Result<NewMember, AdminError> {
        let (members, own) =
            (self.handle.members(), self.find_member(&self.handle.identity().member.to_string())?);
        let template = replaced.unwrap_or(&own);
        let template_clients = Some(client_urls(template)).filter(|urls| !urls.is_empty());
        // An Event Store node is named after its client address.
        let named_address = format!("{}://{}", start_command::scheme(&own.peer_urls), new.name);
        let named_address = SplitUrl::parse(&named_address).filter(|_| self.config.mode == Mode::EventStore);
        let host = new.host.clone().or(named_address.map(|url| url.host.to_owned()));
        if new.peer_urls.is_empty() {
            new.peer_urls = match (&host, replaced) {
                (Some(host), _) => on_host(&template.peer_urls, host),
                (None, Some(replaced)) => replaced.peer_urls.clone(),
                (None, None) => {
                    return Err(invalid(
                        "the address of the new member is missing; add --host or --peer-urls",
                    ));
                }
            };
        }
        if new.client_urls.is_empty() {
            let peer_host = new.peer_urls.first().and_then(|url| SplitUrl::parse(url)).map(|url| url.host);
            new.client_urls = match (named_address, template_clients) {
                (Some(url), _) => vec![format!("{}://{}:{}", url.scheme, url.host, url.port)],
                (None, Some(urls)) if new.peer_urls == template.peer_urls => urls,
                (None, urls) => on_host(&urls.unwrap_or(client_urls(&own)), peer_host.unwrap_or_default()),
            };
        }
        if let Some(replaced) = replaced.filter(|_| new.name.is_empty()) {
            new.name.clone_from(&replaced.name);
        }
        let others = members.iter().filter(|member| replaced.is_none_or(|replaced| replaced.id != member.id));
        check_new_member(&new, &others.collect::<Vec<_>>(), start_command::scheme(&own.peer_urls))?;
        self.check_colonies_port(&new, &members)?;
        Ok(new)
    }

    /// Checks that a new Colonies server will not be told to use the API port of another one on its host.
    fn check_colonies_port(&self, new: &NewMember, members: &[Member]) -> Result<(), AdminError> {
        let host = |urls: &[String]| urls.iter().find_map(|url| Some(SplitUrl::parse(url)?.host.to_owned()));
        let is_host_shared = members
            .iter()
            .any(|member| member.name != new.name && host(&member.peer_urls) == host(&new.peer_urls));
        let is_port_known = new.colonies_port.is_some() || self.config.colonies_ports.contains_key(&new.name);
        match self.config.mode {
            Mode::Colonies if is_host_shared && !is_port_known => {
                Err(invalid("another server runs on this host, so the new one needs its own --colonies-port"))
            }
            Mode::Colonies => Ok(()),
            _ if new.colonies_port.is_some() => {
                Err(invalid("--colonies-port applies only to 'quorate colonies'"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn add_member(
        &self,
        caller: &Caller,
        new: NewMember,
    ) -> Result<MembershipChange, AdminError> {
        self.admit(caller, self.complete(new, None)?).await
    }

    async fn admit(&self, caller: &Caller, new: NewMember) -> Result<MembershipChange, AdminError> {
        let mut change = MembershipChange::default();
        let mut members = self.handle.members().to_vec();
        if !self.config.mode.members_join_by_themselves() {
            let voters: Vec<&Member> = members.iter().filter(|member| !member.is_learner).collect();
            let can_vote = voters.len() > 1 && voters.iter().all(|voter| self.handle.is_connected(voter.id));
            let is_learner = new.is_learner || !can_vote;
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64);
            let id = member_id(&new.peer_urls, &self.handle.identity().cluster.to_string(), Some(now));
            let (name, peer_urls) = (new.name.clone(), new.peer_urls.clone());
            members = self
                .change_members(caller, MembershipRequest::Add { id, name, peer_urls, is_learner })
                .await?;
            change.member =
                members.iter().find(|member| member.id == id).map(|member| self.member_status(member));
            if is_learner && !new.is_learner {
                change.notes.push(format!(
                    "It is a learner, because another voter would endanger the quorum until it runs. Once it has \
                     started, run: quorate member promote {}",
                    start_command::quote(&new.name)
                ));
            }
        }
        let own_name =
            members.iter().find(|member| member.id == self.handle.identity().member).map(|own| &own.name);
        let start = start_command::build(&self.config, &new, &members, own_name.map_or("", String::as_str));
        change.start_command = Some(start.command);
        change.notes.extend(start.notes);
        Ok(change)
    }

    pub(crate) async fn remove_member(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<MembershipChange, AdminError> {
        let member = self.find_member(name)?;
        let removed = Some(self.member_status(&member));
        self.change_members(caller, MembershipRequest::Remove { id: member.id }).await?;
        let rejoins = "A machine that is still running joins again as a standby; stop it.";
        let notes = (self.config.mode == Mode::Etcd2).then(|| rejoins.to_owned()).into_iter().collect();
        Ok(MembershipChange { removed, notes, ..MembershipChange::default() })
    }

    pub(crate) async fn promote_member(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<MembershipChange, AdminError> {
        let id = self.find_member(name)?.id;
        let members = self.change_members(caller, MembershipRequest::Promote { id }).await?;
        let member = members.iter().find(|member| member.id == id).map(|member| self.member_status(member));
        Ok(MembershipChange { member, ..MembershipChange::default() })
    }

    /// Removes a member and adds its replacement. Everything that can be checked is checked first.
    pub(crate) async fn replace_member(
        self: &Arc<Self>,
        caller: Caller,
        name: &str,
        new: NewMember,
    ) -> Result<MembershipChange, AdminError> {
        let old = self.find_member(name)?;
        if old.id == self.handle.identity().member {
            let code =
                if self.handle.members().len() == 1 { ErrorCode::Rejected } else { ErrorCode::Unavailable };
            return Err(code.error("a member cannot replace itself; send the request to another member"));
        }
        let new =
            self.complete(NewMember { is_learner: new.is_learner || old.is_learner, ..new }, Some(&old))?;
        let state = Arc::clone(self);
        // A separate task, so that a client that disconnects does not leave the replacement half done.
        let replacing = fairness::spawn(async move {
            let removed = state.remove_member(&caller, &old.id.to_string()).await?.removed;
            let added = state.admit(&caller, new).await.map_err(|error| {
                let advice = "check 'quorate member list', and add it with 'quorate member add'";
                ErrorCode::OutcomeUnknown
                    .error(format!("the member was removed, but adding it again failed: {error}; {advice}"))
            })?;
            Ok(MembershipChange { removed, ..added })
        });
        replacing.await.map_err(|_| ErrorCode::OutcomeUnknown.error("the member is stopping"))?
    }
}

fn check_new_member(new: &NewMember, others: &[&Member], peer_scheme: &str) -> Result<(), AdminError> {
    if new.name.is_empty() || new.name.contains([',', '=']) || new.name.contains(char::is_control) {
        return Err(invalid("a member needs a name, which must not contain commas or equals signs"));
    }
    if new.peer_urls.is_empty() || new.client_urls.is_empty() {
        return Err(invalid(
            "cannot derive the addresses of the new member; add --peer-urls and --client-urls",
        ));
    }
    if let Some(url) = new.peer_urls.iter().chain(&new.client_urls).find(|url| SplitUrl::parse(url).is_none())
    {
        return Err(invalid(format!(
            "{url:?} is not a URL of the form http://HOST:PORT or https://HOST:PORT"
        )));
    }
    if peer_scheme == "https" && start_command::scheme(&new.peer_urls) == "http" {
        return Err(invalid("the members use TLS between them, so the peer URL must start with https://"));
    }
    let (name, peer_urls) = (new.name.clone(), new.peer_urls.clone());
    let request = MembershipRequest::Add { id: quorate_ids::MemberId(1), name, peer_urls, is_learner: true };
    request.check_limits().map_err(|reason| invalid(reason.to_string()))?;
    for other in others {
        let taken = if other.name == new.name {
            "this name; to replace it, run 'quorate member replace'"
        } else if other.peer_urls.iter().any(|url| new.peer_urls.contains(url)) {
            "this peer URL"
        } else if other.client_urls.iter().any(|url| new.client_urls.contains(url)) {
            "the client URL that the new member would get; choose another with --client-urls"
        } else {
            continue;
        };
        return Err(
            ErrorCode::AlreadyExists.error(format!("the member {:?} already has {taken}", other.name))
        );
    }
    Ok(())
}
