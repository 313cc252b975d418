// Where the documents come from: the server, or the file of `hearsay report --html`.

import { byId } from "./dom.js";

/**
 * Return the source of this page. It calls `on.index(index)`, `on.run(run)` and `on.connection(state)`;
 * `follow(ids)` chooses the runs, and `frames(id)` resolves to the frames of one.
 */
export function openSource(on) {
  const embedded = byId("documents");
  return embedded ? fromFile(JSON.parse(embedded.textContent), on) : fromServer(on);
}

function fromFile({ index, runs, frames }, on) {
  return {
    follow(ids) {
      for (const id of ids) on.run(runs[id]);
      if (ids.length === 0) queueMicrotask(() => on.index(index));
    },
    frames: (id) => Promise.resolve(frames[id]),
  };
}

function fromServer(on) {
  let events;
  let hasEnded = false;
  return {
    follow(ids) {
      if (hasEnded) return;
      events?.close();
      events = new EventSource(`api/events?${new URLSearchParams(ids.map((id) => ["run", id]))}`);
      events.addEventListener("open", () => on.connection("open"));
      events.addEventListener(
        "error",
        () => on.connection(events.readyState === events.CLOSED ? "refused" : "lost"),
      );
      events.addEventListener("runs", ({ data }) => on.index(JSON.parse(data)));
      events.addEventListener("run", ({ data }) => on.run(JSON.parse(data)));
      events.addEventListener("end", () => {
        hasEnded = true;
        events.close();
        on.connection("ended");
      });
    },
    async frames(id) {
      if (hasEnded) return null;
      try {
        const response = await fetch(`api/frames?${new URLSearchParams({ run: id })}`);
        return response.ok ? await response.json() : null;
      } catch (error) {
        if (error instanceof TypeError) return null; // the server is gone, which the stream of events tells
        throw error;
      }
    },
  };
}
