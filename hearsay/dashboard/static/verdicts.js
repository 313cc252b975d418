// Whether joining has helped each device.

import { byId, fill, html } from "./dom.js";
import { count, number } from "./format.js";

const MODELS = ["constant", "ridge", "alone", "common", "fine-tuned"];
const TITLES = { r2: "R²", rmse: "RMSE", balanced_accuracy: "balanced accuracy" };

export function drawVerdicts(run) {
  const verdicts = Object.entries(run.summary?.verdicts ?? {});
  const card = byId("verdicts");
  card.hidden = !verdicts.length;
  const scored = verdicts.flatMap(([, { scores }]) => Object.values(scores));
  const models = MODELS.filter((name) => scored.some((scores) => name in scores));
  const words = (tag, ...texts) => texts.map((text) => html(tag, { class: "prose" }, text));
  const head = html(
    "tr",
    {},
    words("th", "device", "joining", "in use", "metric"),
    ["test rows", ...models].map((name) => html("th", {}, name)),
  );
  const rows = verdicts.map(([device, verdict]) =>
    Object.entries(verdict.scores).map(([metric, scores], place) =>
      html(
        "tr",
        {},
        place ? words("td", "", "", "") : words("td", device, verdict.joining, verdict.in_use),
        words("td", TITLES[metric] ?? metric),
        html("td", {}, count(verdict.num_test)),
        models.map((name) => html("td", {}, number(scores[name]))),
      )
    )
  );
  fill(card.querySelector("table"), html("thead", {}, head), html("tbody", {}, rows));
}
