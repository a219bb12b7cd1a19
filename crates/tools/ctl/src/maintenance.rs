//! The `ctl alarm` and `ctl defrag` commands.

use clap::{Args, Subcommand};
use quorate::client::{Alarm as AlarmKind, AlarmMember, AlarmResponse, Client};
use serde_json::json;

use super::endpoint::EndpointSelection;
use super::json;
use super::printer::{OutputFormat, Printer};

#[derive(Debug, Subcommand)]
pub enum AlarmCommand {
    /// List the active alarms.
    List,
    /// Disarm all alarms. An alarm is raised again if its cause has not been fixed.
    Disarm,
}

/// The values of etcd's `AlarmType`.
const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

pub fn alarm_name(alarm: &AlarmMember) -> &'static str {
    match alarm.alarm {
        NO_SPACE => "NOSPACE",
        CORRUPT => "CORRUPT",
        _ => "UNKNOWN",
    }
}

impl AlarmCommand {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let mut response = client.alarm_list().await?;
        if matches!(self, Self::Disarm) {
            let mut disarmed = Vec::new();
            for alarm in std::mem::take(&mut response.alarms) {
                let kind = match alarm.alarm {
                    NO_SPACE => AlarmKind::NoSpace,
                    CORRUPT => AlarmKind::Corrupt,
                    other => anyhow::bail!("unknown alarm type {other} on member {:x}", alarm.member_id),
                };
                let result = client.alarm_disarm(alarm.member_id, kind).await?;
                disarmed.extend(result.alarms);
                response.header = result.header;
            }
            response.alarms = disarmed;
        }
        print(&response, out)
    }
}

fn print(response: &AlarmResponse, out: &mut Printer) -> anyhow::Result<()> {
    let alarms = &response.alarms;
    match out.output() {
        OutputFormat::Json => {
            let all = alarms.iter().map(|alarm| json!({ "memberID": alarm.member_id, "alarm": alarm.alarm }));
            out.json(
                &json::with_header(response.header.as_ref())
                    .field_if_set("alarms", all.collect::<Vec<_>>())
                    .finish(),
            )
        }
        OutputFormat::Fields => out.fields(|fields| fields.alarms(response.header.as_ref(), alarms)),
        OutputFormat::Table => {
            let cells =
                |alarm: &AlarmMember| [format!("{:x}", alarm.member_id), alarm_name(alarm).to_owned()];
            out.rows(["MEMBER", "ALARM"], alarms.iter().map(cells))
        }
        OutputFormat::Simple => alarms.iter().try_for_each(|alarm| {
            out.line(format!("memberID:{} alarm:{}", alarm.member_id, alarm_name(alarm)))
        }),
    }
}

/// Erase compacted values from the disks of the members.
///
/// Quorate reclaims space automatically, so this is needed only to make sure that the values are gone. One
/// request covers all members, and they keep serving.
#[derive(Debug, Args)]
pub struct DefragArgs {
    #[command(flatten)]
    all: EndpointSelection,
}

impl DefragArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let print = |succeeded: &[(String, ())]| {
            succeeded.iter().try_for_each(|(endpoint, ())| {
                out.line_or_json(
                    format!("Finished defragmenting etcd member[{endpoint}]"),
                    &json!({ "Endpoint": endpoint }),
                )
            })
        };
        let action = |endpoint: &str| format!("defragment etcd member[{endpoint}]");
        self.all
            .query_and_print(client, action, async |endpoint| client.defragment(endpoint).await, print)
            .await
    }
}
