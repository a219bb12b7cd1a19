//! The `ctl auth`, `ctl user` and `ctl role` commands.

use std::io::IsTerminal as _;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum};
use quorate::client::{
    Access, AuthStatusResponse, Client, ErrorKind, Keys, Permission, ResponseHeader, RoleGetResponse,
};
use serde_json::json;

use super::json::{self, JsonObjectBuilder};
use super::{OutputFormat, Printer};

const ROOT: &str = "root";

/// Enable or disable authentication.
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Enable authentication. The user `root` must exist.
    Enable,
    /// Disable authentication.
    Disable,
    /// Show whether authentication is enabled.
    Status,
}

impl AuthCommand {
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
                out.line_or_json("Authentication Enabled", &json!({ "enabled": true }))
            }
            Self::Disable => {
                client.auth_disable().await?;
                out.line_or_json("Authentication Disabled", &json!({ "enabled": false }))
            }
            Self::Status => {
                let AuthStatusResponse { header, enabled, auth_revision } = client.auth_status().await?;
                let text = format!("Authentication Status: {enabled}\nAuthRevision: {auth_revision}");
                let json = json::with_header(header.as_ref());
                out.line_or_json(
                    text,
                    &json
                        .field_if_set("enabled", enabled)
                        .field_if_set("authRevision", auth_revision)
                        .finish(),
                )
            }
        }
    }
}

/// A user's new password, from the command line or from a line of standard input.
#[derive(Debug, Args)]
pub struct NewPassword {
    /// The new password; if omitted, it is read from standard input.
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// Set to false to suppress the password prompt on a terminal.
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    interactive: bool,
}

impl NewPassword {
    fn read(self) -> anyhow::Result<String> {
        if let Some(password) = self.new_user_password {
            return Ok(password);
        }
        if self.interactive && std::io::stdin().is_terminal() {
            return quorate_command::prompt::new_password("the user");
        }
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).context("cannot read the password")?;
        let password = line.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            bail!("no password was provided on standard input");
        }
        Ok(password.to_owned())
    }
}

/// Manage users, their passwords and their roles.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Add a user.
    Add {
        /// `NAME` or `NAME:PASSWORD`.
        name: String,
        #[command(flatten)]
        password: NewPassword,
        /// Create a user who can authenticate only with a client certificate.
        #[arg(long, conflicts_with = "new_user_password")]
        no_password: bool,
    },
    /// Delete a user.
    Delete { name: String },
    /// Show a user's roles.
    Get {
        name: String,
        /// Also show the permissions of each role.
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
    /// Revoke a role from a user.
    RevokeRole { user: String, role: String },
}

impl UserCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        match self {
            Self::Add { name, password, no_password } => {
                let (name, password) = match name.split_once(':') {
                    _ if no_password => (name.as_str(), None),
                    Some((name, password)) => (name, Some(password.to_owned())),
                    None => (name.as_str(), Some(password.read()?)),
                };
                let header = client.user_add(name, password.as_deref()).await?;
                out.acknowledge(format!("User {name} created"), header.as_ref())
            }
            Self::Delete { name } => {
                let header = client.user_delete(&name).await?;
                out.acknowledge(format!("User {name} deleted"), header.as_ref())
            }
            Self::Get { name, detail } => {
                let response = client.user_get(&name).await?;
                if detail {
                    return print_user_detail(&name, &response.roles, client, out).await;
                }
                let role_list: String = response.roles.iter().map(|role| format!(" {role}")).collect();
                let json = json::with_header(response.header.as_ref());
                out.line_or_json(
                    format!("User: {name}\nRoles:{role_list}"),
                    &json.field_if_set("roles", response.roles).finish(),
                )
            }
            Self::List => {
                let response = client.user_list().await?;
                print_names("users", response.header.as_ref(), response.users, out)
            }
            Self::Passwd { name, password } => {
                let header = client.user_change_password(&name, &password.read()?).await?;
                out.acknowledge("Password updated", header.as_ref())
            }
            Self::GrantRole { user, role } => {
                let header = client.user_grant_role(&user, &role).await?;
                out.acknowledge(format!("Role {role} is granted to user {user}"), header.as_ref())
            }
            Self::RevokeRole { user, role } => {
                let header = client.user_revoke_role(&user, &role).await?;
                out.acknowledge(format!("Role {role} is revoked from user {user}"), header.as_ref())
            }
        }
    }
}

/// Prints the user, followed by the permissions of each of the user's roles.
async fn print_user_detail(
    name: &str,
    roles: &[String],
    client: &Client,
    out: &mut Printer,
) -> anyhow::Result<()> {
    out.line(format!("User: {name}"))?;
    for role in roles {
        out.line("")?;
        print_role(role, &client.role_get(role).await?, out)?;
    }
    Ok(())
}

fn print_names(
    json_key: &str,
    header: Option<&ResponseHeader>,
    names: Vec<String>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    match out.output() {
        OutputFormat::Json => out.json(&json::with_header(header).field_if_set(json_key, names).finish()),
        OutputFormat::Fields => out.fields(|fields| fields.roles(header, &names)),
        _ => names.iter().try_for_each(|name| out.line(name)),
    }
}

/// The type of access that a permission grants.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PermissionType {
    Read,
    Write,
    Readwrite,
}

/// The keys that a permission covers.
#[derive(Debug, Args)]
pub struct PermissionRange {
    key: String,
    /// Exclusive end of the range.
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    end: Option<String>,
    /// Select all keys that start with KEY.
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// Select all keys greater than or equal to KEY.
    #[arg(long)]
    from_key: bool,
}

impl PermissionRange {
    fn keys(&self) -> Keys {
        super::keys::select_keys(&self.key, self.end.as_deref(), self.prefix, self.from_key)
    }
}

/// Manage roles and their permissions.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Add a role.
    Add { name: String },
    /// Delete a role, and revoke it from all users.
    Delete { name: String },
    /// Show the permissions of a role.
    Get { name: String },
    /// List all roles.
    List,
    /// Grant a role access to keys.
    GrantPermission {
        role: String,
        access: PermissionType,
        #[command(flatten)]
        range: PermissionRange,
    },
    /// Revoke the permission for exactly these keys.
    RevokePermission {
        role: String,
        #[command(flatten)]
        range: PermissionRange,
    },
}

impl RoleCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let message = |name: &str, action: &str| format!("Role {name} {action}");
        let (line, header) = match self {
            Self::Add { name } => (message(&name, "created"), client.role_add(&name).await?),
            Self::Delete { name } => (message(&name, "deleted"), client.role_delete(&name).await?),
            Self::Get { name } => return print_role(&name, &client.role_get(&name).await?, out),
            Self::List => {
                let response = client.role_list().await?;
                return print_names("roles", response.header.as_ref(), response.roles, out);
            }
            Self::GrantPermission { role, access, range } => {
                let access = match access {
                    PermissionType::Read => Access::Read,
                    PermissionType::Write => Access::Write,
                    PermissionType::Readwrite => Access::ReadWrite,
                };
                let header = client.role_grant_permission(&role, access, range.keys()).await?;
                (message(&role, "updated"), header)
            }
            Self::RevokePermission { role, range } => {
                let header = client.role_revoke_permission(&role, range.keys()).await?;
                let key = &range.key;
                let target = match &range.end {
                    Some(end) => format!("range [{key}, {end})"),
                    None if range.from_key => format!("range [{key}, <open ended>"),
                    None if range.prefix => format!("prefix {key}"),
                    None => format!("key {key}"),
                };
                (format!("Permission of {target} is revoked from role {role}"), header)
            }
        };
        out.acknowledge(line, header.as_ref())
    }
}

fn print_role(name: &str, response: &RoleGetResponse, out: &mut Printer) -> anyhow::Result<()> {
    let permissions = &response.permissions;
    match out.output() {
        OutputFormat::Fields => out.fields(|fields| fields.role(response)),
        OutputFormat::Json => {
            let json = json::with_header(response.header.as_ref());
            out.json(
                &json
                    .field_if_set("perm", permissions.iter().map(permission_json).collect::<Vec<_>>())
                    .finish(),
            )
        }
        OutputFormat::Simple | OutputFormat::Table => out.line(format_role(name, permissions)),
    }
}

fn permission_json(permission: &Permission) -> serde_json::Value {
    let access = match permission.access {
        Access::Read => 0,
        Access::Write => 1,
        Access::ReadWrite => 2,
    };
    let (key, end) = (json::base64(&permission.key), json::base64(&permission.range_end));
    JsonObjectBuilder::default()
        .field_if_set("permType", access)
        .field_if_set("key", key)
        .field_if_set("range_end", end)
        .finish()
}

/// Formats a role as etcdctl does.
fn format_role(name: &str, permissions: &[Permission]) -> String {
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
    let ranges = |excluded: Access| -> String {
        permissions.iter().filter(|permission| permission.access != excluded).map(range).collect()
    };
    format!("Role {name}\nKV Read:{}\nKV Write:{}", ranges(Access::Write), ranges(Access::Read))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_is_formatted_as_in_etcdctl() {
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
            format_role("r", &all),
            "Role r\nKV Read:\n\ta\n\t[c/, c0) (prefix c/)\nKV Write:\n\t[b, <open ended>\n\t[c/, c0) (prefix c/)"
        );
    }
}
