// The local steps and the waiting of each device, in a run at sites or with timed rounds.

import { byId, write } from "./dom.js";
import { count, isNumber, number, percent, seconds } from "./format.js";
import { drawTable } from "./traffic.js";

const COLUMNS = ["steps", "steps per round", "training", "waiting", "share of waiting"];

export function drawWaiting(run) {
  const waiting = run.summary?.waiting;
  byId("waiting").hidden = !waiting;
  if (!waiting) return;
  const stepTime = (one) => one.train_wall_s / Math.max(one.local_steps, 1);
  const devices = waiting.devices.toSorted((one, other) => stepTime(other) - stepTime(one));
  drawTable("waiting", "device", COLUMNS, devices, (one) => [
    `${one.device}`,
    count(one.local_steps),
    number(one.local_steps / one.rounds, 3),
    seconds(one.train_wall_s),
    seconds(one.wait_wall_s),
    percent(isNumber(one.wait_wall_s) ? one.wait_wall_s / one.wall_s : null),
  ]);
  write(byId("waiting").querySelector("p"), waiting.notes.join(" "));
}
