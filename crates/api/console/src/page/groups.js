// Subscription groups: how far behind they are, who consumes, and what they have parked.

import { h } from "./vendor/preact.js";
import { json, send } from "./api.js";
import { confirmed } from "./dialog.js";
import { NONE, counted, duration, number } from "./format.js";
import { useLoaded } from "./hooks.js";
import { EVENTS, Feed, streamLink } from "./streams.js";
import { anchor, badge, card, code, facts, go, heading, html, loaded, table } from "./views.js";

/** A revision, or a position of $all such as C:7/P:7. */
const place = (text) => Number(text.match(/-?\d+/)?.[0] ?? -1);
/** Events behind the one up to which all are settled. */
const lag = (group) => number(Math.max(0, place(group.lastKnownEventPosition) - place(group.lastCheckpointedEventPosition)));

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
  Connection: (one) => one.connectionName,
  User: (one) => one.username,
  "#In flight": (one) => number(one.inFlightMessages),
  "#Settled": (one) => number(one.totalItemsProcessed),
};

export function Groups(props) {
  return h(props.query.stream && props.query.group ? Group : All, props);
}

function All() {
  const state = useLoaded(() => json("eventstore/subscriptions"));
  return [heading("Groups"), loaded(state, (groups) => card(null, table(groups, GROUPS, "There is no subscription group.")))];
}

function Group({ page, query }) {
  const { stream, group: name } = query;
  const path = `eventstore/subscriptions/${encodeURIComponent(stream)}/${encodeURIComponent(name)}`;
  const state = useLoaded(() => json(`${path}/info`));
  function show(group) {
    const { parkedMessageCount: parked, config } = group;
    const will = `give all that is parked, ${counted(parked, "event")} now, to the consumers of ${name} again. Each stays parked until one takes it`;
    const actions = parked > 0 && confirmed("Replay", will, () => send(`${path}/replayParked`, { method: "POST" }));
    return [
      facts({ Lag: lag(group), "In flight": number(group.totalInFlightMessages), Parked: number(parked), Settled: number(group.totalItemsProcessed) }, "tiles"),
      card(null, facts({
        Stream: streamLink(stream),
        Checkpoint: group.lastCheckpointedEventPosition || NONE,
        Strategy: config.namedConsumerStrategy,
        "Time for an event": duration(config.messageTimeoutMilliseconds / 1000),
        Retries: config.maxRetryCount,
      })),
      card("Consumers", table(group.connections, CONSUMERS, "None is connected. What is replayed stays parked until one comes.")),
      h(Feed, { title: "Parked events", stream: `$persistentsubscription-${stream}::${name}-parked`, page, query, actions, columns: PARKED }),
    ];
  }
  const will = `delete the group ${name} with its checkpoint, and drop its consumers. The events of ${stream} stay`;
  const remove = confirmed("Delete", will, () => send(path, { method: "DELETE" }).then(() => go("groups")), "danger");
  return [heading(html`${anchor("Groups", "groups")} ${code(name)}`, state.data && remove), loaded(state, show)];
}
