// The simulated energy of each device.

import { bar, deviceRow, FEW_ROWS, keyOf, listed, stack } from "./bars.js";
import { byId, fill, html, write } from "./dom.js";
import { joules, largest } from "./format.js";

const PARTS = { compute: "compute", tx: "send", rx: "receive", idle: "idle" };

export function drawEnergy(run, view) {
  const card = byId("energy");
  const devices = run.devices.filter((one) => one.joules);
  card.hidden = !devices.some((one) => one.joules.total > 0);
  if (card.hidden) return;
  const used = Object.entries(PARTS).filter(([kind]) => devices.some((one) => one.joules[kind] > 0));
  const most = largest(devices.map((one) => one.joules.total)) || 1;
  const row = (one) => {
    const parts = used.map((
      [kind, name],
    ) => [kind, one.joules[kind] / most, `${name} ${joules(one.joules[kind])}`]);
    return deviceRow(
      one,
      view.device,
      [],
      html("td", { class: "grow" }, bar(stack(parts), parts.map((part) => part[2]).join(", "))),
      html("td", {}, joules(one.joules.total)),
    );
  };
  const isCut = devices.length > FEW_ROWS && !view.hasAllRows;
  fill(
    card.querySelector("table"),
    html(
      "thead",
      {},
      html("tr", {}, html("th", { class: "prose" }, "device"), html("td"), html("th", {}, "total")),
    ),
    html("tbody", {}, listed(devices, (one) => one.joules.total, view).map(row)),
  );
  write(card.querySelector(".note"), `${isCut ? `top ${FEW_ROWS}, ` : ""}whole run`);
  fill(card.querySelector(".key"), used.map(([kind, name]) => keyOf(kind, name)));
}
