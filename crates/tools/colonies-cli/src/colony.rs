//! Colonies, and their users and locations.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, variable};
use quorate_colonies_wire::objects;
use serde_json::{Value, json};
use tracing::info;

/// Add colonies, and look at them.
#[derive(Debug, Args)]
pub struct Colony {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: ColonyCommand,
}

#[derive(Debug, Subcommand)]
enum ColonyCommand {
    /// Add a colony; the id is that of its owner's key.
    Add {
        /// Its name.
        #[arg(long)]
        name: String,
        /// Id of the colony's key.
        #[arg(long)]
        colonyid: Option<String>,
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// Remove a colony with all that it has.
    Remove {
        /// Its name.
        #[arg(long)]
        name: String,
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// All colonies.
    Ls {
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// How much a colony has.
    Stats,
    /// Exit with 0 if a colony exists, and this key belongs to it.
    Check {
        /// Its name.
        #[arg(long)]
        name: Option<String>,
        /// The key that signs, in place of that of the environment.
        #[arg(long)]
        prvkey: Option<String>,
    },
    /// Give a colony another owner's id.
    Chid {
        /// Id of the colony's key.
        #[arg(long)]
        colonyid: String,
    },
}

impl Colony {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        match self.command {
            ColonyCommand::Add { name, colonyid, serverprvkey } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                // Whoever has the colony's key need not look its id up.
                let id = match colonyid.or_else(|| variable("COLONIES_COLONY_ID")) {
                    Some(id) => id,
                    None => super::security::id_of(&session.key(None, Signer::Colony)?),
                };
                let colony = json!({ "colonyid": id, "name": name });
                session.make::<Value>("addcolonymsg", &key, json!({ "colony": colony })).await?;
                info!(ColonyID = id, ColonyName = name, "Colony added");
                Ok(())
            }
            ColonyCommand::Remove { name, serverprvkey } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                session.tell("removecolonymsg", &key, json!({ "colonyname": name })).await?;
                info!(ColonyName = name, "Colony removed");
                Ok(())
            }
            ColonyCommand::Ls { serverprvkey } => {
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                let colonies: Vec<objects::Colony> = session.ask("getcoloniesmsg", &key, json!({})).await?;
                session.rows(&colonies, &["NAME", "COLONYID"], |one| {
                    vec![one.name.clone(), one.colonyid.clone()]
                })
            }
            ColonyCommand::Stats => {
                let (key, name) = (session.key(None, Signer::Member)?, colony(None)?);
                let message = json!({ "colonyname": name });
                session.one(&session.ask::<objects::Statistics>("getcolonystatsmsg", &key, message).await?)
            }
            ColonyCommand::Check { name, prvkey } => {
                let (key, name) = (session.key(prvkey.as_deref(), Signer::Member)?, colony(name.as_deref())?);
                session.tell("getcolonymsg", &key, json!({ "colonyname": name })).await?;
                info!(ColonyName = name, "Colony exists");
                Ok(())
            }
            ColonyCommand::Chid { colonyid } => {
                let (key, name) = (session.key(None, Signer::Colony)?, colony(None)?);
                let message = json!({ "colonyname": name, "colonyid": colonyid });
                session.tell("changecolonyidmsg", &key, message).await?;
                info!(ColonyID = colonyid, ColonyName = name, "Changed colony Id");
                Ok(())
            }
        }
    }
}

/// People who belong to a colony.
#[derive(Debug, Args)]
pub struct User {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user; the id is that of the user's key.
    Add {
        /// Its name.
        #[arg(long)]
        name: String,
        /// Id of the user's key.
        #[arg(long)]
        userid: String,
        /// The user's address.
        #[arg(long, default_value = "")]
        email: String,
        /// The user's number.
        #[arg(long, default_value = "")]
        phone: String,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// All users.
    Ls,
    /// One user.
    Get {
        /// Its name.
        #[arg(long)]
        name: String,
    },
    /// Remove a user.
    Remove {
        /// Its name.
        #[arg(long)]
        name: String,
    },
    /// Sign with another key from now on.
    Chid {
        /// Id of the user's key.
        #[arg(long)]
        userid: String,
    },
}

impl User {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let (session, colony) = (Session::new(&self.at, ways)?, colony(None)?);
        match self.command {
            UserCommand::Add { name, userid, email, phone, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                let user = objects::User { colonyname: colony, userid, name, email, phone };
                session.make::<Value>("addusermsg", &key, json!({ "user": user })).await?;
                info!(Name = user.name, UserId = user.userid, "User added");
                Ok(())
            }
            UserCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let users: Vec<objects::User> =
                    session.ask("getusersmsg", &key, json!({ "colonyname": colony })).await?;
                session.rows(&users, &["NAME", "EMAIL", "PHONE", "USERID"], |user| {
                    vec![user.name.clone(), user.email.clone(), user.phone.clone(), user.userid.clone()]
                })
            }
            UserCommand::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony, "name": name });
                session.one(&session.ask::<objects::User>("getusermsg", &key, message).await?)
            }
            UserCommand::Remove { name } => {
                let key = session.key(None, Signer::Colony)?;
                session.tell("removeusermsg", &key, json!({ "colonyname": colony, "name": name })).await?;
                info!(Name = name, "User removed");
                Ok(())
            }
            UserCommand::Chid { userid } => {
                let key = session.key(None, Signer::Member)?;
                session
                    .tell("changeuseridmsg", &key, json!({ "colonyname": colony, "userid": userid }))
                    .await?;
                info!(UserId = userid, "Changed user Id");
                Ok(())
            }
        }
    }
}

/// Places that executors and processes can be at.
#[derive(Debug, Args)]
pub struct Location {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: LocationCommand,
}

#[derive(Debug, Subcommand)]
enum LocationCommand {
    /// Add a location.
    Add {
        /// Its name.
        #[arg(long)]
        name: String,
        /// A description.
        #[arg(long, default_value = "")]
        desc: String,
        /// Longitude, in degrees.
        #[arg(long, default_value_t = 0.0, allow_negative_numbers = true)]
        long: f64,
        /// Latitude, in degrees.
        #[arg(long, default_value_t = 0.0, allow_negative_numbers = true)]
        lat: f64,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
    /// All locations.
    Ls,
    /// One location.
    Get {
        /// Its name.
        #[arg(long)]
        name: String,
    },
    /// Remove a location.
    Remove {
        /// Its name.
        #[arg(long)]
        name: String,
        /// The colony's key, in place of COLONIES_COLONY_PRVKEY.
        #[arg(long)]
        colonyprvkey: Option<String>,
    },
}

impl Location {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let (session, colony) = (Session::new(&self.at, ways)?, colony(None)?);
        match self.command {
            LocationCommand::Add { name, desc, long, lat, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                let location = json!({ "name": name, "colonyname": colony, "description": desc, "long": long, "lat": lat });
                session.make::<Value>("addlocationmsg", &key, json!({ "location": location })).await?;
                info!(Name = name, "Location added");
                Ok(())
            }
            LocationCommand::Ls => {
                let key = session.key(None, Signer::Member)?;
                let all: Vec<objects::Location> =
                    session.ask("getlocationsmsg", &key, json!({ "colonyname": colony })).await?;
                session.rows(&all, &["NAME", "DESCRIPTION", "LONG", "LAT"], |one| {
                    vec![one.name.clone(), one.description.clone(), one.long.to_string(), one.lat.to_string()]
                })
            }
            LocationCommand::Get { name } => {
                let key = session.key(None, Signer::Member)?;
                let message = json!({ "colonyname": colony, "name": name });
                session.one(&session.ask::<objects::Location>("getlocationmsg", &key, message).await?)
            }
            LocationCommand::Remove { name, colonyprvkey } => {
                let key = session.key(colonyprvkey.as_deref(), Signer::Colony)?;
                session
                    .tell("removelocationmsg", &key, json!({ "colonyname": colony, "name": name }))
                    .await?;
                info!(Name = name, "Location removed");
                Ok(())
            }
        }
    }
}
