// Hooks that load the data of a page and keep it up to date.

import { useEffect, useState } from "./vendor/hooks.js";

/** The maximum number of events that a live view retains. */
export const LIVE_MAX = 200;

/** Reloads all displayed data. */
export const refresh = () => dispatchEvent(new Event("refresh"));
export const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** Like `useEffect`, but `run` receives a signal that is aborted on cleanup. */
export function useAbortableEffect(run, inputs) {
  useEffect(() => {
    const controller = new AbortController();
    run(controller.signal);
    return () => controller.abort();
  }, inputs);
}

/**
 * Returns { data, error } from `load`. While the page is visible, `load` runs again `intervalMs` after it
 * finishes. An interval of 0 disables polling.
 */
export function useLoaded(load, inputs = [], intervalMs = 3000) {
  const [state, setState] = useState({});
  const inputsKey = JSON.stringify(inputs);
  useAbortableEffect(async (signal) => {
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
        // Keep the last data during an outage, but discard it if access is denied or the resource is gone.
        if (error.status < 500) data = undefined;
      }
      if (!signal.aborted) setState({ inputsKey, data, error });
      if ((intervalMs || error) && !document.hidden) setTimeout(wake, intervalMs || 5000);
      await woken;
    }
  }, [inputsKey]);
  return state.inputsKey === inputsKey ? state : {};
}

/**
 * Returns { data, error } for the batches that `follow(cursor, signal)` yields, newest first. If `follow`
 * fails or ends, it is restarted with the same `cursor` object, in which it can record where to resume.
 */
export function useLive(follow) {
  const [state, setState] = useState({});
  useAbortableEffect(async (signal) => {
    const cursor = {};
    let data, error, drawing;
    const draw = () => (drawing ??= setTimeout(() => ((drawing = null), setState({ data, error })), 100));
    while (!signal.aborted) {
      try {
        for await (const batch of follow(cursor, signal)) {
          [data, error] = [[...batch, ...(data ?? [])].slice(0, LIVE_MAX), undefined];
          draw();
        }
      } catch (failure) {
        error = failure;
        draw();
      }
      await sleep(2000);
    }
  }, []);
  return state;
}
