// What a projection's script may call, and how the node's requests are answered with it.
//
// `allow(ms)` sets the time that is left for a step, `allowInAll(ms)` for the whole request;
// `evaluate(text)` runs a script. A script can change what this code relies on:
// the node trusts none of its answers.
(function (allow, allowInAll, evaluate) {
  const { parse, stringify } = JSON;
  // For reading a request and writing its answer.
  const OWN_TIME_MS = 10000;
  // A batch ends early beyond these.
  const BATCH = { ms: 200, outputs: 1000, bytes: 1 << 20 };
  const LOGGED = { lines: 20, length: 1000 };
  // Emitted events that cause each other; more is taken for a loop.
  const DEPTH_MAX = 64;
  const OPTIONS = {
    $includeLinks: "boolean", biState: "boolean", resultStreamName: "string", reorderEvents: "boolean", processingLag: "number",
  };

  const settings = {}, handlers = new Map(), transforms = [];
  let source, partitioning = "none", partitionOf, outputsState = false, handlerTimeMs = 0;
  // While events are folded: what they have led to, and the one whose turn it is.
  let outputs, outputBytes, current, logged = [];

  function typed(type, what, value) {
    if (typeof value !== type || value === null || value === "") {
      throw new TypeError(`${what} has to be of type ${type}, and is ${stringify(value)}`);
    }
    return value;
  }

  function from(kind, names) {
    if (source) throw new Error("a projection has one source: fromStreams and fromCategories take several names");
    source = { kind, names: [...new Set(names.flat())].map((name) => typed("string", "a source's name", name)) };
    return chain;
  }

  const step = (work) => (...given) => (work(...given), chain);
  const chain = {
    when: step((given) => {
      for (const [type, handler] of Object.entries(typed("object", "what when() is given", given))) {
        handlers.set(type, typed("function", `the handler of ${type}`, handler));
      }
    }),
    whenAny: (handler) => chain.when({ $any: handler }),
    foreachStream: step(() => (partitioning = "stream")),
    partitionBy: step((by) => {
      partitionOf = typed("function", "what partitionBy() is given", by);
      partitioning = "script";
    }),
    transformBy: step((by) => transforms.push(typed("function", "what transformBy() is given", by))),
    filterBy: step((by) => {
      typed("function", "what filterBy() is given", by);
      transforms.push((state) => (by(state) ? state : null));
    }),
    outputState: step(() => (outputsState = true)),
    outputTo: step((stream, pattern) => {
      settings.resultStreamName = typed("string", "the stream of outputTo()", stream);
      if (pattern !== undefined) settings.pattern = typed("string", "the pattern of outputTo()", pattern);
      outputsState = true;
    }),
  };

  // `stream` is null for a result.
  function output(stream, type, data, own, isText = false) {
    if (!current) throw new Error("only the handler of an event can emit");
    const $depth = current.isOwn ? ((current.linkMetadata ?? current.metadata)?.$depth ?? 0) + 1 : 1;
    if ($depth > DEPTH_MAX) throw new Error(`${DEPTH_MAX} emitted events have caused one another: a projection reads what it emits`);
    const caused = { $causedBy: current.eventId, $correlationId: current.metadata?.$correlationId };
    const metadata = stringify({ ...caused, ...typed("object", "metadata", own ?? {}), $depth });
    outputs.push({ stream, partition: current.partition, type, data, metadata, isText });
    outputBytes += data.length + metadata.length;
  }

  const target = (stream) => typed("string", "the stream that is emitted to", stream);
  Object.assign(globalThis, {
    fromAll: () => from("all", []),
    fromStream: (name) => from("streams", [name]),
    fromStreams: (...names) => from("streams", names),
    fromCategory: (...names) => from("categories", names),
    fromCategories: (...names) => from("categories", names),
    on_event: (type, handler) => void chain.when({ [type]: handler }),
    on_any: (handler) => void chain.whenAny(handler),
    options(given) {
      for (const [said, value] of Object.entries(given)) {
        const name = Object.keys(OPTIONS).find((name) => name.toLowerCase() === said.toLowerCase());
        if (!name) throw new Error(`${said} is no option; these are: ${Object.keys(OPTIONS).join(", ")}`);
        settings[name] = typed(OPTIONS[name], `the option ${name}`, value);
      }
    },
    emit(stream, type, data, metadata) {
      output(target(stream), typed("string", "an event's type", type), stringify(typed("object", "an event's data", data)), metadata);
    },
    linkTo(stream, event, metadata) {
      const revision = typed("number", "the sequenceNumber of what is linked to", event?.sequenceNumber);
      output(target(stream), "$>", `${revision}@${typed("string", "its streamId", event.streamId)}`, metadata);
    },
    copyTo(stream, event, metadata) {
      const type = typed("string", "the eventType of what is copied", event?.eventType), data = event.bodyRaw;
      if (typeof data !== "string" || (!event.isJson && data.includes("\ufffd"))) {
        throw new TypeError("copyTo() takes events of JSON or text: use linkTo() for others");
      }
      const original = typeof event.metadata === "object" && !Array.isArray(event.metadata) ? event.metadata : null;
      const all = Object.entries({ ...original, ...typed("object", "metadata", metadata ?? {}) });
      output(target(stream), type, data, Object.fromEntries(all.filter(([name]) => !name.startsWith("$"))), !event.isJson);
    },
    linkStreamTo: (stream, linked, metadata) => output(target(stream), "$@", typed("string", "a linked stream", linked), metadata),
    log(...parts) {
      if (logged.length === LOGGED.lines) return;
      const line = parts.map((part) => (typeof part === "object" ? stringify(part) : String(part))).join(" ");
      logged.push(line.slice(0, LOGGED.length).toWellFormed());
    },
  });

  function parsedOrNull(text) {
    try {
      return text ? parse(text) : null;
    } catch (error) {
      if (error instanceof SyntaxError) return null;
      throw error;
    }
  }

  function completed(event) {
    event.data = event.body = event.isJson ? parsedOrNull(event.bodyRaw) : null;
    event.metadata = parsedOrNull(event.metadataRaw);
    event.linkMetadata = parsedOrNull(event.linkMetadataRaw);
    return event;
  }

  function timed(work) {
    allow(handlerTimeMs);
    const value = work();
    allow(OWN_TIME_MS);
    if (value instanceof Promise) throw new TypeError("functions of a projection can't be async");
    return value;
  }

  const written = (value) => stringify(value) ?? "null";
  const initial = (name) => (handlers.has(name) ? timed(handlers.get(name)) : {});
  const isShared = () => handlers.has("$initShared") || settings.biState === true;

  function resultOf(text) {
    if (transforms.length === 0) return text;
    const state = parse(text);
    return written(timed(() => transforms.reduce((value, transform) => (value == null ? null : transform(value)), state)));
  }

  function handled(state, event, isNew) {
    if (event.deleted) return handlers.get("$deleted")(state, null, event.partition, event.deleted === "soft");
    if (isNew) handlers.get("$created")?.(state, event);
    const isSpecial = ["$init", "$initShared", "$created", "$deleted"].includes(event.eventType);
    const handler = (!isSpecial && handlers.get(event.eventType)) || handlers.get("$any");
    if (handler) return handler(state, event);
    return handlers.size === 0 ? (event.data ?? event.bodyRaw) : state;
  }

  // `own` and `shared` are partitions: their `value`, their text as it is `stored`, and as it was last `shown` as a result.
  function foldOne(event, own, shared) {
    const isUnread = !("value" in own), isNew = isUnread && own.stored === null;
    if (isUnread) own.value = isNew ? initial("$init") : parse(own.stored);
    const before = shared ? [own.value, shared.value] : own.value;
    const returned = timed(() => handled(before, event, isNew));
    const after = returned === undefined ? before : returned;
    if (shared) [own.value, shared.value] = after;
    else own.value = after;
    if (!outputsState && transforms.length === 0) return;
    const text = written(own.value);
    if (text === own.shown) return;
    own.shown = text;
    own.result = resultOf(text);
    output(null, own.result === "null" ? "ResultRemoved" : "Result", own.result === "null" ? "" : own.result);
  }

  const requests = {
    define({ query, compilationTimeMs, executionTimeMs }) {
      if (handlerTimeMs > 0) throw new Error("it is defined already");
      handlerTimeMs = Math.max(executionTimeMs, 1);
      allowInAll(OWN_TIME_MS + compilationTimeMs);
      allow(compilationTimeMs);
      evaluate(query);
      if (!source) throw new Error("the query has no source: begin it with fromAll, fromCategory, fromStream or fromStreams");
      if (handlers.has("$deleted") && (partitioning !== "stream" || source.kind === "streams")) {
        throw new Error("$deleted needs fromAll or fromCategory, and foreachStream");
      }
      if (isShared() && partitioning === "none") throw new Error("a shared state needs foreachStream or partitionBy");
      return {
        source, partitioning, handlers: [...handlers.keys()], isShared: isShared(), includesLinks: settings.$includeLinks === true,
        resultStream: settings.resultStreamName, resultPattern: settings.pattern,
      };
    },

    partition({ events }) {
      const until = Date.now() + BATCH.ms, names = [];
      for (const event of events) {
        completed(event);
        const name = timed(() => partitionOf(event));
        names.push(typeof name === "string" || typeof name === "number" ? String(name) : null);
        if (Date.now() > until) break;
      }
      return names;
    },

    fold({ events, states }) {
      const until = Date.now() + BATCH.ms;
      const partitions = new Map(states.map(([name, stored]) => [name, { stored, shown: stored }]));
      const shared = isShared() ? partitions.get("") : null;
      if (shared) shared.value = shared.stored === null ? initial("$initShared") : parse(shared.stored);
      [outputs, outputBytes] = [[], 0];
      let done = 0;
      for (const event of events) {
        current = { ...completed(event) };
        if (event.partition !== null) foldOne(event, partitions.get(event.partition), shared);
        done += 1;
        if (outputs.length > BATCH.outputs || outputBytes > BATCH.bytes || Date.now() > until) break;
      }
      current = null;
      const changed = [];
      for (const [partition, own] of partitions) {
        const state = "value" in own ? written(own.value) : own.stored;
        if (state !== own.stored) changed.push({ partition, state, result: transforms.length > 0 ? own.result : null });
      }
      return { done, outputs: outputs.splice(0), changed, logged: logged.splice(0) };
    },
  };

  // A script finds this function on its stack: calling it must not give it new time.
  let isAnswering = false;
  return (line) => {
    if (isAnswering) throw new Error("a script can't call its engine");
    isAnswering = true;
    allowInAll(OWN_TIME_MS + 4 * handlerTimeMs);
    allow(OWN_TIME_MS);
    try {
      const [name, request] = parse(line);
      return stringify({ Ok: requests[name](request) });
    } catch (error) {
      // Without memory there is no error either.
      const what = error === null ? "out of memory" : typeof error === "object" && !(error instanceof Error) ? stringify(error) : String(error);
      const where = /query:(\d+)/.exec(error?.stack);
      return stringify({ Err: what.slice(0, LOGGED.length).toWellFormed() + (where ? ` (line ${where[1]})` : "") });
    } finally {
      isAnswering = false;
    }
  };
});
