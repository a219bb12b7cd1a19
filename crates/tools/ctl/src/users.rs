//! Users, roles, and whether the cluster asks who its clients are.

use std::io::IsTerminal as _;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum};
use quorate::client::{
    Access, AuthStatusResponse, Client, ErrorKind, Keys, Permission, ResponseHeader, RoleGetResponse,
};
use serde_json::json;

use super::json::{self, Object};
use super::{Output, Printer};

const ROOT: &str = "root";

/// Whether the cluster asks its clients who they are.
#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Ask from now on. A user `root` has to be there.
    Enable,
    /// Ask no more.
    Disable,
    /// Tell whether it does.
    Status,
}

impl Auth {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Enable => {
                match client.auth_enable().await {
                    Err(error) if error.kind() == ErrorKind::RootRoleMissing => {
                        match client.role_add(ROOT).await {
                            Err(error) if error.kind() != ErrorKind::RoleExists => return Err(error.into()),
                            _ => client.user_grant_role(ROOT, ROOT).await?,
                        };
                        client.auth_enable().await?
                    }
                    other => other?,
                };
                out.either("Authentication Enabled", &json!({ "enabled": true }))
            }
            Self::Disable => {
                client.auth_disable().await?;
                out.either("Authentication Disabled", &json!({ "enabled": false }))
            }
            Self::Status => {
                let AuthStatusResponse { header, enabled, auth_revision } = client.auth_status().await?;
                let text = format!("Authentication Status: {enabled}\nAuthRevision: {auth_revision}");
                let json = json::with_header(header.as_ref());
                out.either(text, &json.some("enabled", enabled).some("authRevision", auth_revision).end())
            }
        }
    }
}

/// A password for a user: from the command line, or a line of standard input.
#[derive(Debug, Args)]
pub struct NewPassword {
    /// The password; without it, it is read from standard input.
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// With false, a terminal is not asked for it.
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    interactive: bool,
}

impl NewPassword {
    fn get(self) -> anyhow::Result<String> {
        if let Some(password) = self.new_user_password {
            return Ok(password);
        }
        if self.interactive && std::io::stdin().is_terminal() {
            eprintln!("Password (shown as it is typed):");
        }
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).context("reading the password")?;
        let password = line.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            bail!("there is no password on standard input");
        }
        Ok(password.to_owned())
    }
}

/// Users, their passwords and roles.
#[derive(Debug, Subcommand)]
pub enum User {
    /// Add a user.
    Add {
        /// `NAME` or `NAME:PASSWORD`.
        name: String,
        #[command(flatten)]
        password: NewPassword,
        /// The user gets in by its certificate alone.
        #[arg(long, conflicts_with = "new_user_password")]
        no_password: bool,
    },
    /// Delete a user.
    Delete { name: String },
    /// Show a user's roles.
    Get {
        name: String,
        /// What each of them allows, too.
        #[arg(long)]
        detail: bool,
    },
    /// List all users.
    List,
    /// Change a user's password.
    Passwd {
        name: String,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Grant a role to a user.
    GrantRole { user: String, role: String },
    /// Take a role from a user.
    RevokeRole { user: String, role: String },
}

impl User {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Add { name, password, no_password } => {
                let (name, password) = match name.split_once(':') {
                    _ if no_password => (name.as_str(), None),
                    Some((name, password)) => (name, Some(password.to_owned())),
                    None => (name.as_str(), Some(password.get()?)),
                };
                let header = client.user_add(name, password.as_deref()).await?;
                out.done(format!("User {name} created"), header.as_ref())
            }
            Self::Delete { name } => {
                let header = client.user_delete(&name).await?;
                out.done(format!("User {name} deleted"), header.as_ref())
            }
            Self::Get { name, detail } => {
                let answer = client.user_get(&name).await?;
                if detail {
                    return with_roles(&name, &answer.roles, client, out).await;
                }
                let shown: String = answer.roles.iter().map(|role| format!(" {role}")).collect();
                let json = json::with_header(answer.header.as_ref());
                out.either(format!("User: {name}\nRoles:{shown}"), &json.some("roles", answer.roles).end())
            }
            Self::List => {
                let answer = client.user_list().await?;
                list("users", answer.header.as_ref(), answer.users, out)
            }
            Self::Passwd { name, password } => {
                let header = client.user_change_password(&name, &password.get()?).await?;
                out.done("Password updated", header.as_ref())
            }
            Self::GrantRole { user, role } => {
                let header = client.user_grant_role(&user, &role).await?;
                out.done(format!("Role {role} is granted to user {user}"), header.as_ref())
            }
            Self::RevokeRole { user, role } => {
                let header = client.user_revoke_role(&user, &role).await?;
                out.done(format!("Role {role} is revoked from user {user}"), header.as_ref())
            }
        }
    }
}

/// The user, then what each of its roles allows.
async fn with_roles(name: &str, roles: &[String], client: &Client, out: &mut Printer) -> anyhow::Result<()> {
    out.line(format!("User: {name}"))?;
    for role in roles {
        out.line("")?;
        print_role(role, &client.role_get(role).await?, out)?;
    }
    Ok(())
}

fn list(
    what: &str,
    header: Option<&ResponseHeader>,
    names: Vec<String>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    match out.output() {
        Output::Json => out.json(&json::with_header(header).some(what, names).end()),
        Output::Fields => out.fields(|fields| fields.roles(header, &names)),
        _ => names.iter().try_for_each(|name| out.line(name)),
    }
}

/// What a permission allows.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Allowed {
    Read,
    Write,
    Readwrite,
}

/// The keys of a permission.
#[derive(Debug, Args)]
pub struct Range {
    key: String,
    /// Up to before this key.
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    end: Option<String>,
    /// All keys that begin with KEY.
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// All keys from KEY on.
    #[arg(long)]
    from_key: bool,
}

impl Range {
    fn keys(&self) -> Keys {
        super::keys::chosen(&self.key, self.end.as_deref(), self.prefix, self.from_key)
    }
}

/// Roles and what they allow.
#[derive(Debug, Subcommand)]
pub enum Role {
    /// Add a role.
    Add { name: String },
    /// Delete a role, and take it from all users.
    Delete { name: String },
    /// Show what a role allows.
    Get { name: String },
    /// List all roles.
    List,
    /// Allow a role access to keys.
    GrantPermission {
        role: String,
        access: Allowed,
        #[command(flatten)]
        range: Range,
    },
    /// Take back what was granted for exactly these keys.
    RevokePermission {
        role: String,
        #[command(flatten)]
        range: Range,
    },
}

impl Role {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let done = |name: &str, how: &str| format!("Role {name} {how}");
        let (line, header) = match self {
            Self::Add { name } => (done(&name, "created"), client.role_add(&name).await?),
            Self::Delete { name } => (done(&name, "deleted"), client.role_delete(&name).await?),
            Self::Get { name } => return print_role(&name, &client.role_get(&name).await?, out),
            Self::List => {
                let answer = client.role_list().await?;
                return list("roles", answer.header.as_ref(), answer.roles, out);
            }
            Self::GrantPermission { role, access, range } => {
                let access = match access {
                    Allowed::Read => Access::Read,
                    Allowed::Write => Access::Write,
                    Allowed::Readwrite => Access::ReadWrite,
                };
                let header = client.role_grant_permission(&role, access, range.keys()).await?;
                (done(&role, "updated"), header)
            }
            Self::RevokePermission { role, range } => {
                let header = client.role_revoke_permission(&role, range.keys()).await?;
                let key = &range.key;
                let what = match &range.end {
                    Some(end) => format!("range [{key}, {end})"),
                    None if range.from_key => format!("range [{key}, <open ended>"),
                    None if range.prefix => format!("prefix {key}"),
                    None => format!("key {key}"),
                };
                (format!("Permission of {what} is revoked from role {role}"), header)
            }
        };
        out.done(line, header.as_ref())
    }
}

fn print_role(name: &str, answer: &RoleGetResponse, out: &mut Printer) -> anyhow::Result<()> {
    let permissions = &answer.permissions;
    match out.output() {
        Output::Fields => out.fields(|fields| fields.role(answer)),
        Output::Json => {
            let json = json::with_header(answer.header.as_ref());
            out.json(&json.some("perm", permissions.iter().map(described).collect::<Vec<_>>()).end())
        }
        Output::Simple | Output::Table => out.line(shown(name, permissions)),
    }
}

fn described(permission: &Permission) -> serde_json::Value {
    let access = match permission.access {
        Access::Read => 0,
        Access::Write => 1,
        Access::ReadWrite => 2,
    };
    let (key, end) = (json::base64(&permission.key), json::base64(&permission.range_end));
    Object::default().some("permType", access).some("key", key).some("range_end", end).end()
}

/// etcdctl's lines for a role.
fn shown(name: &str, permissions: &[Permission]) -> String {
    let range = |permission: &Permission| {
        let (key, end) =
            (String::from_utf8_lossy(&permission.key), String::from_utf8_lossy(&permission.range_end));
        match &*end {
            "" => format!("\n\t{key}"),
            "\0" => format!("\n\t[{key}, <open ended>"),
            _ if Keys::prefix(&permission.key) == Keys::range(&permission.key, &permission.range_end) => {
                format!("\n\t[{key}, {end}) (prefix {key})")
            }
            _ => format!("\n\t[{key}, {end})"),
        }
    };
    let ranges = |not: Access| -> String {
        permissions.iter().filter(|permission| permission.access != not).map(range).collect()
    };
    format!("Role {name}\nKV Read:{}\nKV Write:{}", ranges(Access::Write), ranges(Access::Read))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_shown_as_by_etcdctl() {
        let permission = |access, key: &'static str, end: &'static str| Permission {
            access,
            key: key.into(),
            range_end: end.into(),
        };
        let all = [
            permission(Access::Read, "a", ""),
            permission(Access::Write, "b", "\0"),
            permission(Access::ReadWrite, "c/", "c0"),
        ];
        assert_eq!(
            shown("r", &all),
            "Role r\nKV Read:\n\ta\n\t[c/, c0) (prefix c/)\nKV Write:\n\t[b, <open ended>\n\t[c/, c0) (prefix c/)"
        );
    }
}
