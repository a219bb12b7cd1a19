//! Flags that only Quorate has.

use crate::settings::Flag;
use crate::settings::FlagGroup::Quorate;
use crate::settings::ValueKind::{Bool, Text, Uint};

pub(super) const FLAGS: &[Flag] = &[
    Quorate.flag("console", Text, "", quorate_server::settings::CONSOLE_HELP),
    Quorate.flag(
        "discard-data",
        Bool,
        "false",
        "Discard this member's corrupt WAL and store. The member restarts as a new incarnation and must \
         be added to the cluster again.",
    ),
    Quorate.flag(
        "promote-learners",
        Bool,
        "false",
        "While this member is the leader, automatically promote learners that have caught up.",
    ),
    Quorate.flag(
        "v2-history-window",
        Uint,
        "0",
        "With --enable-v2: number of past events that the cluster retains for watchers. 0 keeps the \
         current value, which is 1000 in a new cluster.",
    ),
    Quorate.flag(
        "snet-config",
        Text,
        "",
        "Run the member described by an snet-daemon configuration file (payment_channel_storage_server) \
         and its SNET_ variables. Only --console may be combined with this flag.",
    ),
];
