//! The members API of etcd 2.x.

use std::time::{SystemTime, UNIX_EPOCH};

use http::{Method, Response, StatusCode, request};
use quorate_admin::audit::change_membership;
use quorate_ids::MemberId;
use quorate_net::HttpStatus as _;
use quorate_net::forms::media_type;
use quorate_net::listener::{Body, BodyReservation, JSON, RequestBody, not_allowed, reply};
use quorate_replica::membership::member_id;
use quorate_replica::{Member, MembershipRejection, MembershipRequest, RequestError};
use quorate_server::advertised;

use super::auth::{RequiredPermission, StatusError};
use super::json::{array, quoted};
use super::routes::message_response;
use super::{Etcd2Thread, form, method_not_allowed};

/// The maximum body size of a membership request.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

impl From<RequestError> for StatusError {
    fn from(error: RequestError) -> Self {
        let (status, message) = match &error {
            RequestError::Rejected { reason } => match reason {
                MembershipRejection::NotFound => (StatusCode::NOT_FOUND, error.to_string()),
                MembershipRejection::IdExists => (StatusCode::CONFLICT, "membership: ID exists".into()),
                MembershipRejection::PeerUrlExists => {
                    (StatusCode::CONFLICT, "membership: peerURL exists".into())
                }
                MembershipRejection::NameTooLong | MembershipRejection::UrlsTooLong => {
                    (StatusCode::BAD_REQUEST, error.to_string())
                }
                MembershipRejection::TooManyMembers | MembershipRejection::TooManyRemoved => {
                    (StatusCode::CONFLICT, error.to_string())
                }
                _ => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            },
            other => (other.http_status(), other.to_string()),
        };
        Self(status, message)
    }
}

fn member_json(member: &Member) -> String {
    let (id, name) = (member.id, quoted(&member.name));
    let client_urls = match advertised::api_url(&member.client_urls, "etcd2") {
        Some(url) => vec![url.to_owned()],
        None => advertised::without_attributes(&member.client_urls),
    };
    let [peer, client] = [&member.peer_urls, &client_urls].map(|urls| array(urls.iter().map(quoted)));
    format!(r#"{{"id":"{id}","name":{name},"peerURLs":{peer},"clientURLs":{client}}}"#)
}

impl Etcd2Thread {
    /// Handles `/v2/members` and the paths under it.
    pub(super) async fn handle_members(&self, head: &request::Parts, body: RequestBody) -> Response<Body> {
        let subpath = head.uri.path()["/v2/members".len()..].trim_start_matches('/');
        let is_change = [Method::POST, Method::PUT, Method::DELETE].contains(&head.method);
        let mut user = None;
        if is_change {
            match self.authorize_linearizable(head, &RequiredPermission::Root).await {
                Ok(authorization) => user = authorization.user,
                Err(error) => return message_response(error.status(), &error.cause),
            }
        }
        if is_change && self.handle().feed().enforced_auth_revision() != quorate_models::AuthRevision(0) {
            let reason =
                "this cluster requires v3 authentication; change the membership as root through the v3 API";
            return message_response(StatusCode::FORBIDDEN, reason);
        }
        let response = match head.method {
            Method::GET => self.list_members(subpath),
            // The rest of the path is ignored, as in etcd.
            Method::POST => self.add_member(head, user.as_deref(), body).await,
            Method::PUT | Method::DELETE if !subpath.is_empty() => {
                self.change_member(head, user.as_deref(), subpath, body).await
            }
            Method::PUT | Method::DELETE => Ok(method_not_allowed()),
            _ => return not_allowed("GET,POST,DELETE,PUT"),
        }
        .unwrap_or_else(|StatusError(status, message)| message_response(status, &message));
        self.with_cluster_id(response)
    }

    fn list_members(&self, subpath: &str) -> Result<Response<Body>, StatusError> {
        let members = self.handle().members();
        match subpath {
            "" => {
                let list = array(members.iter().map(member_json));
                Ok(reply(StatusCode::OK, JSON, format!("{{\"members\":{list}}}\n")))
            }
            "leader" => {
                let leader = self.handle().status().leader;
                let leader = members.iter().find(|member| Some(member.id) == leader);
                let leader = leader.ok_or_else(|| {
                    StatusError(StatusCode::SERVICE_UNAVAILABLE, "During election".to_owned())
                })?;
                Ok(reply(StatusCode::OK, JSON, member_json(leader) + "\n"))
            }
            _ => Err(StatusError(StatusCode::NOT_FOUND, "Not found".to_owned())),
        }
    }

    async fn add_member(
        &self,
        head: &request::Parts,
        user: Option<&str>,
        body: RequestBody,
    ) -> Result<Response<Body>, StatusError> {
        let peer_urls = peer_urls(head, body, &self.body_reservation(head)).await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
        let id = member_id(&peer_urls, &self.shared.config.initial_cluster_token, Some(now));
        let add = MembershipRequest::Add { id, name: String::new(), peer_urls, is_learner: false };
        let members = change_membership(self.handle(), super::audit::API, user, add).await?;
        let added = members.iter().find(|member| member.id == id);
        let added = added.ok_or_else(|| {
            StatusError(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the member was removed immediately after it was added".to_owned(),
            )
        })?;
        Ok(reply(StatusCode::CREATED, JSON, member_json(added) + "\n"))
    }

    async fn change_member(
        &self,
        head: &request::Parts,
        user: Option<&str>,
        id_hex: &str,
        body: RequestBody,
    ) -> Result<Response<Body>, StatusError> {
        let unknown = || StatusError(StatusCode::NOT_FOUND, format!("No such member: {id_hex}"));
        let id = MemberId(u64::from_str_radix(id_hex, 16).map_err(|_| unknown())?);
        let request = if head.method == Method::DELETE {
            MembershipRequest::Remove { id }
        } else {
            MembershipRequest::Update {
                id,
                peer_urls: peer_urls(head, body, &self.body_reservation(head)).await?,
            }
        };
        match change_membership(self.handle(), super::audit::API, user, request).await {
            Ok(_) => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::NO_CONTENT;
                Ok(response)
            }
            Err(RequestError::Rejected { reason: MembershipRejection::NotFound })
                if self.handle().was_removed(id) =>
            {
                Err(StatusError(StatusCode::GONE, format!("Member permanently removed: {id}")))
            }
            Err(RequestError::Rejected { reason: MembershipRejection::NotFound }) => Err(unknown()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Reads a request's peer URLs, and returns them validated and sorted.
async fn peer_urls(
    head: &request::Parts,
    body: RequestBody,
    reservation: &BodyReservation,
) -> Result<Vec<String>, StatusError> {
    let content_type = media_type(&head.headers);
    if content_type != JSON {
        let message = format!("Bad Content-Type {content_type}, accept application/json");
        return Err(StatusError(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    let body = form::read_body(body, REQUEST_BYTES_MAX, reservation).await?;
    read_peer_urls(&body).map_err(|reason| StatusError(StatusCode::BAD_REQUEST, reason))
}

fn read_peer_urls(body: &[u8]) -> Result<Vec<String>, String> {
    let json: serde_json::Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let urls = match json.get("peerURLs") {
        Some(serde_json::Value::Array(urls)) => urls.as_slice(),
        _ => &[],
    };
    let mut checked = urls
        .iter()
        .map(|url| {
            let url = url.as_str().ok_or("peerURLs: each URL must be a string")?.trim();
            check_url(url).map(|()| url.to_owned())
        })
        .collect::<Result<Vec<String>, String>>()?;
    if checked.is_empty() {
        return Err("no valid URLs given".to_owned());
    }
    checked.sort();
    Ok(checked)
}

fn check_url(url: &str) -> Result<(), String> {
    let Some((scheme, rest)) =
        url.split_once("://").filter(|(scheme, _)| ["http", "https", "unix", "unixs"].contains(scheme))
    else {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {url}"));
    };
    let (host, path) = rest.split_once('/').map_or((rest, ""), |(host, path)| (host, path));
    let port = host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if scheme.starts_with("http") && port.is_none() {
        return Err(format!("URL address does not have the form \"host:port\": {url}"));
    }
    if scheme.starts_with("http") && !path.is_empty() {
        return Err(format!("URL must not contain a path: {url}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_serialized_in_protocol_field_order() {
        let member = Member {
            id: MemberId(0xddd6_7b31_2462_fd7b),
            name: "default".to_owned(),
            peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
            client_urls: Vec::new(),
            is_learner: false,
            ..Member::default()
        };
        assert_eq!(
            member_json(&member),
            r#"{"id":"ddd67b312462fd7b","name":"default","peerURLs":["http://127.0.0.1:2380"],"clientURLs":[]}"#
        );
    }

    #[test]
    fn peer_urls_are_checked_and_sorted() {
        let read = |text: &str| read_peer_urls(text.as_bytes());
        assert_eq!(
            read(r#"{"peerURLs":["http://b:2", "http://a:1"]}"#),
            Ok(vec!["http://a:1".to_owned(), "http://b:2".to_owned()])
        );
        for (text, error) in [
            (r#"{"peerURLs":[]}"#, "no valid URLs given"),
            ("{}", "no valid URLs given"),
            (r#"{"peerURLs":["bad"]}"#, "URL scheme must be http, https, unix, or unixs: bad"),
            (r#"{"peerURLs":["http://a"]}"#, "URL address does not have the form \"host:port\": http://a"),
            (r#"{"peerURLs":["http://a:1/x"]}"#, "URL must not contain a path: http://a:1/x"),
            (r#"{"peerURLs":[7]}"#, "peerURLs: each URL must be a string"),
        ] {
            assert_eq!(read(text), Err(error.to_owned()), "{text}");
        }
        assert!(read("{").is_err());
    }
}
