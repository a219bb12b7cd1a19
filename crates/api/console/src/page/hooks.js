// How pages get what they show, and keep it fresh.

import { useEffect, useState } from "./vendor/hooks.js";

/** Of what comes live, the newest so many are kept. */
export const LIVE_MAX = 200;

/** Has everything that is shown loaded again. */
export const refresh = () => dispatchEvent(new Event("refresh"));
export const pause = (ms) => new Promise((done) => setTimeout(done, ms));

/** An effect that is told of its end by a signal. */
export function useUntilGone(run, inputs) {
  useEffect(() => {
    const gone = new AbortController();
    run(gone.signal);
    return () => gone.abort();
  }, inputs);
}

/** { data, error } of `load`, which runs again `everyMs` after its end (0: never) while the page can be seen. */
export function useLoaded(load, inputs = [], everyMs = 3000) {
  const [state, setState] = useState({});
  const of = JSON.stringify(inputs);
  useUntilGone(async (signal) => {
    let data, wake;
    addEventListener("refresh", () => wake(), { signal });
    document.addEventListener("visibilitychange", () => document.hidden || wake(), { signal });
    while (!signal.aborted) {
      const woken = new Promise((done) => (wake = done));
      let error;
      try {
        data = await load(data);
      } catch (failure) {
        error = failure;
        // What was seen last stays while the cluster is in trouble, but not where it is refused or gone.
        if (error.status < 500) data = undefined;
      }
      if (!signal.aborted) setState({ of, data, error });
      if ((everyMs || error) && !document.hidden) setTimeout(wake, everyMs || 5000);
      await woken;
    }
  }, [of]);
  return state.of === of ? state : {};
}

/**
 * { data, error } of what `follow(place, signal)` yields in batches, newest first. Where it breaks off it is begun again, and finds in
 * `place` what it noted there.
 */
export function useLive(follow) {
  const [state, setState] = useState({});
  useUntilGone(async (signal) => {
    const place = {};
    let data, error, drawing;
    const draw = () => (drawing ??= setTimeout(() => ((drawing = null), setState({ data, error })), 100));
    while (!signal.aborted) {
      try {
        for await (const batch of follow(place, signal)) {
          [data, error] = [[...batch, ...(data ?? [])].slice(0, LIVE_MAX), undefined];
          draw();
        }
      } catch (failure) {
        error = failure;
        draw();
      }
      await pause(2000);
    }
  }, []);
  return state;
}
