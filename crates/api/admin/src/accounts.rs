//! Users and the authentication switch. These are the accounts of the etcd v3 and Event Store APIs.
//!
//! Invariants:
//!
//! - A change takes effect only if the users have not changed since its caller was authorized.
//! - While authentication is enabled, at least one enabled user has the role `root`.
//! - Passwords are hashed before they enter the log, and no response contains one.

use bytes::Bytes;
use quorate_admin_wire::{AdminError, AuthSetting, ErrorCode, Mode, NewUser, UserInfo, UserUpdate};
use quorate_models::accounts::{self, FULL_NAME_BYTES_MAX, User, UsersChange, users_state};
use quorate_models::keys::{self, Keys, KeysResult};
use quorate_models::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX};
use quorate_net::listener::ApiKind;
use quorate_net::passwords::PASSWORD_BYTES_MAX;
use quorate_store::Tables;

use crate::access::{Caller, OPERATORS, ROOT};
use crate::api::AdminState;
use crate::audit::KeysAudit;
use crate::error::{hasher_overloaded, invalid, request_error};

/// Event Store's name for the role `root`.
const ADMINS: &str = "$admins";

/// Returns the name under which a role is stored.
pub(crate) fn stored_role(name: &str) -> &str {
    if name == ADMINS { ROOT } else { name }
}

pub(crate) fn check_name(name: &str) -> Result<(), AdminError> {
    if !(1..=AUTH_NAME_BYTES_MAX).contains(&name.len()) {
        return Err(invalid(format!(
            "the name of a user or role must be between 1 and {AUTH_NAME_BYTES_MAX} bytes long"
        )));
    }
    Ok(())
}

fn find_user(tables: &Tables, name: &str) -> Result<User, AdminError> {
    accounts::user(tables, name)
        .ok_or_else(|| ErrorCode::NotFound.error(format!("no user is named {name:?}")))
}

pub(crate) fn all_users(tables: &Tables) -> impl Iterator<Item = User> {
    accounts::user_names(tables).into_iter().filter_map(|name| accounts::user(tables, &name))
}

fn is_administrator(user: &User) -> bool {
    !user.is_disabled && user.roles.iter().any(|role| role == ROOT)
}

/// Checks that the cluster can still be administered without the user `name`.
fn check_other_administrator(tables: &Tables, name: &str) -> Result<(), AdminError> {
    if !users_state(tables).enabled
        || all_users(tables).any(|user| user.name != name && is_administrator(&user))
    {
        return Ok(());
    }
    Err(ErrorCode::Rejected
        .error(format!("{name} is the only enabled user with the role root; create another one first")))
}

impl AdminState {
    /// Returns the name under which the operators of this mode know a role.
    pub(crate) fn displayed_role(&self, name: &str) -> String {
        if name == ROOT && self.config.mode == Mode::EventStore { ADMINS } else { name }.to_owned()
    }

    fn user_info(&self, user: User) -> UserInfo {
        UserInfo {
            roles: user.roles.iter().map(|role| self.displayed_role(role)).collect(),
            has_password: user.password.is_some(),
            name: user.name,
            full_name: user.full_name,
            is_disabled: user.is_disabled,
            note: None,
        }
    }

    pub(crate) fn users(&self) -> Vec<UserInfo> {
        let tables = self.handle.store().read();
        all_users(&tables).map(|user| self.user_info(user)).collect()
    }

    pub(crate) fn user(&self, name: &str) -> Result<UserInfo, AdminError> {
        Ok(self.user_info(find_user(&self.handle.store().read(), name)?))
    }

    /// Proposes a change that was planned against the current tables.
    pub(crate) async fn change_accounts(
        &self,
        caller: &Caller,
        change: UsersChange,
    ) -> Result<(), AdminError> {
        let command = keys::Command::ChangeUsers { auth_revision: caller.auth_revision, change };
        let record = KeysAudit::begin(&self.handle, "admin", caller.name.as_deref(), &command);
        let result = self.handle.propose::<Keys>(keys::encode(&command)).await;
        record.finish(&result);
        match result.map_err(request_error)?.reply {
            KeysResult::UsersChanged { .. } => Ok(()),
            KeysResult::Rejected { error, .. } => Err(ErrorCode::Rejected.error(error.to_string())),
            _ => Err(ErrorCode::Unavailable.error("the users were changed concurrently; retry the request")),
        }
    }

    async fn hash_password(&self, password: Option<String>) -> Result<Option<String>, AdminError> {
        let Some(password) = password else { return Ok(None) };
        let rule = || {
            invalid(format!(
                "a password must be between 1 and {PASSWORD_BYTES_MAX} bytes long, without NUL bytes"
            ))
        };
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(rule());
        }
        self.passwords.hash(password).await.map_err(hasher_overloaded)?.ok_or_else(rule).map(Some)
    }

    fn grant_roles(&self, tables: &Tables, user: &mut User, roles: &[String]) -> Result<(), AdminError> {
        for role in roles.iter().map(|role| stored_role(role)) {
            check_name(role)?;
            // An Event Store group needs no record: it means something as soon as an ACL names it.
            let is_implicit = matches!(role, ROOT | OPERATORS) || self.serves(ApiKind::EventStore);
            if !is_implicit && accounts::role(tables, role).is_none() {
                let message = format!("no role is named {role:?}; create it with 'quorate role add'");
                return Err(ErrorCode::NotFound.error(message));
            }
            user.roles.push(role.to_owned());
        }
        user.roles.sort();
        user.roles.dedup();
        if user.roles.len() > AUTH_LIST_MAX {
            return Err(invalid(format!("a user can have at most {AUTH_LIST_MAX} roles")));
        }
        Ok(())
    }

    pub(crate) async fn add_user(&self, caller: &Caller, new: NewUser) -> Result<UserInfo, AdminError> {
        let NewUser { name, password, full_name, roles } = new;
        check_name(&name)?;
        if name.contains(':') {
            return Err(invalid(
                "a user name must not contain a colon, which separates it from the password",
            ));
        }
        if full_name.len() > FULL_NAME_BYTES_MAX {
            return Err(invalid(format!("a full name can have at most {FULL_NAME_BYTES_MAX} bytes")));
        }
        let mut user =
            User { name, password: self.hash_password(password).await?, full_name, ..User::default() };
        {
            let tables = self.handle.store().read();
            if accounts::user(&tables, &user.name).is_some() {
                return Err(
                    ErrorCode::AlreadyExists.error(format!("the user {:?} already exists", user.name))
                );
            }
            self.grant_roles(&tables, &mut user, &roles)?;
        }
        self.change_accounts(caller, UsersChange::PutUser(user.clone())).await?;
        if let Some(listing) = self.apis.iter().find_map(|api| api.list_new_user(&user.name)) {
            listing.await;
        }
        Ok(UserInfo { note: self.new_user_note().map(str::to_owned), ..self.user_info(user) })
    }

    fn new_user_note(&self) -> Option<&'static str> {
        match self.config.mode {
            Mode::Colonies => Some(
                "This user is for the admin API and the etcd port. The users of a colony have keys instead; add \
                 them with 'quorate colonies user add'.",
            ),
            Mode::Etcd2 => Some("This user is for the admin API. The protocol of etcd 0.4 has no users."),
            Mode::Balsa => {
                Some("This user is for the admin API. balsa's own API has no users, only HTTP_TOKEN.")
            }
            _ if self.handle.feed().auth_check().enabled => None,
            _ => Some("Authentication is disabled, so clients need no user yet; see 'quorate auth enable'."),
        }
    }

    pub(crate) async fn update_user(
        &self,
        caller: &Caller,
        name: &str,
        update: UserUpdate,
    ) -> Result<UserInfo, AdminError> {
        let password = self.hash_password(update.password).await?;
        let user = {
            let tables = self.handle.store().read();
            let mut user = find_user(&tables, name)?;
            user.password = password.or(user.password);
            user.is_disabled = update.is_disabled.unwrap_or(user.is_disabled);
            self.grant_roles(&tables, &mut user, &update.grant)?;
            for role in &update.revoke {
                let index = user.roles.iter().position(|granted| granted == stored_role(role));
                let missing = || {
                    ErrorCode::NotFound.error(format!("the user {name:?} does not have the role {role:?}"))
                };
                user.roles.remove(index.ok_or_else(missing)?);
            }
            if !is_administrator(&user) {
                check_other_administrator(&tables, name)?;
            }
            user
        };
        self.change_accounts(caller, UsersChange::PutUser(user.clone())).await?;
        Ok(self.user_info(user))
    }

    pub(crate) async fn remove_user(&self, caller: &Caller, name: &str) -> Result<UserInfo, AdminError> {
        let user = self.user(name)?;
        check_other_administrator(&self.handle.store().read(), name)?;
        self.change_accounts(caller, UsersChange::RemoveUser(name.to_owned())).await?;
        Ok(user)
    }

    pub(crate) async fn set_auth(
        &self,
        caller: &Caller,
        setting: AuthSetting,
    ) -> Result<AuthSetting, AdminError> {
        if setting.is_enabled == self.handle.feed().auth_check().enabled {
            return Ok(setting);
        }
        let has_administrator = all_users(&self.handle.store().read()).any(|user| is_administrator(&user));
        let obstacle = match (setting.is_enabled, self.config.mode) {
            (false, _) if self.config.requires_auth => {
                Some("this member is configured to require authentication, and would reject every request")
            }
            (true, Mode::Etcd2 | Mode::Balsa) => {
                Some("the clients of this mode cannot send passwords; restrict them with client certificates")
            }
            (true, _) if !has_administrator => {
                Some("no enabled user has the role root; run 'quorate user add root --role root' first")
            }
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            return Err(ErrorCode::Rejected.error(obstacle));
        }
        let secret =
            Bytes::copy_from_slice([0, 1].map(|_| quorate_tls::random().to_be_bytes()).as_flattened());
        let change = if setting.is_enabled { UsersChange::Enable { secret } } else { UsersChange::Disable };
        self.change_accounts(caller, change).await.map(|()| setting)
    }
}
