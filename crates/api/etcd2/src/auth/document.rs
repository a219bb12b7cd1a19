//! The JSON representation of users and roles.
//!
//! An omitted list is `null`, which is distinct from an empty list. Servers of this protocol preserve the
//! difference, and some clients depend on it. As in those servers, only the first JSON value of a body is
//! read.

use quorate_models::tree::{Role, User};
use serde_json::Value;

use super::super::json::{array, quoted};

/// The key patterns that a role may read and write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub read: Option<Vec<String>>,
    pub write: Option<Vec<String>>,
}

impl Permissions {
    pub fn is_empty(&self) -> bool {
        [&self.read, &self.write].into_iter().all(|list| list.as_ref().is_none_or(Vec::is_empty))
    }

    fn json(&self) -> String {
        let (read, write) = (list_json(self.read.as_deref()), list_json(self.write.as_deref()));
        format!(r#"{{"kv":{{"read":{read},"write":{write}}}}}"#)
    }
}

/// A role as it appears in a request or a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleDocument {
    pub role: String,
    pub permissions: Permissions,
    pub grant: Option<Permissions>,
    pub revoke: Option<Permissions>,
}

/// A user as it appears in a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserDocument {
    pub user: String,
    pub password: String,
    pub roles: Option<Vec<String>>,
    pub grant: Vec<String>,
    pub revoke: Vec<String>,
}

/// Returns the first JSON value of a body, if it is an object.
fn object(body: &[u8]) -> Option<serde_json::Map<String, Value>> {
    match serde_json::Deserializer::from_slice(body).into_iter::<Value>().next() {
        Some(Ok(Value::Object(fields))) => Some(fields),
        _ => None,
    }
}

/// Returns a field by case-insensitive name. A `null` field counts as absent.
fn field<'a>(fields: &'a serde_json::Map<String, Value>, name: &str) -> Option<&'a Value> {
    let exact = fields.get(name);
    let matching = exact
        .or_else(|| fields.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value));
    matching.filter(|value| !value.is_null())
}

fn text(fields: &serde_json::Map<String, Value>, name: &str) -> Option<String> {
    match field(fields, name) {
        None => Some(String::new()),
        Some(value) => value.as_str().map(str::to_owned),
    }
}

/// Returns an optional list of strings. The outer `None` means that the field has another type.
fn list(fields: &serde_json::Map<String, Value>, name: &str) -> Option<Option<Vec<String>>> {
    match field(fields, name) {
        None => Some(None),
        Some(Value::Array(items)) => {
            items.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<_>>().map(Some)
        }
        Some(_) => None,
    }
}

fn permissions(fields: &serde_json::Map<String, Value>, name: &str) -> Option<Option<Permissions>> {
    let Some(value) = field(fields, name) else { return Some(None) };
    let Some(keys) = field(value.as_object()?, "kv") else { return Some(Some(Permissions::default())) };
    let keys = keys.as_object()?;
    Some(Some(Permissions { read: list(keys, "read")?, write: list(keys, "write")? }))
}

impl RoleDocument {
    /// Parses a request body. Returns `None` if it is not JSON of the expected shape.
    pub fn read(body: &[u8]) -> Option<Self> {
        let fields = object(body)?;
        Some(Self {
            role: text(&fields, "role")?,
            permissions: permissions(&fields, "permissions")?.unwrap_or_default(),
            grant: permissions(&fields, "grant")?,
            revoke: permissions(&fields, "revoke")?,
        })
    }

    pub fn json(&self) -> String {
        let mut fields =
            format!(r#""role":{},"permissions":{}"#, quoted(&self.role), self.permissions.json());
        for (name, delta) in [("grant", &self.grant), ("revoke", &self.revoke)] {
            if let Some(delta) = delta {
                fields += &format!(r#","{name}":{}"#, delta.json());
            }
        }
        format!("{{{fields}}}")
    }
}

impl From<Role> for RoleDocument {
    fn from(role: Role) -> Self {
        let permissions = Permissions { read: role.read, write: role.write };
        Self { role: role.name, permissions, grant: None, revoke: None }
    }
}

impl UserDocument {
    /// Parses a request body. Returns `None` if it is not JSON of the expected shape.
    pub fn read(body: &[u8]) -> Option<Self> {
        let fields = object(body)?;
        Some(Self {
            user: text(&fields, "user")?,
            password: text(&fields, "password")?,
            roles: list(&fields, "roles")?,
            grant: list(&fields, "grant")?.unwrap_or_default(),
            revoke: list(&fields, "revoke")?.unwrap_or_default(),
        })
    }
}

fn list_json(items: Option<&[String]>) -> String {
    items.map_or_else(|| "null".to_owned(), |items| array(items.iter().map(quoted)))
}

/// Serializes a user for the response to a change, with only the names of its roles.
pub fn changed_user_json(user: &User) -> String {
    format!(r#"{{"user":{},"roles":{}}}"#, quoted(&user.name), list_json(user.roles.as_deref())) + "\n"
}

/// Serializes a user for the response to a read, with its complete roles.
pub fn user_json(name: &str, roles: Vec<Role>) -> String {
    let roles = if roles.is_empty() { String::new() } else { format!(r#","roles":{}"#, roles_json(roles)) };
    format!(r#"{{"user":{}{roles}}}"#, quoted(name))
}

pub fn roles_json(roles: Vec<Role>) -> String {
    array(roles.into_iter().map(|role| RoleDocument::from(role).json()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(items: &[&str]) -> Option<Vec<String>> {
        Some(items.iter().map(|&item| item.to_owned()).collect())
    }

    #[test]
    fn a_role_is_read_and_written_with_lists_that_are_null_or_empty() {
        let body = br#"{"role":"r","permissions":{"kv":{"read":["/a*"],"write":[]}},"grant":{"kv":{"write":["/w"]}}} x"#;
        let read = RoleDocument::read(body).expect("only the first JSON value is read");
        let expected = RoleDocument {
            role: "r".to_owned(),
            permissions: Permissions { read: texts(&["/a*"]), write: texts(&[]) },
            grant: Some(Permissions { read: None, write: texts(&["/w"]) }),
            revoke: None,
        };
        assert_eq!(read, expected);
        assert_eq!(
            read.json(),
            r#"{"role":"r","permissions":{"kv":{"read":["/a*"],"write":[]}},"grant":{"kv":{"read":null,"write":["/w"]}}}"#
        );
    }

    #[test]
    fn json_of_the_wrong_shape_is_rejected() {
        for body in ["", "x", "[]", "7", r#"{"role":7}"#, r#"{"role":"r","permissions":[]}"#] {
            assert_eq!(RoleDocument::read(body.as_bytes()), None, "{body}");
        }
        for body in [r#"{"user":"u","roles":"x"}"#, r#"{"user":"u","grant":[1]}"#, r#"{"user":{}}"#] {
            assert_eq!(UserDocument::read(body.as_bytes()), None, "{body}");
        }
        assert_eq!(UserDocument::read(b"{}"), Some(UserDocument::default()));
        let mixed_case = UserDocument::read(br#"{"User":"u","PASSWORD":"p","roles":null}"#)
            .expect("field names are case-insensitive");
        assert_eq!(
            (mixed_case.user.as_str(), mixed_case.password.as_str(), mixed_case.roles),
            ("u", "p", None)
        );
    }

    #[test]
    fn user_without_roles_is_serialized_without_a_role_list() {
        assert_eq!(user_json("u", Vec::new()), r#"{"user":"u"}"#);
        let user = User { name: "u".to_owned(), password: "secret".to_owned(), roles: None };
        assert_eq!(changed_user_json(&user), "{\"user\":\"u\",\"roles\":null}\n");
    }
}
