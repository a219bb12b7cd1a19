//! The `colony`, `user` and `location` commands.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, variable,
};
use quorate_colonies_wire::objects;
use serde_json::{Value, json};

use crate::console::{Confirmation, report};

/// Manage colonies.
#[derive(Debug, Args)]
pub struct ColonyArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: ColonyCommand,
}

#[derive(Debug, Subcommand)]
enum ColonyCommand {
    /// Add a colony; its ID is the ID of its owner's key.
    Add {
        /// Colony name.
        #[arg(long)]
        name: String,
        /// ID of the colony's key.
        #[arg(long)]
        colonyid: Option<String>,
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// Remove a colony and all its data; asks for confirmation on a terminal.
    Remove {
        #[command(flatten)]
        confirmation: Confirmation,
        /// Colony name.
        #[arg(long)]
        name: String,
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// List colonies.
    Ls {
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// Show statistics for a colony.
    Stats,
    /// Exit with status 0 if the colony exists and the key is a member of it.
    Check {
        /// Colony name.
        #[arg(long)]
        name: Option<String>,
        /// Private key to sign with; overrides the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Change the owner ID of a colony.
    Chid {
        /// ID of the colony's new key.
        #[arg(long)]
        colonyid: String,
    },
}

impl ColonyArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        match self.command {
            ColonyCommand::Add { name, colonyid, serverprvkey } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                // Without an explicit ID, derive it from the colony's private key.
                let id = match colonyid.or_else(|| variable("COLONIES_COLONY_ID")) {
                    Some(id) => id,
                    None => super::security::key_id(&session.key(None, Signer::Colony)?),
                };
                let colony = json!({ "colonyid": id, "name": name });
                session.create::<Value>("addcolonymsg", &key, json!({ "colony": colony })).await?;
                report!("Colony added", ColonyID = id, ColonyName = name);
                Ok(())
            }
            ColonyCommand::Remove { name, serverprvkey, confirmation } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                if !confirmation.confirms_interactive_removal(&format!("colony <{name}> and all its data"))? {
                    return Ok(());
                }
                session.send("removecolonymsg", &key, json!({ "colonyname": name })).await?;
                report!("Colony removed", ColonyName = name);
                Ok(())
            }
            ColonyCommand::Ls { serverprvkey } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                let colonies: Vec<objects::Colony> =
                    session.request("getcoloniesmsg", &key, json!({})).await?;
                session.print_rows(&colonies, &["NAME", "COLONYID"], |item| {
                    vec![item.name.clone(), item.colonyid.clone()]
                })
            }
            ColonyCommand::Stats => {
                let (key, name) = (session.key(None, Signer::Member)?, colony_name(None)?);
                let message = json!({ "colonyname": name });
                session.print_object(
                    &session.request::<objects::Statistics>("getcolonystatsmsg", &key, message).await?,
                )
            }
            ColonyCommand::Check { name, prvkey } => {
                let (key, name) =
                    (session.key(prvkey.as_deref(), Signer::Member)?, colony_name(name.as_deref())?);
                session.send("getcolonymsg", &key, json!({ "colonyname": name })).await?;
                report!("Colony exists", ColonyName = name);
                Ok(())
            }
            ColonyCommand::Chid { colonyid } => {
                let (key, name) = (session.key(None, Signer::Colony)?, colony_name(None)?);
                let message = json!({ "colonyname": name, "colonyid": colonyid });
                session.send("changecolonyidmsg", &key, message).await?;
                report!("Changed colony Id", ColonyId = colonyid, ColonyName = name);
                Ok(())
            }
        }
    }
}

/// Manage the users of a colony.
#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user; the user's ID is the ID of their key.
    Add {
        /// User name.
        #[arg(long)]
        name: String,
        /// ID of the user's key.
        #[arg(long)]
        userid: String,
        /// Email address.
        #[arg(long, default_value = "")]
        email: String,
        /// Phone number.
        #[arg(long, default_value = "")]
        phone: String,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// List users.
    Ls,
    /// Show a user.
    Get {
        /// User name.
        #[arg(long)]
        name: String,
    },
    /// Remove a user.
    Remove {
        #[command(flatten)]
        confirmation: Confirmation,
        /// User name.
        #[arg(long)]
        name: String,
    },
    /// Change the key that the user signs with.
    Chid {
        /// ID of the user's new key.
        #[arg(long)]
        userid: String,
    },
}

impl UserArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let (session, colony) = (ClientSession::new(&self.server_args, options)?, colony_name(None)?);
        match self.command {
            UserCommand::Add { name, userid, email, phone, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                let user = objects::User { colonyname: colony, userid, name, email, phone };
                session.create::<Value>("addusermsg", &key, json!({ "user": user })).await?;
                report!(
                    "User added",
                    ColonyName = user.colonyname,
                    Email = user.email,
                    Phone = user.phone,
                    UserId = user.userid,
                    Username = user.name
                );
                Ok(())
            }
            UserCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let users: Vec<objects::User> =
                    session.request("getusersmsg", &key, json!({ "colonyname": colony })).await?;
                session.print_rows(&users, &["NAME", "EMAIL", "PHONE", "USERID"], |user| {
                    vec![user.name.clone(), user.email.clone(), user.phone.clone(), user.userid.clone()]
                })
            }
            UserCommand::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony, "name": name });
                session.print_object(&session.request::<objects::User>("getusermsg", &key, message).await?)
            }
            UserCommand::Remove { name, confirmation } => {
                let key = session.key(None, Signer::Colony)?;
                if !confirmation.confirms_removal(&format!("user <{name}> in colony <{colony}>"))? {
                    return Ok(());
                }
                session.send("removeusermsg", &key, json!({ "colonyname": colony, "name": name })).await?;
                report!("User removed", ColonyName = colony, Username = name);
                Ok(())
            }
            UserCommand::Chid { userid } => {
                let key = session.key(None, Signer::Member)?;
                session
                    .send("changeuseridmsg", &key, json!({ "colonyname": colony, "userid": userid }))
                    .await?;
                report!("Changed user Id", ColonyName = colony, UserId = userid);
                Ok(())
            }
        }
    }
}

/// Manage the locations of executors and processes.
#[derive(Debug, Args)]
pub struct LocationArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: LocationCommand,
}

#[derive(Debug, Subcommand)]
enum LocationCommand {
    /// Add a location.
    Add {
        /// Location name.
        #[arg(long)]
        name: String,
        /// Description of the location.
        #[arg(long, default_value = "")]
        desc: String,
        /// Longitude, in degrees.
        #[arg(long, default_value_t = 0.0, allow_negative_numbers = true)]
        long: f64,
        /// Latitude, in degrees.
        #[arg(long, default_value_t = 0.0, allow_negative_numbers = true)]
        lat: f64,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// List locations.
    Ls,
    /// Show a location.
    Get {
        /// Location name.
        #[arg(long)]
        name: String,
    },
    /// Remove a location.
    Remove {
        #[command(flatten)]
        confirmation: Confirmation,
        /// Location name.
        #[arg(long)]
        name: String,
        /// The colony's private key; overrides COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
}

impl LocationArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let (session, colony) = (ClientSession::new(&self.server_args, options)?, colony_name(None)?);
        match self.command {
            LocationCommand::Add { name, desc, long, lat, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                let location = json!({ "name": name, "colonyname": colony, "description": desc, "long": long, "lat": lat });
                let added: objects::Location =
                    session.create("addlocationmsg", &key, json!({ "location": location })).await?;
                report!(
                    "Location added",
                    ColonyName = colony,
                    Description = desc,
                    Lat = lat,
                    LocationID = added.locationid,
                    Long = long,
                    Name = name
                );
                Ok(())
            }
            LocationCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let all: Vec<objects::Location> =
                    session.request("getlocationsmsg", &key, json!({ "colonyname": colony })).await?;
                session.print_rows(&all, &["NAME", "DESCRIPTION", "LONG", "LAT"], |item| {
                    vec![
                        item.name.clone(),
                        item.description.clone(),
                        item.long.to_string(),
                        item.lat.to_string(),
                    ]
                })
            }
            LocationCommand::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony, "name": name });
                session.print_object(
                    &session.request::<objects::Location>("getlocationmsg", &key, message).await?,
                )
            }
            LocationCommand::Remove { name, colonyprvkey, confirmation } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                if !confirmation.confirms_removal(&format!("location <{name}> in colony <{colony}>"))? {
                    return Ok(());
                }
                session
                    .send("removelocationmsg", &key, json!({ "colonyname": colony, "name": name }))
                    .await?;
                report!("Location removed", ColonyName = colony, LocationName = name);
                Ok(())
            }
        }
    }
}
