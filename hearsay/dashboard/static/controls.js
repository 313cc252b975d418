// The slider, the lists and the buttons that stay in place.

import { FEW_ROWS } from "./bars.js";
import { byId, fill, html, write } from "./dom.js";
import { count } from "./format.js";
import { roundsOf } from "./frames.js";

const PLAY_STEP_MS = 200;
const PLAY_STEPS = 100;

/** Let the controls change the view; return the function that shows its state in them. */
export function bindControls(view, choose) {
  const slider = byId("round");
  const onChange = (id, change) =>
    byId(id).addEventListener("change", ({ target }) => choose(change(target.value)));
  onChange("run", (run) => ({ run }));
  onChange("axis", (axis) => ({ axis }));
  onChange("metric", (metric) => ({ metric }));
  onChange("span", (span) => ({ span }));
  onChange("clock", (clock) => ({ clock }));
  onChange("stage", (stage) => ({ stage }));
  onChange("decision", (decision) => ({ decision }));
  onChange("device", (value) => ({ device: value === "" ? null : Number(value) }));

  byId("to-sweep").addEventListener("click", ({ target }) => choose({ run: target.value, compared: null }));
  byId("all-rows").addEventListener("click", () => choose({ hasAllRows: !view.hasAllRows }));

  let timer = null;
  const goTo = (round) => choose({ round: round >= Number(slider.max) ? null : round, span: "round" });
  const stop = () => {
    clearInterval(timer);
    timer = null;
    write(byId("play"), "Play");
  };
  slider.addEventListener("input", () => {
    stop();
    goTo(slider.valueAsNumber);
  });
  byId("play").addEventListener("click", () => {
    if (timer !== null) return stop();
    write(byId("play"), "Pause");
    goTo(view.round ?? 1);
    timer = setInterval(() => {
      if (view.round === null) stop();
      else goTo(view.round + Math.ceil(Number(slider.max) / PLAY_STEPS));
    }, PLAY_STEP_MS);
  });
  bindTheme();

  return (run, frame, span) => {
    slider.max = Math.max(1, run.frame.round);
    slider.value = view.round ?? slider.max;
    const text = `round ${roundsOf(frame)} of ${count(run.frame.round)}`;
    slider.setAttribute("aria-valuetext", text);
    write(byId("round-text"), text);
    check("span", span);
    byId("all-rows").hidden = run.devices.length <= FEW_ROWS;
    write(
      byId("all-rows"),
      view.hasAllRows ? `Show the busiest ${FEW_ROWS}` : `Show all ${count(run.devices.length)} devices`,
    );
    const devices = run.devices.map(({ device }) => [`${device}`, `device ${device}`]);
    offer("device", [["", "all devices"], ...devices], `${view.device ?? ""}`);
    offer("stage", [...run.stages, "round"].map((stage) => [stage, stage]), view.stage);
  };
}

/** Set the [value, text] pairs of a list. They are replaced only if they differ, since that closes it. */
export function offer(id, options, chosen) {
  const list = byId(id);
  if (
    JSON.stringify([...list.options].map((one) => [one.value, one.textContent])) !== JSON.stringify(options)
  ) {
    fill(list, options.map(([value, text]) => html("option", { value }, text)));
  }
  if (list.value !== chosen) list.value = chosen;
}

export function check(id, chosen, isOffered = () => true) {
  for (const button of byId(id).elements) {
    button.checked = button.value === chosen;
    button.parentElement.hidden = !isOffered(button.value);
  }
}

function bindTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const show = (isDark) => {
    document.documentElement.style.colorScheme = isDark ? "dark" : "light";
    byId("theme").ariaPressed = `${isDark}`;
  };
  const showChosen = () => show((themeStore()?.getItem("dark") ?? `${system.matches}`) === "true");
  showChosen();
  system.addEventListener("change", showChosen);
  byId("theme").addEventListener("click", () => {
    show(byId("theme").ariaPressed !== "true");
    themeStore()?.setItem("dark", byId("theme").ariaPressed);
  });
}

function themeStore() {
  try {
    return globalThis.localStorage;
  } catch {
    return null; // a saved page in a sandboxed frame has no storage
  }
}
