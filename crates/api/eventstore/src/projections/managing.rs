//! Making, changing and deleting projections: each is a new definition, which ends what ran by the one before.

use std::time::Duration;

use quorate_models::streams::{AppendCommand, Command, last_position};
use quorate_net::grpc::{Code, Status};

use super::engine::Engine;
use super::kept::{self, CATALOG, Catalog, Definition, Kept, Mode, Phase, as_json, replacing, unchanged};
use super::running::shortened;
use super::{Halt, Projections};
use crate::Call;
use crate::access::ADMINS;
use crate::operations::OPERATES;
use crate::record::id_text;
use crate::refused::{NO_PROJECTIONS, Refused, TOO_BUSY};
use crate::write_result::WriteError;

/// Those whose lists are always there.
pub(super) const STANDARD: [&str; 5] =
    ["$by_category", "$by_correlation_id", "$by_event_type", "$stream_by_category", "$streams"];
pub(super) const QUERY_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 200;
const PROJECTIONS_MAX: usize = 256;
/// How often a change is tried while others change projections, too.
const TRIES: usize = 64;
/// So long who deletes waits for all to be gone; it goes on without him.
const DELETION_PATIENCE: Duration = Duration::from_secs(5);

/// What a new projection is to be.
#[derive(Default)]
pub(super) struct Wanted {
    /// Empty: one that is not continuous gets a name.
    pub name: String,
    pub query: String,
    pub mode: Mode,
    pub is_stopped: bool,
    pub emits: bool,
    pub tracks: bool,
}

pub(super) enum Change {
    Enable,
    Disable,
    Abort,
    Reset,
    /// What is `None` stays.
    Update {
        query: Option<String>,
        emits: Option<bool>,
        tracks: Option<bool>,
    },
    Delete {
        emitted: bool,
    },
}

pub(super) fn missing(name: &str) -> Refused {
    Status::with(Code::NotFound, format!("Projection '{}' not found", shortened(name))).into()
}

fn not_now(message: String) -> Refused {
    Status::with(Code::FailedPrecondition, message).into()
}

impl Definition {
    pub fn exists(&self) -> bool {
        !matches!(self.phase, Phase::Absent | Phase::Deleting { .. })
    }

    /// What has come to rest by itself gets another try.
    fn revive(&mut self) {
        if matches!(self.phase, Phase::Faulted(_) | Phase::Completed) {
            self.phase = Phase::Running;
        }
    }
}

impl Call {
    pub(super) fn projections(&self) -> Result<&Projections, Refused> {
        Ok(self.config.projections.as_ref().ok_or(NO_PROJECTIONS)?)
    }

    pub(super) fn owns(&self, definition: &Definition) -> bool {
        self.caller.is_in(ADMINS) || (definition.owner.is_some() && definition.owner == self.caller.name)
    }

    /// What is wrong with a query, so that who sets it sees that at once.
    async fn fault_of(&self, query: &str) -> Result<Option<Phase>, Refused> {
        if query.len() > QUERY_BYTES_MAX {
            return Err(Refused::invalid(format!("a query has {QUERY_BYTES_MAX} bytes at most")));
        }
        match Engine::start(self.projections()?, query).await {
            Ok(_) | Err(Halt::Overtaken) => Ok(None),
            Err(Halt::Fault(reason)) => Ok(Some(Phase::Faulted(shortened(&reason)))),
            Err(Halt::Interrupted(reason)) => Err(Status::with(Code::Internal, reason).into()),
        }
    }

    /// Its name.
    pub(super) async fn create_projection(&self, wanted: Wanted) -> Result<String, Refused> {
        self.allow(&OPERATES).await?;
        let Wanted { mut name, query, mode, is_stopped, emits, tracks } = wanted;
        if name.is_empty() && mode != Mode::Continuous {
            name = id_text(&quorate_tls::random().to_be_bytes());
        }
        let is_odd = name.starts_with('$') || name.contains(|char: char| char == '/' || char.is_control());
        if is_odd || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(Refused::invalid(format!(
                "a projection's name has 1 to {NAME_BYTES_MAX} bytes, no slash or control character, and no $ at its beginning"
            )));
        }
        if tracks && !emits {
            return Err(Refused::invalid("emitted streams can be tracked only where emit is enabled"));
        }
        let _turn = self.managing.lock().await;
        self.check_neighbours(&name).await?;
        self.check_leftovers(&name).await?;
        let phase =
            self.fault_of(&query).await?.unwrap_or(if is_stopped { Phase::Stopped } else { Phase::Running });
        let owner = self.caller.name.clone();
        let new = Definition { query, mode, phase, owner, emits, tracks, ..Definition::default() };
        let created = self.redefine(&name, |kept| match kept.value.phase {
            Phase::Absent => {
                kept.value =
                    Definition { inherited: self.row(&kept::written_list(&name)).count, ..new.clone() };
                self.begin_epoch(kept);
                Ok(())
            }
            Phase::Deleting { .. } => {
                Err(not_now(format!("Projection '{name}' is still being deleted: try again")))
            }
            _ => Err(Status::with(Code::AlreadyExists, format!("Projection '{name}' already exists")).into()),
        });
        created.await.map(|()| name.clone())
    }

    /// The results of `a-b` lie where those of the partition `b` of `a` do: both have to be the caller's.
    async fn check_neighbours(&self, name: &str) -> Result<(), Refused> {
        self.fresh().await?;
        let extends =
            |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('-'));
        for other in self.kept::<Catalog>(CATALOG).await?.value.into_keys() {
            if (extends(name, &other) || extends(&other, name))
                && !self.owns(&self.kept::<Definition>(&kept::definition_stream(&other)).await?.value)
            {
                return Err(Refused::invalid(format!(
                    "'{name}' could share streams of results with '{other}', which is another user's: choose another name"
                )));
            }
        }
        Ok(())
    }

    /// A new projection begins by taking back the results of a deleted one of its name, and writes where those were.
    async fn check_leftovers(&self, name: &str) -> Result<(), Refused> {
        let before = self.kept::<Definition>(&kept::definition_stream(name)).await?.value;
        let results = kept::result_stream(name, "");
        if before.phase != Phase::Absent || self.owns(&before) || self.row(&results).visible().is_empty() {
            return Ok(());
        }
        Err(Refused::invalid(format!(
            "'{results}' has results of another user's deleted projection: choose another name"
        )))
    }

    fn begin_epoch(&self, kept: &mut Kept<Definition>) {
        kept.value.epoch = kept.count + 1;
        kept.value.until =
            (kept.value.mode != Mode::Continuous).then(|| last_position(&self.handle.store().read()));
    }

    pub(super) async fn change_projection(&self, name: &str, change: Change) -> Result<(), Refused> {
        self.allow(&OPERATES).await?;
        if STANDARD.contains(&name) {
            return match change {
                Change::Enable | Change::Reset => Ok(()),
                _ => Err(not_now(format!(
                    "{name} can't be stopped or changed: its lists are always there, and nothing runs for them"
                ))),
            };
        }
        let turn = self.managing.lock().await;
        let fault = match &change {
            Change::Update { query: Some(query), .. } => self.fault_of(query).await?,
            _ => None,
        };
        let changed = self.redefine(name, |kept| {
            self.apply(name, &change, kept)?;
            fault.iter().for_each(|fault| kept.value.phase = fault.clone());
            Ok(())
        });
        changed.await?;
        drop(turn);
        if matches!(change, Change::Delete { .. }) {
            let (mut visible, stream) = (self.handle.visible(), kept::definition_stream(name));
            let is_deleting = |kept: Kept<Definition>| matches!(kept.value.phase, Phase::Deleting { .. });
            let gone = async {
                while self.kept(&stream).await.is_ok_and(is_deleting) && visible.changed().await.is_ok() {}
            };
            let _ = tokio::time::timeout(DELETION_PATIENCE, gone).await;
        }
        Ok(())
    }

    fn apply(&self, name: &str, change: &Change, kept: &mut Kept<Definition>) -> Result<(), Refused> {
        let definition = &mut kept.value;
        if !definition.exists() {
            return Err(missing(name));
        }
        // Its state and its streams are as secret and as dear as its owner's.
        if !matches!(change, Change::Enable | Change::Disable | Change::Abort) && !self.owns(definition) {
            return Err(Refused::access_denied());
        }
        match change {
            Change::Enable => definition.phase = Phase::Running,
            Change::Disable => definition.phase = Phase::Stopped,
            Change::Abort => definition.phase = Phase::Aborted,
            Change::Reset => {
                definition.revive();
                self.begin_epoch(kept);
            }
            Change::Update { query, emits, tracks } => {
                definition.revive();
                definition.emits = emits.unwrap_or(definition.emits);
                definition.tracks = tracks.unwrap_or(definition.tracks);
                if let Some(query) = query {
                    (definition.query, definition.owner) = (query.clone(), self.caller.name.clone());
                    definition.version += 1;
                    if definition.mode == Mode::Transient {
                        self.begin_epoch(kept);
                    }
                }
            }
            Change::Delete { .. }
                if definition.phase == Phase::Running && definition.mode != Mode::Transient =>
            {
                return Err(not_now(format!("Projection '{name}' is running: disable it, then delete it")));
            }
            Change::Delete { emitted } => {
                definition.phase = Phase::Deleting { emitted: *emitted && definition.tracks };
                definition.owner.clone_from(&self.caller.name);
            }
        }
        Ok(())
    }

    async fn redefine(
        &self,
        name: &str,
        change: impl Fn(&mut Kept<Definition>) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        for _ in 0..TRIES {
            self.fresh().await?;
            let mut kept = self.kept(&kept::definition_stream(name)).await?;
            change(&mut kept)?;
            match self.write(&OPERATES, &Command::Append(self.defining(name, &kept).await?)).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Conflict { .. }) => {}
                Err(WriteError::Request(refused)) => return Err(refused),
            }
        }
        Err(TOO_BUSY.into())
    }

    /// The append that puts a definition in the place of the one that it was made from.
    pub(super) async fn defining(&self, name: &str, new: &Kept<Definition>) -> Result<AppendCommand, Refused> {
        let mut catalog: Kept<Catalog> = self.kept(CATALOG).await?;
        match new.value.phase {
            Phase::Absent => catalog.value.remove(name),
            _ => catalog.value.insert(name.to_owned(), new.count + 1),
        };
        if catalog.value.len() > PROJECTIONS_MAX {
            return Err(not_now(format!(
                "there are {PROJECTIONS_MAX} projections, and may be no more: delete some"
            )));
        }
        let stream = kept::definition_stream(name);
        Ok(AppendCommand {
            writes: vec![
                replacing(&stream, new.count, &as_json("$ProjectionUpdated", &new.value)),
                replacing(CATALOG, catalog.count, &as_json("$Projections", &catalog.value)),
            ],
            checks: vec![unchanged(&stream, new.count), unchanged(CATALOG, catalog.count)],
        })
    }
}
