//! `quorate user`, `quorate role` and `quorate auth`: the accounts of a cluster in any mode.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use hyper::Method;
use quorate_admin_wire::{
    AuthSetting, KeyAccess, KeyPermission, NewUser, RoleInfo, RoleUpdate, UserInfo, UserUpdate,
};
use quorate_command::admin_client::{AdminRequest, path_segment};
use quorate_command::prompt::{self, ConfirmArgs};

use crate::session::{self, SessionArgs};

/// Manage the users of the etcd v3 API, the Event Store API and the admin API.
#[derive(Debug, Parser)]
#[command(name = "quorate-user", bin_name = "quorate user", disable_help_subcommand = true)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// List the users and their roles.
    List,
    /// Show one user.
    #[command(visible_alias = "get")]
    Show { name: String },
    /// Add a user. The password is prompted for, or read from standard input.
    Add {
        name: String,
        /// A role, which Event Store calls a group; root and $admins are the same. It may be repeated.
        #[arg(long = "role", visible_alias = "group", value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<String>,
        /// The name that Event Store displays.
        #[arg(long, default_value = "", hide_default_value = true)]
        full_name: String,
        #[command(flatten)]
        password: NewPassword,
        /// Add a user who authenticates only with a client certificate.
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
    },
    /// Set a user's password. It is prompted for, or read from standard input.
    Passwd {
        name: String,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Give a user a role.
    #[command(visible_alias = "grant-role")]
    Grant { name: String, role: String },
    /// Take a role from a user.
    #[command(visible_alias = "revoke-role")]
    Revoke { name: String, role: String },
    /// Stop a user from authenticating, without removing the account.
    Disable { name: String },
    /// Let a disabled user authenticate again.
    Enable { name: String },
    /// Remove a user.
    #[command(visible_alias = "delete")]
    Remove {
        name: String,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
struct NewPassword {
    /// File that contains the new password, or - for standard input.
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

impl NewPassword {
    fn read(&self, user: &str) -> anyhow::Result<String> {
        self.new_password_file.as_deref().map_or_else(|| prompt::new_password(user), prompt::read_secret_file)
    }
}

/// Runs `quorate user`.
pub fn user_main(arguments: &[String]) -> ExitCode {
    session::run("quorate user", arguments, run_user)
}

fn users_table(users: &[UserInfo]) -> String {
    let row = |user: &UserInfo| {
        let state = match (user.is_disabled, user.has_password) {
            (true, _) => "disabled",
            (false, true) => "enabled",
            (false, false) => "certificate only",
        };
        [user.name.clone(), user.roles.join(","), state.to_owned(), user.full_name.clone()]
    };
    session::table(["NAME", "ROLES", "STATE", "FULL NAME"], users.iter().map(row))
}

async fn run_user(UserArgs { command, session }: UserArgs) -> anyhow::Result<()> {
    let client = session.client()?;
    let path = |name: &str| format!("users/{}", path_segment(name));
    let update = |name: &str, update: UserUpdate| AdminRequest::new(Method::PATCH, &path(name)).json(&update);
    let unchanged = UserUpdate::default();
    let (request, done) = match command {
        UserCommand::List => {
            let users: Vec<UserInfo> = client.get("users").await?;
            return session.output.print(&users, || users_table(&users));
        }
        UserCommand::Show { name } => {
            let user: UserInfo = client.get(&path(&name)).await?;
            return session.output.print(&user, || users_table(std::slice::from_ref(&user)));
        }
        UserCommand::Add { name, roles, full_name, password, no_password } => {
            let password = (!no_password).then(|| password.read(&name)).transpose()?;
            let new = NewUser { name, password, full_name, roles };
            (AdminRequest::new(Method::POST, "users").json(&new), "was added".to_owned())
        }
        UserCommand::Passwd { name, password } => {
            let password = Some(password.read(&name)?);
            (update(&name, UserUpdate { password, ..unchanged }), "has a new password".to_owned())
        }
        UserCommand::Grant { name, role } => (
            update(&name, UserUpdate { grant: vec![role.clone()], ..unchanged }),
            format!("has the role {role}"),
        ),
        UserCommand::Revoke { name, role } => (
            update(&name, UserUpdate { revoke: vec![role.clone()], ..unchanged }),
            format!("no longer has the role {role}"),
        ),
        UserCommand::Disable { name } => {
            (update(&name, UserUpdate { is_disabled: Some(true), ..unchanged }), "is disabled".to_owned())
        }
        UserCommand::Enable { name } => {
            (update(&name, UserUpdate { is_disabled: Some(false), ..unchanged }), "is enabled".to_owned())
        }
        UserCommand::Remove { name, confirmation } => {
            client.get::<UserInfo>(&path(&name)).await?;
            confirmation.confirm(&format!("remove the user {name} through {}", client.endpoint()))?;
            (AdminRequest::new(Method::DELETE, &path(&name)), "was removed".to_owned())
        }
    };
    let user: UserInfo = client.call(&request).await?;
    session
        .output
        .print(&user, || format!("User {} {done}.\n{}", user.name, user.note.as_deref().unwrap_or("")))
}

/// Manage roles and their permissions on etcd v3 keys. For Event Store, a role is a group that ACLs can name.
#[derive(Debug, Parser)]
#[command(name = "quorate-role", bin_name = "quorate role", disable_help_subcommand = true)]
pub struct RoleArgs {
    #[command(subcommand)]
    command: RoleCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum RoleCommand {
    /// List the roles and their permissions.
    List,
    /// Show one role.
    #[command(visible_alias = "get")]
    Show { name: String },
    /// Add a role without permissions.
    Add { name: String },
    /// Let a role read or write keys.
    #[command(visible_alias = "grant-permission")]
    Grant {
        name: String,
        access: Access,
        #[command(flatten)]
        keys: KeyRange,
    },
    /// Take a permission from a role. The keys must be given as they were granted.
    #[command(visible_alias = "revoke-permission")]
    Revoke {
        name: String,
        #[command(flatten)]
        keys: KeyRange,
    },
    /// Remove a role, and take it from all users.
    #[command(visible_alias = "delete")]
    Remove {
        name: String,
        #[command(flatten)]
        confirmation: ConfirmArgs,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Access {
    Read,
    Write,
    Readwrite,
}

#[derive(Debug, Args)]
struct KeyRange {
    key: String,
    /// The end of a range of keys, which is not included.
    #[arg(conflicts_with = "prefix")]
    range_end: Option<String>,
    /// All keys that start with KEY.
    #[arg(long)]
    prefix: bool,
}

impl KeyRange {
    fn into_permission(self, access: Access) -> KeyPermission {
        let access = match access {
            Access::Read => KeyAccess::Read,
            Access::Write => KeyAccess::Write,
            Access::Readwrite => KeyAccess::ReadWrite,
        };
        KeyPermission { access, key: self.key, is_prefix: self.prefix, range_end: self.range_end }
    }
}

/// Runs `quorate role`.
pub fn role_main(arguments: &[String]) -> ExitCode {
    session::run("quorate role", arguments, run_role)
}

fn roles_table(roles: &[RoleInfo]) -> String {
    let describe = |KeyPermission { access, key, is_prefix, range_end }: &KeyPermission| {
        let access = format!("{access:?}").to_lowercase();
        match range_end {
            Some(end) => format!("{access} from {key:?} to {end:?}"),
            None if *is_prefix && key.is_empty() => format!("{access} all keys"),
            None if *is_prefix => format!("{access} prefix {key:?}"),
            None => format!("{access} {key:?}"),
        }
    };
    let row = |role: &RoleInfo| {
        [role.name.clone(), role.permissions.iter().map(describe).collect::<Vec<_>>().join(", ")]
    };
    session::table(["NAME", "PERMISSIONS"], roles.iter().map(row))
}

async fn run_role(RoleArgs { command, session }: RoleArgs) -> anyhow::Result<()> {
    let client = session.client()?;
    let path = |name: &str| format!("roles/{}", path_segment(name));
    let update = |name: &str, grant, revoke| {
        AdminRequest::new(Method::PATCH, &path(name)).json(&RoleUpdate { grant, revoke })
    };
    let (request, done) = match command {
        RoleCommand::List => {
            let roles: Vec<RoleInfo> = client.get("roles").await?;
            return session.output.print(&roles, || roles_table(&roles));
        }
        RoleCommand::Show { name } => (AdminRequest::new(Method::GET, &path(&name)), None),
        RoleCommand::Add { name } => (
            AdminRequest::new(Method::POST, "roles").json(&RoleInfo { name, permissions: Vec::new() }),
            Some("added"),
        ),
        RoleCommand::Grant { name, access, keys } => {
            (update(&name, vec![keys.into_permission(access)], Vec::new()), None)
        }
        RoleCommand::Revoke { name, keys } => {
            (update(&name, Vec::new(), vec![keys.into_permission(Access::Read)]), None)
        }
        RoleCommand::Remove { name, confirmation } => {
            client.get::<RoleInfo>(&path(&name)).await?;
            confirmation
                .confirm(&format!("remove the role {name} from all users, through {}", client.endpoint()))?;
            (AdminRequest::new(Method::DELETE, &path(&name)), Some("removed"))
        }
    };
    let role: RoleInfo = client.call(&request).await?;
    session.output.print(&role, || match done {
        Some(done) => format!("Role {} was {done}.", role.name),
        None => roles_table(std::slice::from_ref(&role)),
    })
}

/// Enable or disable authentication for the etcd v3 API, the Event Store API and the admin API.
#[derive(Debug, Parser)]
#[command(name = "quorate-auth", bin_name = "quorate auth", disable_help_subcommand = true)]
pub struct AuthArgs {
    #[command(subcommand)]
    command: AuthCommand,
    #[command(flatten)]
    session: SessionArgs,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    /// Show whether authentication is enabled.
    Status,
    /// Require all clients to authenticate. A user with the role root must exist.
    Enable,
    /// Give every client that reaches a port full access.
    Disable(ConfirmArgs),
}

/// Runs `quorate auth`.
pub fn auth_main(arguments: &[String]) -> ExitCode {
    session::run("quorate auth", arguments, async |AuthArgs { command, session }: AuthArgs| {
        let client = session.client()?;
        let set = |is_enabled| AdminRequest::new(Method::PUT, "auth").json(&AuthSetting { is_enabled });
        let request = match command {
            AuthCommand::Status => AdminRequest::new(Method::GET, "auth"),
            AuthCommand::Enable => set(true),
            AuthCommand::Disable(confirmation) => {
                confirmation.confirm("give every client that reaches a port full access")?;
                set(false)
            }
        };
        let setting: AuthSetting = client.call(&request).await?;
        let state = if setting.is_enabled { "enabled" } else { "disabled" };
        session.output.print(&setting, || format!("Authentication is {state}."))
    })
}
