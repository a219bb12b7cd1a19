// Streams: which there are, the events of one by pages or as they come, and one event. Lists never fetch what events hold.

import { h } from "./vendor/preact.js";
import { ifMissing, json, send, whole } from "./api.js";
import { ofArray, ofText, toHex } from "./bytes.js";
import { change, field } from "./dialog.js";
import { cut, number, time } from "./format.js";
import { LIVE_MAX, pause, useLive, useLoaded } from "./hooks.js";
import { anchor, button, card, code, facts, go, heading, html, loaded, search, table, value } from "./views.js";

const PAGE = 50;
const NO_FEED = { entries: [], links: [] };
const UNRESOLVED = { headers: { "es-resolvelinktos": "false" } };

const path = (...parts) => `eventstore/streams/${parts.map(encodeURIComponent).join("/")}`;
/** Where the page begins that a feed calls `next` (older) or `previous` (newer). */
const beside = (feed, relation) => feed.links.find((link) => link.relation === relation)?.uri.split("/").at(-3);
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

const STREAMS = {
  // The title names the stream also where its first event is gone, or is a link.
  Stream: ({ title }) => streamLink(title.slice(title.indexOf("@") + 1)),
  Begun: (event) => time(event.updated),
};

/** A page of a stream, newest first. */
export function Feed({ title, stream, page, query, columns = EVENTS, actions, options }) {
  const state = useLoaded(() => backward(stream, query.from, PAGE, options), [], 5000);
  const older = state.data && beside(state.data, "next");
  return card(title, loaded(state, (feed) => table(feed.entries, columns, "There are none.")), actions,
    query.from && button("Newest", () => go(page.name, { ...query, from: null })),
    older && button("Older", () => go(page.name, { ...query, from: older })));
}

function Following({ stream }) {
  async function* follow(place, signal) {
    while (!signal.aborted) {
      const newer = () => json(`${path(stream, place.next, "forward", LIVE_MAX)}?embed=rich`, { signal, headers: { "es-longpoll": "20" } });
      let feed = await (place.next ? newer() : backward(stream));
      // More came than is kept: on to the newest.
      if (place.next && !feed.headOfStream) feed = await backward(stream, "head", LIVE_MAX);
      place.next = beside(feed, "previous");
      yield feed.entries;
      await pause(place.next ? 200 : 1000);
    }
  }
  return card("Live", loaded(useLive(follow), (events) => table(events, EVENTS, "Waiting for events.")));
}

function Event({ stream, event }) {
  async function load() {
    const data = ofArray(await whole(await send(path(stream, event))));
    // Without metadata the event is not fetched twice.
    const [entry] = (await backward(stream, event, 1)).entries;
    const metadata = entry.isMetaData && (await json(`${path(stream, event, "backward", 1)}?embed=body`)).entries[0].metaData;
    return { entry, data, metadata };
  }
  return loaded(useLoaded(load, [], 0), ({ entry, data, metadata }) => [
    card(cut(entry.eventType), [value(data), facts({ Revision: event, Time: time(entry.updated), Id: code(entry.eventId) })]),
    metadata && card("Metadata", value(ofText(metadata))),
  ]);
}

function append(name) {
  const fields = [field("Stream", "stream", { value: name }), field("Type", "type"), field("Data, as JSON", "data", { rows: 8, value: "{}" })];
  function plan({ stream, type, data }) {
    JSON.parse(data);
    // One id, however often it is confirmed.
    const digits = toHex(ofArray(crypto.getRandomValues(new Uint8Array(16)))).replaceAll(" ", "");
    const id = digits.replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    if (/[^ -~]/.test(type)) throw new Error("Here a type is written in ASCII.");
    const headers = { "content-type": "application/json", "es-eventtype": type, "es-eventid": id };
    return {
      will: html`append an event of the type ${code(type)} to ${code(stream)}. Subscribers get it, and it can't be taken back`,
      details: value(ofText(data)),
      run: () => send(path(stream), { method: "POST", body: data, headers }),
    };
  }
  return change("Append", { fields, plan }, "primary");
}

export function Streams({ page, query }) {
  const { stream, event, live } = query;
  if (!stream) {
    return [
      heading("Streams", button("All events", () => go("streams", { stream: "$all" })), append("")),
      search("A stream, or $ce-CATEGORY, $et-TYPE", "", "Open", (text) => go("streams", { stream: text })),
      h(Feed, { title: "Newest first", stream: "$streams", page, query, columns: STREAMS, options: UNRESOLVED }),
    ];
  }
  const title = html`${anchor("Streams", "streams")} ${event ? streamLink(stream) : code(stream)}`;
  if (event) return [heading(title), h(Event, { stream, event })];
  return [
    heading(title, button(live ? "Stop following" : "Follow", () => go("streams", { stream, live: !live })), !stream.startsWith("$") && append(stream)),
    live ? h(Following, { stream }) : h(Feed, { title: "Events", stream, page, query }),
  ];
}
