// The settings of a run: those that are not plain defaults with their origins, and the others on request.

import { byId, fill, html, write } from "./dom.js";
import { plural } from "./format.js";

let drawn;

export function drawSettings({ settings }) {
  // Drawing them again would end a selection while the run goes on.
  const text = JSON.stringify(settings);
  if (text === drawn) return;
  drawn = text;
  const others = settings.filter((one) => !one.is_changed);
  fill(byId("changed-settings"), settings.filter((one) => one.is_changed).map(item));
  fill(byId("default-settings"), others.map(item));
  write(byId("settings").querySelector("summary"), `${plural(others.length, "setting")} with default values`);
}

function item({ name, value, default: usual, is_changed: isChanged, origin }) {
  const notes = [origin, isChanged && usual && usual !== value && `default: ${usual}`].filter(Boolean);
  return html(
    "li",
    {},
    `${name} = `,
    html("strong", {}, value || "–"),
    notes.length > 0 && html("span", { class: "note" }, ` (${notes.join("; ")})`),
  );
}
