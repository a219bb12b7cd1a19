// Persistent subscriptions: their lag, consumers and parked events.

import { h } from "./vendor/preact.js";
import { json, send } from "./api.js";
import { confirmButton } from "./dialog.js";
import { NONE, pluralize, duration, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { EVENTS, Feed, streamLink } from "./streams.js";
import { anchor, badge, card, code, properties, go, heading, html, loaded, table } from "./views.js";

/** Parses a stream revision, or a position in $all such as C:7/P:7. */
const parsePosition = (text) => Number(text.match(/-?\d+/)?.[0] ?? -1);
/** Returns the number of events after the subscription's checkpoint. */
const lag = (group) => number(Math.max(0, parsePosition(group.lastKnownEventPosition) - parsePosition(group.lastCheckpointedEventPosition)));

const GROUPS = {
  Group: ({ eventStreamId, groupName }) => anchor(groupName, "groups", { stream: eventStreamId, group: groupName }),
  Stream: (group) => streamLink(group.eventStreamId),
  "#Consumers": (group) => number(group.connectionCount),
  "#Lag": lag,
  "#In flight": (group) => number(group.totalInFlightMessages),
  "#Parked": ({ parkedMessageCount: parked }) => (parked ? badge(number(parked), "warn") : "0"),
};

const PARKED = { ...EVENTS, "#Revision": (event) => number(event.eventNumber), Stream: (event) => streamLink(event.streamId) };

const CONSUMERS = {
  Connection: (item) => item.connectionName,
  User: (item) => item.username,
  "#In flight": (item) => number(item.inFlightMessages),
  "#Processed": (item) => number(item.totalItemsProcessed),
};

export function Groups(props) {
  return h(props.query.stream && props.query.group ? Group : All, props);
}

function All() {
  const state = useLoaded(() => json("eventstore/subscriptions"));
  return [heading("Persistent subscriptions"), loaded(state, (groups) => card(null, table(groups, GROUPS, "No persistent subscriptions.")))];
}

function Group({ page, query }) {
  const { stream, group: name } = query;
  const path = `eventstore/subscriptions/${encodeURIComponent(stream)}/${encodeURIComponent(name)}`;
  const state = useLoaded(() => json(`${path}/info`));
  function show(group) {
    const { parkedMessageCount: parked, config } = group;
    const effect = `replay all parked events (currently ${pluralize(parked, "event")}) to the consumers of ${name}. Each event stays parked until a consumer receives it`;
    const actions = parked > 0 && confirmButton("Replay", effect, () => send(`${path}/replayParked`, { method: "POST" }));
    return [
      properties({ Lag: lag(group), "In flight": number(group.totalInFlightMessages), Parked: number(parked), Processed: number(group.totalItemsProcessed) }, "tiles"),
      card(null, properties({
        Stream: streamLink(stream),
        Checkpoint: group.lastCheckpointedEventPosition || NONE,
        Strategy: config.namedConsumerStrategy,
        "Message timeout": duration(config.messageTimeoutMilliseconds / 1000),
        "Maximum retries": config.maxRetryCount,
      })),
      card("Consumers", table(group.connections, CONSUMERS, "No consumers are connected. Replayed events stay parked until one connects.")),
      h(Feed, { title: "Parked events", stream: `$persistentsubscription-${stream}::${name}-parked`, page, query, actions, columns: PARKED }),
    ];
  }
  const effect = `delete the persistent subscription ${name} and its checkpoint, and disconnect its consumers. The events in ${stream} are not deleted`;
  const remove = confirmButton("Delete", effect, () => send(path, { method: "DELETE" }).then(() => go("groups")), "danger");
  return [heading(html`${anchor("Persistent subscriptions", "groups")} ${code(name)}`, state.data && remove), loaded(state, show)];
}
