// Where the documents come from: the server, or the file of `hearsay report --html`.

import { byId } from "./dom.js";
import { ACTIVE } from "./sweep.js";

const RETRY_MS = 2000;
/** Browsers open six connections to a server. Only the tabs that were used last keep a stream, so that two stay free. */
const MAX_STREAMS = 4;

/**
 * Return the source of this page. It calls `on.index(index)`, `on.run(run)`, `on.sweep(sweep)` and
 * `on.connection(state)`; `follow(ids)` chooses the runs or sweeps, and `frames(id)` resolves to the frames of one.
 */
export function openSource(on) {
  const embedded = byId("documents");
  return embedded ? fromFile(JSON.parse(embedded.textContent), on) : fromServer(on);
}

function fromFile({ index, runs, frames, sweeps }, on) {
  for (const run of [...index.runs, ...Object.values(runs)]) {
    if (ACTIVE.includes(run.status)) run.status = "unfinished when saved";
  }
  return {
    follow(ids) {
      for (const id of ids) {
        if (Object.hasOwn(sweeps, id)) on.sweep(sweeps[id]);
        else on.run(runs[id]);
      }
      if (ids.length === 0) queueMicrotask(() => on.index(index));
    },
    frames: (id) => Promise.resolve(frames[id]),
  };
}

function fromServer(on) {
  const tabs = new BroadcastChannel("streams");
  const ownId = Math.random();
  /** The tabs that have opened their streams after this one. */
  const newer = new Set();
  let ids = [];
  let state = "open";
  let events;
  let timer;
  let requests = Promise.resolve();

  function tell(newState) {
    state = newState;
    on.connection(state);
  }

  function disconnect() {
    clearTimeout(timer);
    events?.close();
  }

  function connect() {
    disconnect();
    newer.clear();
    tabs.postMessage([ownId, true]);
    events = new EventSource(`api/events?linger&${new URLSearchParams(ids.map((id) => ["run", id]))}`);
    events.addEventListener("open", () => tell("open"));
    events.addEventListener("error", () => retry("lost"));
    events.addEventListener("runs", ({ data }) => on.index(JSON.parse(data)));
    events.addEventListener("run", ({ data }) => on.run(JSON.parse(data)));
    events.addEventListener("sweep", ({ data }) => on.sweep(JSON.parse(data)));
    // The server accepts requests until this stream is closed.
    events.addEventListener("end", async () => {
      state = "ended";
      await requests;
      retry("ended");
    });
  }

  /** Wait for a server that admits this page. A stream would not tell a refusal from a missing server. */
  function retry(reason) {
    disconnect();
    tell(reason);
    timer = setTimeout(async () => {
      const response = await fetch(".", { method: "HEAD" }).catch(() => null);
      if (response?.ok) connect();
      else retry(response?.status === 403 ? "refused" : reason === "lost" ? "lost" : "ended");
    }, RETRY_MS);
  }

  tabs.addEventListener("message", ({ data: [id, isOpen] }) => {
    if (isOpen) newer.add(id);
    else newer.delete(id);
    if (newer.size < MAX_STREAMS) return;
    disconnect();
    tell("paused");
  });
  addEventListener("pagehide", () => tabs.postMessage([ownId, false]));
  for (const name of ["focus", "pointerdown", "visibilitychange"]) {
    addEventListener(name, () => state === "paused" && !document.hidden && connect());
  }

  return {
    follow(newIds) {
      ids = newIds;
      if (state === "open" || state === "paused") connect();
    },
    frames(id) {
      if (state !== "open") return null;
      const request = fetchFrames(id);
      requests = Promise.allSettled([requests, request]).then(() => {});
      return request;
    },
  };
}

async function fetchFrames(id) {
  try {
    const response = await fetch(`api/frames?${new URLSearchParams({ run: id })}`);
    return response.ok ? await response.json() : null;
  } catch (error) {
    if (error instanceof TypeError) return null; // the server is gone, which the stream of events tells
    throw error;
  }
}
