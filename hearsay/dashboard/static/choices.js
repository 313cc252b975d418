// What the policy decided for each device, round by round.

import { deviceRow, FEW_ROWS, listed } from "./bars.js";
import { byId, fill, html, svg, write } from "./dom.js";
import { count, isNumber, largest, number, percent, smallest } from "./format.js";
import { roundsOf } from "./frames.js";

const PX_PER_ROUND = 14;
const FAINTEST = 0.2;
const short = (value) => (isNumber(value) ? `${Number(value.toPrecision(3))}` : number(value));
const OF_RADIO = ["tx_power_dbm", "band_share"];
const FIELDS = {
  sends: ["sends", percent],
  trains: ["trains", percent],
  tx_power_dbm: ["power", (value) => (isNumber(value) ? `${value.toFixed(1)} dBm` : number(value))],
  band_share: ["band", percent],
  bits: ["bits", short],
  local_steps: ["steps", short],
};

export function drawChoices(run, allFrames, view) {
  const card = byId("policy");
  card.hidden = !run.summary?.policy;
  if (card.hidden) return;
  const applies = (key) => run.has_radio || !OF_RADIO.includes(key);
  const fields = Object.entries(FIELDS).filter(([key]) => applies(key));
  for (const option of byId("decision").options) option.hidden = !applies(option.value);
  const field = applies(view.decision) ? view.decision : "sends";
  const isShare = field === "sends" || field === "trains";
  const [name, format] = FIELDS[field];
  byId("decision").value = field;
  const periods = allFrames.filter((frame) => frame.choices)
    .slice(-Math.max(1, Math.floor(card.clientWidth / PX_PER_ROUND)))
    .map(({ choices, round }) => ({ ...choices, round }));
  const isShown = (value) => isNumber(value) && (!isShare || value > 0);
  const values = periods.flatMap((period) => period[field]).filter(isShown);
  const [low, high] = isShare ? [0, 1] : [smallest(values), largest(values)];
  const opacity = (value) => (high > low ? FAINTEST + (1 - FAINTEST) * (value - low) / (high - low) : 1);

  const cell = (period, place, device) => {
    const value = period[field][device];
    const texts = fields.map(([key, [label, text]]) => `${label} ${text(period[key][device])}`);
    return svg(
      "rect",
      {
        class: isShown(value) ? "part-train" : "part-idle",
        x: `${100 * place / periods.length}%`,
        width: `${90 / periods.length}%`,
        height: "100%",
        "fill-opacity": isShown(value) ? opacity(value).toFixed(2) : 0.5,
      },
      svg("title", {}, `round ${roundsOf(period)}: ${texts.join(", ")}`),
    );
  };
  const row = (one) => {
    const cells = periods.map((period, place) =>
      isNumber(period.sends[one.device]) && cell(period, place, one.device)
    );
    const label = `${name} of device ${one.device} in each round`;
    return deviceRow(
      one,
      view.device,
      [],
      html("td", { class: "grow" }, svg("svg", { class: "bar", role: "img", "aria-label": label }, cells)),
      fields.map(([key, [, text]]) => html("td", {}, text(one.choices?.[key]))),
    );
  };
  const ends = periods.length ? [`round ${count(periods[0].first)}`, count(periods.at(-1).round)] : [];
  const head = html(
    "tr",
    {},
    html("th", { class: "prose" }, "device"),
    html("th", { class: "ends" }, html("div", {}, ends.map((text) => html("span", {}, text)))),
    fields.map(([, [label]]) => html("th", {}, label)),
  );
  const rows = listed(run.devices, (one) => one.choices?.sends ?? 0, view).map(row);
  fill(card.querySelector("table"), html("thead", {}, head), html("tbody", {}, rows));
  const isCut = run.devices.length > FEW_ROWS && !view.hasAllRows;
  write(card.querySelector("span.note"), isCut ? `the ${FEW_ROWS} most frequent senders` : "");
  const swatch = (kind, fillOpacity, text) =>
    html(
      "span",
      {},
      svg(
        "svg",
        { width: 16, height: 12 },
        svg("rect", { class: `part-${kind}`, width: 16, height: 12, "fill-opacity": fillOpacity }),
      ),
      text,
    );
  const scale = isShare ? [high] : values.length ? [...new Set([low, high])] : [];
  fill(
    card.querySelector(".key"),
    swatch("idle", 0.5, field === "trains" || field === "local_steps" ? "does not train" : "silent"),
    scale.map((value) => swatch("train", opacity(value), isShare ? name : `${name} ${format(value)}`)),
    html("span", {}, "Cells end at the round of the slider; numbers are means over the whole run"),
  );
}
