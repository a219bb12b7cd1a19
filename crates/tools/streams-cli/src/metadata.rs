//! `quorate stream metadata`: shows or changes the metadata of a stream.

use clap::Args;
use quorate_command::ErrorCode;
use quorate_command::prompt::ConfirmArgs;
use serde_json::{Map, Value};

use crate::append::{ExpectedState, append, json_event};
use crate::reading::last_event;
use crate::session::{Session, read_argument};

const MAX_COUNT: &str = "$maxCount";
const MAX_AGE: &str = "$maxAge";
const TRUNCATE_BEFORE: &str = "$tb";

type Metadata = Map<String, Value>;

#[derive(Debug, Args)]
pub(crate) struct MetadataArgs {
    stream: String,
    /// Keep only the newest N events ($maxCount)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max_count: Option<u64>,
    /// Keep only the events that are younger than this, such as 720h ($maxAge)
    #[arg(long, value_name = "DURATION", value_parser = whole_seconds)]
    max_age: Option<u64>,
    /// Keep only the events from this revision on ($tb)
    #[arg(long, value_name = "REVISION")]
    truncate_before: Option<u64>,
    /// Set a property; a value that is not JSON is stored as a string
    #[arg(long, value_name = "NAME=VALUE", value_parser = property)]
    set: Vec<(String, Value)>,
    /// Remove a property, such as '$maxCount'
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// Replace all properties with this JSON object, or with standard input for -
    #[arg(long, value_name = "JSON")]
    replace: Option<String>,
    #[command(flatten)]
    confirmation: ConfirmArgs,
}

fn whole_seconds(text: &str) -> Result<u64, String> {
    let seconds = quorate_command::connection::duration(text)?.as_secs();
    if seconds == 0 { Err("must be at least 1s".to_owned()) } else { Ok(seconds) }
}

fn property(text: &str) -> Result<(String, Value), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), serde_json::from_str(value).unwrap_or_else(|_| value.into())))
}

/// Returns the limits in `new` that are stricter than those in `old`, and may therefore delete events.
fn stricter_limits(old: &Metadata, new: &Metadata) -> Vec<String> {
    let is_stricter = |name: &&str| {
        let limit = |metadata: &Metadata| metadata.get(*name).and_then(Value::as_u64);
        match (limit(old), limit(new)) {
            (_, None) => false,
            (old, Some(new)) if *name == TRUNCATE_BEFORE => new > old.unwrap_or(0),
            (old, Some(new)) => old.is_none_or(|old| new < old),
        }
    };
    let names = [MAX_COUNT, MAX_AGE, TRUNCATE_BEFORE].into_iter().filter(is_stricter);
    names.map(|name| format!("{name} {}", new[name])).collect()
}

impl MetadataArgs {
    fn changed(&self, old: &Metadata) -> anyhow::Result<Metadata> {
        let mut new = match &self.replace {
            Some(json) => serde_json::from_slice(&read_argument(json)?).map_err(|error| {
                ErrorCode::InvalidArgument.error(format!("--replace is not a JSON object: {error}"))
            })?,
            None => old.clone(),
        };
        for name in &self.unset {
            new.remove(name);
        }
        let limits =
            [(MAX_COUNT, self.max_count), (MAX_AGE, self.max_age), (TRUNCATE_BEFORE, self.truncate_before)];
        new.extend(limits.into_iter().filter_map(|(name, limit)| Some((name.to_owned(), limit?.into()))));
        new.extend(self.set.iter().cloned());
        Ok(new)
    }

    pub async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let metadata_stream = format!("$${}", self.stream);
        let current = last_event(session, &metadata_stream).await?.map(|read| read.event);
        // Event Store also treats metadata that is not a JSON object as empty.
        let old =
            current.as_ref().and_then(|event| serde_json::from_slice(&event.data).ok()).unwrap_or_default();
        let new = self.changed(&old)?;
        if new != old {
            let limits = stricter_limits(&old, &new);
            if !limits.is_empty() {
                self.confirmation.confirm(&format!(
                    "delete the events of {} beyond {}",
                    self.stream,
                    limits.join(" and ")
                ))?;
            }
            let expected = current
                .map_or(ExpectedState::NoStream, |event| ExpectedState::Revision(event.stream_revision));
            append(
                session,
                &metadata_stream,
                expected,
                vec![json_event("$metadata", serde_json::to_vec(&new)?)],
            )
            .await?;
        }
        let new = Value::Object(new);
        session.output.print(&new, || format!("{new:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stricter_limits_need_confirmation() {
        let stricter = |old: &str, new: &str| {
            let parse = |json| serde_json::from_str(json).expect("the metadata is an object");
            stricter_limits(&parse(old), &parse(new)).join(", ")
        };
        assert_eq!(stricter("{}", r#"{"$maxCount":5,"$tb":0,"owner":1}"#), "$maxCount 5");
        assert_eq!(stricter(r#"{"$maxAge":9,"$tb":3}"#, r#"{"$maxAge":8,"$tb":4}"#), "$maxAge 8, $tb 4");
        assert_eq!(stricter(r#"{"$maxAge":9,"$tb":3,"$maxCount":1}"#, r#"{"$maxAge":10,"$tb":2}"#), "");
    }
}
