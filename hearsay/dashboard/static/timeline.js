// Where the wall-clock or simulated time of each device goes, round by round.

import { bar, deviceRow, keyOf, listed, stack } from "./bars.js";
import { check } from "./controls.js";
import { byId, fill, html } from "./dom.js";
import { largest, seconds, sum } from "./format.js";
import { roundsOf } from "./frames.js";

const PERCENTILES = ["p50", "p95", "p99"];
const PX_PER_ROUND = 160;
const GAP = 0.012;
/** Stages that many runs lack; the key names them only if they are drawn. */
const OPTIONAL = ["channel", "checkpoint"];

export function drawTimeline(run, allFrames, view) {
  const { stage, device: chosen } = view;
  const card = byId("timeline");
  const hasBothClocks = Boolean(run.summary?.shows_simulated_costs) && run.summary.clock !== "wall";
  const isSimulated = hasBothClocks &&
    (view.clock ? view.clock === "air_s" : run.stragglers.simulated.length > 0);
  const clock = isSimulated ? "air_s" : "wall_s";
  const stages = isSimulated ? Object.keys(run.frame.air_s) : run.stages;
  const percentiles = isSimulated ? [] : PERCENTILES;
  check("clock", clock);
  byId("clock").hidden = !hasBothClocks;
  byId("stage").parentElement.hidden = isSimulated;
  const isStraggler = (device) => run.stragglers.devices.includes(device);
  const frames = allFrames.slice(-Math.max(1, Math.floor(card.clientWidth / PX_PER_ROUND) - 1));
  // Devices have no common clock. So each round begins at a common line, and is as wide as its longest row.
  const durations = frames.map((frame) =>
    Math.max(
      0,
      largest(run.devices.map(({ device }) => sum(stages.map((name) => frame[clock][name][device])))),
    )
  );
  const perSecond = (1 - GAP * (frames.length - 1)) / (sum(durations) || 1);
  const starts = durations.map((_, i) => sum(durations.slice(0, i)) * perSecond + i * GAP);

  const row = (one) => {
    const parts = frames.flatMap((frame, i) =>
      stack(
        stages.map((name) => {
          const time = frame[clock][name][one.device] ?? 0;
          return [name, time * perSecond, `round ${roundsOf(frame)}, ${name}: ${seconds(time)}`];
        }),
        starts[i],
      )
    );
    const means = run.stages.map((name) => `${name} ${seconds(one.wall_s[name]?.mean)}`).join(", ");
    return deviceRow(
      one,
      chosen,
      [isStraggler(one.device) && "straggler"],
      html("td", { class: "grow" }, bar(parts, `mean wall-clock time per round: ${means}`)),
      percentiles.map((name) => html("td", {}, seconds(one.wall_s[stage]?.[name]))),
    );
  };
  const ticks = frames.map((frame, i) => {
    const tick = html(
      "span",
      { title: `round ${roundsOf(frame)}: ${seconds(durations[i])}` },
      html("b", {}, roundsOf(frame)),
      ` · ${seconds(durations[i])}`,
    );
    Object.assign(tick.style, { left: `${100 * starts[i]}%`, width: `${100 * durations[i] * perSecond}%` });
    return tick;
  });
  const busy = ({ device, wall_s }) =>
    isStraggler(device) ? Number.MAX_VALUE : (wall_s.round?.mean ?? 0) - (wall_s.wait?.mean ?? 0);
  fill(
    card.querySelector("table"),
    html(
      "thead",
      {},
      html(
        "tr",
        {},
        html("th", { class: "prose" }, "device"),
        html("th", { class: "ticks" }, html("div", {}, ticks)),
        percentiles.map((name) => html("th", {}, name)),
      ),
    ),
    html("tbody", {}, listed(run.devices, busy, view).map(row)),
  );
  const used = stages.filter((name) =>
    !OPTIONAL.includes(name) || frames.some(({ wall_s }) => largest(wall_s[name]) * perSecond > 0.0005)
  );
  fill(
    card.querySelector(".key"),
    used.map((name) => keyOf(name, name)),
    html("span", {}, "One column per round, up to the round of the slider"),
  );
}
