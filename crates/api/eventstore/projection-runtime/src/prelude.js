// The API available to projection scripts, and the handlers that run a script for the node's requests.
//
// `setStepTimer(ms)` sets the time limit for one step, and `allowInAll(ms)` the limit for the whole request.
// `cpuTimeMs()` reads the clock that both use. `evaluate(text)` runs a script. A script can modify the
// built-ins that this code relies on, so the node does not trust any response.
(function (setStepTimer, allowInAll, cpuTimeMs, evaluate) {
  const { parse, stringify } = JSON;
  // The time limit for parsing a request and serializing its response.
  const OVERHEAD_TIME_MS = 10000;
  // The most time that serializing one character of an emitted event adds to a step's limit.
  const SERIALIZE_MS_PER_CHARACTER = 0.001;
  // A batch ends early when it exceeds one of these limits.
  const BATCH = { ms: 200, outputs: 1000, bytes: 1 << 20 };
  const LOGGED = { lines: 20, length: 1000 };
  // The longest chain of emitted events that cause each other. A longer chain is treated as a loop.
  const DEPTH_MAX = 64;
  const OPTIONS = {
    $includeLinks: "boolean", biState: "boolean", resultStreamName: "string", reorderEvents: "boolean", processingLag: "number",
  };

  // Event Store writes a BigInt in a state or an emitted event as a string.
  BigInt.prototype.toJSON = function () {
    return this.toString();
  };

  const settings = {}, handlers = new Map(), createdHandlers = [], transforms = [];
  let source, partitioning = "none", partitionOf, outputsState = false, handlerTimeMs = 0;
  // State during a fold: the outputs so far and the event being processed.
  let outputs, outputBytes, current, logged = [];

  // The CPU time at which the current step exceeds its limit.
  let stepDeadlineMs;
  function allow(ms) {
    stepDeadlineMs = cpuTimeMs() + ms;
    setStepTimer(ms);
  }

  // Serializing an emitted event is the engine's work, so it does not count against the script's time limit.
  // Getters and `toJSON` can run the script meanwhile, so the time credited is bounded by the size of the text.
  function serializeEmitted(data) {
    const startMs = cpuTimeMs(), remainingMs = stepDeadlineMs - startMs;
    let text;
    setStepTimer(OVERHEAD_TIME_MS + remainingMs);
    try {
      return (text = stringify(data));
    } finally {
      const chargedMs = cpuTimeMs() - startMs - (text?.length ?? 0) * SERIALIZE_MS_PER_CHARACTER;
      allow(chargedMs > 0 ? remainingMs - chargedMs : remainingMs);
    }
  }

  function checkType(type, what, value) {
    if (typeof value !== type || value === null || value === "") {
      throw new TypeError(`${what} must be of type ${type}, but is ${stringify(value)}`);
    }
    return value;
  }

  function from(kind, names) {
    if (source && source.kind !== kind) throw new Error("a projection must read either all events, or streams, or categories");
    source = { kind, names: [...new Set([...(source?.names ?? []), ...names.flat()])].map((name) => checkType("string", "a source's name", name)) };
    return chain;
  }

  const step = (work) => (...args) => (work(...args), chain);
  const chain = {
    when: step((args) => {
      // As in Event Store, the object may have other properties besides its handlers.
      for (const [type, handler] of Object.entries(args ?? {})) {
        if (typeof handler !== "function") continue;
        handlers.set(type, handler);
        if (type === "$created") createdHandlers.push(handler);
      }
    }),
    whenAny: (handler) => chain.when({ $any: checkType("function", "a handler", handler) }),
    foreachStream: step(() => (partitioning = "stream")),
    partitionBy: step((by) => {
      partitionOf = checkType("function", "the argument of partitionBy()", by);
      partitioning = "script";
    }),
    transformBy: step((by) => transforms.push(checkType("function", "the argument of transformBy()", by))),
    filterBy: step((by) => {
      checkType("function", "the argument of filterBy()", by);
      transforms.push((state) => (by(state) === true ? state : null));
    }),
    outputState: step(() => (outputsState = true)),
    $defines_state_transform: step(() => (outputsState = true)),
    outputTo: step((stream, pattern) => {
      settings.resultStreamName = checkType("string", "the stream of outputTo()", stream);
      if (pattern !== undefined) settings.pattern = checkType("string", "the pattern of outputTo()", pattern);
      outputsState = true;
    }),
  };

  // `stream` is null for a result.
  function output(stream, type, data, own, isText = false) {
    if (!current) throw new Error("events can be emitted only from an event handler");
    const $depth = current.isOwn ? (current.linkMetadata?.$depth ?? current.metadata?.$depth ?? 0) + 1 : 1;
    if ($depth > DEPTH_MAX) throw new Error(`emitted events caused each other ${DEPTH_MAX} times in a row: a projection reads its own output`);
    const caused = { $causedBy: current.eventId, $correlationId: current.metadata?.$correlationId };
    const metadata = stringify({ ...caused, ...checkType("object", "metadata", own ?? {}), $depth });
    outputs.push({ stream, partition: current.partition, type, data, metadata, isText });
    outputBytes += data.length + metadata.length;
  }

  const target = (stream) => checkType("string", "the target stream", stream);
  Object.assign(globalThis, {
    fromAll: () => from("all", []),
    fromStream: (name) => from("streams", [name]),
    fromStreams: (...names) => from("streams", names),
    fromCategory: (...names) => from("categories", names),
    fromCategories: (...names) => from("categories", names),
    on_event: (type, handler) => void chain.when({ [type]: checkType("function", "a handler", handler) }),
    on_any: (handler) => void chain.whenAny(handler),
    options(args) {
      for (const [key, value] of Object.entries(args)) {
        const name = Object.keys(OPTIONS).find((name) => name.toLowerCase() === key.toLowerCase());
        if (!name) throw new Error(`unknown option ${key}; the valid options are: ${Object.keys(OPTIONS).join(", ")}`);
        settings[name] = checkType(OPTIONS[name], `the option ${name}`, value);
      }
    },
    emit(stream, type, data, metadata) {
      output(target(stream), checkType("string", "an event's type", type), serializeEmitted(checkType("object", "an event's data", data)), metadata);
    },
    linkTo(stream, event, metadata) {
      const revision = checkType("number", "the sequenceNumber of the linked event", event?.sequenceNumber);
      output(target(stream), "$>", `${revision}@${checkType("string", "its streamId", event.streamId)}`, metadata);
    },
    copyTo(stream, event, metadata) {
      const type = checkType("string", "the eventType of the copied event", event?.eventType), data = event.bodyRaw;
      if (typeof data !== "string" || (!event.isJson && data.includes("\ufffd"))) {
        throw new TypeError("copyTo() accepts only JSON or text events: use linkTo() for binary events");
      }
      const original = typeof event.metadata === "object" && !Array.isArray(event.metadata) ? event.metadata : null;
      const all = Object.entries({ ...original, ...checkType("object", "metadata", metadata ?? {}) });
      output(target(stream), type, data, Object.fromEntries(all.filter(([name]) => !name.startsWith("$"))), !event.isJson);
    },
    linkStreamTo: (stream, linked, metadata) => output(target(stream), "$@", checkType("string", "a linked stream", linked), metadata),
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

  function parseEventFields(event) {
    event.data = event.body = event.isJson ? parsedOrNull(event.bodyRaw) : undefined;
    event.metadata = parsedOrNull(event.metadataRaw);
    event.linkMetadata = parsedOrNull(event.linkMetadataRaw);
    return event;
  }

  function timed(work) {
    allow(handlerTimeMs);
    const value = work();
    allow(OVERHEAD_TIME_MS);
    if (value instanceof Promise) throw new TypeError("projection functions cannot be async");
    return value;
  }

  const serialize = (value) => stringify(value) ?? "null";
  const initial = (name) => (handlers.has(name) ? timed(handlers.get(name)) : {});
  const isShared = () => handlers.has("$initShared") || settings.biState === true;

  function resultOf(text) {
    if (transforms.length === 0) return text;
    const state = parse(text);
    return serialize(timed(() => transforms.reduce((value, transform) => (value == null ? null : transform(value)), state)));
  }

  function callHandler(state, event, isNew) {
    if (event.deleted) return handlers.get("$deleted")(state, null, event.partition, event.deleted === "soft");
    if (isNew) createdHandlers.forEach((handler) => handler(state, event));
    const isSpecial = ["$init", "$initShared", "$created", "$deleted"].includes(event.eventType);
    const handler = (!isSpecial && handlers.get(event.eventType)) || handlers.get("$any");
    if (handler) return handler(state, event);
    return handlers.size === 0 ? (event.data ?? event.bodyRaw) : state;
  }

  // `own` and `shared` are partitions. Each has its `value`, its `stored` text, and the text last `published`
  // as a result.
  function foldOne(event, own, shared) {
    const isUnread = !("value" in own), isNew = isUnread && own.stored === null;
    if (isUnread) own.value = isNew ? initial("$init") : parse(own.stored);
    const before = shared ? [own.value, shared.value] : own.value;
    const returned = timed(() => callHandler(before, event, isNew));
    const after = returned === undefined ? before : returned;
    if (shared) [own.value, shared.value] = after;
    else own.value = after;
    if (!outputsState && transforms.length === 0) return;
    const text = serialize(own.value);
    if (text === own.published) return;
    own.published = text;
    own.result = resultOf(text);
    output(null, own.result === "null" ? "ResultRemoved" : "Result", own.result === "null" ? "" : own.result);
  }

  const requests = {
    define({ query, compilationTimeMs, executionTimeMs }) {
      if (handlerTimeMs > 0) throw new Error("the projection is already defined");
      handlerTimeMs = Math.max(executionTimeMs, 1);
      allowInAll(OVERHEAD_TIME_MS + compilationTimeMs);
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
        parseEventFields(event);
        const name = timed(() => partitionOf(event));
        names.push(typeof name === "string" || typeof name === "number" ? String(name).toWellFormed() : null);
        if (Date.now() > until) break;
      }
      return names;
    },

    fold({ events, states }) {
      const until = Date.now() + BATCH.ms;
      const partitions = new Map(states.map(([name, stored]) => [name, { stored, published: stored }]));
      const shared = isShared() ? partitions.get("") : null;
      if (shared) shared.value = shared.stored === null ? initial("$initShared") : parse(shared.stored);
      [outputs, outputBytes] = [[], 0];
      let done = 0;
      for (const event of events) {
        current = { ...parseEventFields(event) };
        if (event.partition !== null) foldOne(event, partitions.get(event.partition), shared);
        done += 1;
        if (outputs.length > BATCH.outputs || outputBytes > BATCH.bytes || Date.now() > until) break;
      }
      current = null;
      const changed = [];
      for (const [partition, own] of partitions) {
        const state = "value" in own ? serialize(own.value) : own.stored;
        if (state !== own.stored) changed.push({ partition, state, result: transforms.length > 0 ? own.result : null });
      }
      return { done, outputs: outputs.splice(0), changed, logged: logged.splice(0) };
    },
  };

  // A script can reach this function through its stack trace. Calling it must not reset the time limit.
  let isHandlingRequest = false;
  return (line) => {
    if (isHandlingRequest) throw new Error("a script can't call its engine");
    isHandlingRequest = true;
    allowInAll(OVERHEAD_TIME_MS + 4 * handlerTimeMs);
    allow(OVERHEAD_TIME_MS);
    try {
      const [name, request] = parse(line);
      return stringify({ Ok: requests[name](request) });
    } catch (error) {
      // When memory is exhausted, the engine cannot allocate an error and throws null.
      const what = error === null ? "out of memory" : typeof error === "object" && !(error instanceof Error) ? stringify(error) : String(error);
      const where = /query:(\d+)/.exec(error?.stack);
      return stringify({ Err: what.slice(0, LOGGED.length).toWellFormed() + (where ? ` (line ${where[1]})` : "") });
    } finally {
      isHandlingRequest = false;
    }
  };
});
