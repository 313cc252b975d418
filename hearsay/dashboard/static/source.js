// Where the documents come from: the server, or the file of `hearsay report --html`.

import { byId } from "./dom.js";

/**
 * Return the source of this page. It calls `on.index(index)`, `on.run(run)`, `on.sweep(sweep)` and
 * `on.connection(state)`; `follow(ids)` chooses the runs or sweeps, and `frames(id)` resolves to the frames of one.
 */
export function openSource(on) {
  const embedded = byId("documents");
  return embedded ? fromFile(JSON.parse(embedded.textContent), on) : fromServer(on);
}

function fromFile({ index, runs, frames, sweeps }, on) {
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
  let events;
  let hasEnded = false;
  let requests = Promise.resolve();
  return {
    follow(ids) {
      if (hasEnded) return;
      events?.close();
      events = new EventSource(`api/events?linger&${new URLSearchParams(ids.map((id) => ["run", id]))}`);
      events.addEventListener("open", () => on.connection("open"));
      events.addEventListener(
        "error",
        () => on.connection(events.readyState === events.CLOSED ? "refused" : "lost"),
      );
      events.addEventListener("runs", ({ data }) => on.index(JSON.parse(data)));
      events.addEventListener("run", ({ data }) => on.run(JSON.parse(data)));
      events.addEventListener("sweep", ({ data }) => on.sweep(JSON.parse(data)));
      // The server accepts requests until this stream is closed.
      events.addEventListener("end", async () => {
        hasEnded = true;
        await requests;
        events.close();
        on.connection("ended");
      });
    },
    frames(id) {
      if (hasEnded) return null;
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
