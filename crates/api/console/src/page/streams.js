// Streams: the list of streams, paged and live events, and a single event. Lists never fetch event data.

import { h } from "./vendor/preact.js";
import { ifMissing, json, send, readBody } from "./api.js";
import { fromArray, fromText, toHex } from "./bytes.js";
import { changeButton, field } from "./dialog.js";
import { truncate, number, time } from "./format.js";
import { LIVE_MAX, sleep, useLive, useLoaded } from "./hooks.js";
import { anchor, button, card, code, properties, go, heading, html, loaded, search, table, value } from "./views.js";

const PAGE = 50;
const NO_FEED = { entries: [], links: [] };
const UNRESOLVED = { headers: { "es-resolvelinktos": "false" } };

const path = (...parts) => `eventstore/streams/${parts.map(encodeURIComponent).join("/")}`;
/** Returns the start of the page that the feed links to as `next` (older) or `previous` (newer). */
const linkedPageStart = (feed, relation) => feed.links.find((link) => link.relation === relation)?.uri.split("/").at(-3);
const backward = (stream, from = "head", count = PAGE, options) =>
  json(`${path(stream, from, "backward", count)}?embed=rich`, options).catch(ifMissing(NO_FEED));
export const streamLink = (stream) => html`<code>${anchor(stream, "streams", { stream })}</code>`;

export const EVENTS = {
  "#Revision": (event) => number(event.positionEventNumber),
  Type: (event) => anchor(event.eventType, "streams", { stream: event.streamId, event: String(event.eventNumber) }),
  Stream: ({ positionStreamId: own, streamId, eventNumber }) =>
    own === streamId ? streamLink(own) : html`${streamLink(own)} <small>links to ${eventNumber} of</small> ${streamLink(streamId)}`,
  Time: (event) => time(event.updated),
};

/** `$streams` also lists metadata streams. */
const isUserStream = ({ title }) => !title.startsWith("$$", title.indexOf("@") + 1);

const STREAMS = {
  // The title contains the stream name even if the first event was deleted or is a link.
  Stream: ({ title }) => streamLink(title.slice(title.indexOf("@") + 1)),
  Created: (event) => time(event.updated),
};

/** Shows one page of a stream, newest first. */
export function Feed({ title, stream, page, query, columns = EVENTS, actions, options, isListed = () => true }) {
  const state = useLoaded(() => backward(stream, query.from, PAGE, options), [], 5000);
  const older = state.data && linkedPageStart(state.data, "next");
  return card(title, loaded(state, (feed) => table(feed.entries.filter(isListed), columns, query.from || older ? "No entries on this page." : "No entries.")), actions,
    query.from && button("Newest", () => go(page.name, { ...query, from: null })),
    older && button("Older", () => go(page.name, { ...query, from: older })));
}

function Following({ stream }) {
  async function* follow(cursor, signal) {
    while (!signal.aborted) {
      const newer = () => json(`${path(stream, cursor.next, "forward", LIVE_MAX)}?embed=rich`, { signal, headers: { "es-longpoll": "20" } });
      let feed = await (cursor.next ? newer() : backward(stream));
      // More events arrived than the view retains, so skip to the newest.
      if (cursor.next && !feed.headOfStream) feed = await backward(stream, "head", LIVE_MAX);
      cursor.next = linkedPageStart(feed, "previous");
      yield feed.entries;
      await sleep(cursor.next ? 200 : 1000);
    }
  }
  return card("Live", loaded(useLive(follow), (events) => table(events, EVENTS, "Waiting for events.")));
}

function Event({ stream, event }) {
  async function load() {
    const data = fromArray(await readBody(await send(path(stream, event))));
    // Fetch the event a second time only if it has metadata.
    const [entry] = (await backward(stream, event, 1)).entries;
    const metadata = entry.isMetaData && (await json(`${path(stream, event, "backward", 1)}?embed=body`)).entries[0].metaData;
    return { entry, data, metadata };
  }
  return loaded(useLoaded(load, [], 0), ({ entry, data, metadata }) => [
    card(truncate(entry.eventType), [value(data), properties({ Revision: event, Time: time(entry.updated), ID: code(entry.eventId) })]),
    metadata && card("Metadata", value(fromText(metadata))),
  ]);
}

function append(name) {
  const fields = [field("Stream", "stream", { value: name }), field("Type", "type"), field("Data (JSON)", "data", { rows: 8, value: "{}" })];
  function plan({ stream, type, data }) {
    JSON.parse(data);
    // Generate the ID once, so that confirming again is idempotent.
    const digits = toHex(fromArray(crypto.getRandomValues(new Uint8Array(16)))).replaceAll(" ", "");
    const id = digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    if (/[^ -~]/.test(type)) throw new Error("The console supports only ASCII event types.");
    const headers = { "content-type": "application/json", "es-eventtype": type, "es-eventid": id };
    return {
      effect: html`append an event of type ${code(type)} to ${code(stream)}. Subscribers will receive it, and this cannot be undone`,
      details: value(fromText(data)),
      run: () => send(path(stream), { method: "POST", body: data, headers }),
    };
  }
  return changeButton("Append", { fields, plan }, "primary");
}

export function Streams({ page, query }) {
  const { stream, event, live } = query;
  if (!stream) {
    return [
      heading("Streams", button("All events", () => go("streams", { stream: "$all" })), append("")),
      search("Stream name, $ce-CATEGORY or $et-TYPE", "", "Open", (text) => go("streams", { stream: text })),
      h(Feed, { title: "Newest first", stream: "$streams", page, query, columns: STREAMS, options: UNRESOLVED, isListed: isUserStream }),
    ];
  }
  const title = html`${anchor("Streams", "streams")} ${event ? streamLink(stream) : code(stream)}`;
  if (event) return [heading(title), h(Event, { stream, event })];
  return [
    heading(title, button(live ? "Stop following" : "Follow", () => go("streams", { stream, live: !live })), !stream.startsWith("$") && append(stream)),
    live ? h(Following, { stream }) : h(Feed, { title: "Events", stream, page, query }),
  ];
}
