// What a run is and how it stands: header, validity, warnings, totals, events and the sample.

import { offer } from "./controls.js";
import { byId, fill, html, write } from "./dom.js";
import { bytes, count, isNumber, joules, number, percent, plural, seconds } from "./format.js";

const CONNECTION = {
  open: "",
  lost:
    "The connection to the server is lost. The dashboard shows the last data received and is reconnecting.",
  refused:
    "The server has a new token. Open the URL that it printed in any tab, and this page will continue.",
  ended: "The server has stopped. The dashboard shows the last data received, and waits for a new server.",
  paused: "Updates are paused, since other tabs use the browser's connections. Click anywhere to continue.",
};
const SILENT =
  "The run is unfinished and its log has stopped growing. If the coordinator has exited, continue with hearsay resume.";
const STOPPED = "To continue the run, use hearsay resume with its folder.";
const RESTARTS =
  "The devices have no common checkpoint yet, so hearsay resume with its folder will restart the run.";
const STOPPED_IN_SWEEP = "To continue the run, repeat the command of its sweep.";

/** run: the document of the run or sweep with the id `shown`, if it has arrived. wanted: the id in the address. */
export function drawHeader(index, shown, run, connection, wanted) {
  const entries = index?.runs ?? [];
  const name = run?.name ?? entries.find(({ id }) => id === shown)?.name ?? index?.folder ?? "";
  const status = run?.status ?? (index && !shown ? (wanted ? "not found" : "waiting") : "loading");
  document.title = name ? `${name} · Hearsay` : "Hearsay";
  write(byId("name"), name);
  write(byId("status"), status);
  byId("status").dataset.status = status;
  write(byId("progress"), run?.frame ? progress(run) : run?.progress ?? "");
  const sweeps = (index?.sweeps ?? []).map(({ id, label }) => [id, `sweep: ${label}`]);
  byId("run").hidden = sweeps.length + entries.length < (shown ? 2 : 1);
  offer("run", [...sweeps, ...entries.map(({ id, label }) => [id, label])], shown ?? "");
  const sweep = entries.find(({ id }) => id === shown)?.sweep ?? "";
  byId("to-sweep").value = sweep;
  byId("to-sweep").hidden = !sweep;
  show(byId("connection"), CONNECTION[connection]);
  const hasContent = run?.frame || run?.progress || !index;
  show(byId("empty"), hasContent ? "" : nothingYet(index, shown, run, connection, wanted));
  write(byId("about"), [run?.run_id, ...(run?.notes ?? [])].filter(Boolean).join(" · "));
  drawAlerts(run, sweep);
}

function progress(run) {
  const { devices_lost: lost = [], devices_absent: absent = [], devices_left: left = [] } = run.summary ?? {};
  const isFinished = run.status === "finished" && run.reading === null;
  // Stored summaries of release 0.10 call a failed run valid.
  const isValid = run.valid && run.reading === null && run.status !== "failed";
  const numPresent = run.devices.length - lost.length - absent.length;
  const all = plural(run.devices.length, "device");
  // Budgets and early stopping finish a run before its planned rounds, which may then be any large number.
  const fewest = run.summary?.rounds < run.rounds ? `${count(run.summary.rounds)} to ` : "";
  return [
    isFinished && run.rounds < run.rounds_planned
      ? fewest + plural(run.rounds, "round")
      : `round ${count(run.rounds)}${run.rounds_planned ? ` of ${count(run.rounds_planned)}` : ""}`,
    numPresent === run.devices.length ? all : `${numPresent} of ${all}`,
    left.length > 0 && `${count(left.length)} exhausted ${left.length > 1 ? "their budgets" : "its budget"}`,
    run.clients && plural(run.clients, "client"),
    isValid && (isFinished ? "valid" : "valid so far"),
    run.reading !== null && `${Math.floor(100 * run.reading)} % of the log read`,
  ].filter(Boolean).join(" · ");
}

function nothingYet(index, shown, run, connection, wanted) {
  if (!shown && wanted) {
    return `${index.folder} has no run ${wanted}. Choose another one from the list above.`;
  }
  if (connection !== "open" && !run) return "The server has sent no data for this run.";
  if (!shown) return `No run has started in ${index.folder} yet. New runs appear automatically.`;
  if (!run || run.status === "loading") return "Reading the log…";
  if (run.conditions) return "The sweep cannot be read. Its runs are in the list above.";
  return run.status === "starting" ? "The devices are starting…" : "No round was reported.";
}

function drawAlerts(run, sweep) {
  const alerts = [
    run?.valid === false && ["bad", "Invalid results", run.invalid_reason],
    run?.status === "stopped" &&
    ["warn", "Stopped", sweep ? STOPPED_IN_SWEEP : run.restarts ? RESTARTS : STOPPED],
    run?.status === "silent" && ["warn", "No progress", SILENT],
    ...(run?.warnings ?? []).map((text) => ["warn", "Warning", text]),
  ].filter(Boolean);
  const banners = alerts.map(([tone, title, text]) =>
    html("p", { class: `banner ${tone}` }, html("strong", {}, `${title}: `), text)
  );
  if (byId("alerts").textContent !== banners.map((one) => one.textContent).join("")) {
    fill(byId("alerts"), banners);
  }
}

export function drawTotals({ summary, has_radio: hasRadio }) {
  const countsPackets = summary?.packets_sent > 0 && (hasRadio || summary.packets_lost > 0);
  const totals = [
    ["loss_mean", "training loss", number],
    ["consensus_distance", "consensus distance", number],
    ["aggregation_nmse", "aggregation error (NMSE)", number],
    ["wall_s", "wall-clock time", seconds],
    ["round_wall_s_p50", "round time, p50", seconds],
    ["round_wall_s_p95", "round time, p95", seconds],
    ["air_s", "simulated time", seconds],
    ["joules", "simulated energy", joules],
    ["bytes_sent", "bytes sent", bytes],
    countsPackets && ["packets_lost", "packet loss", (lost) => percent(lost / summary.packets_sent)],
    ["epsilon", summary?.epsilon_caveats?.length ? "epsilon (no guarantee)" : "epsilon", number],
  ].filter(Boolean);
  fill(
    byId("totals"),
    totals.filter(([key]) => isNumber(summary?.[key])).map(([key, name, format]) =>
      html(
        "div",
        {},
        html("dt", {}, name),
        html("dd", { "data-key": key, title: `${key} = ${summary[key]}` }, format(summary[key])),
      )
    ),
  );
}

export function drawNotes(run) {
  const attacks = run.devices.filter(({ attack }) => attack).map(({ device, attack }) => ({
    round: "all",
    text: `device ${device} attacks: ${attack}`,
  }));
  const rows = [...run.incidents.toReversed(), ...attacks].map(({ round, text }) =>
    html("tr", {}, html("td", {}, `${round ?? ""}`), html("td", { class: "prose" }, text))
  );
  byId("incidents").hidden = rows.length === 0;
  fill(
    byId("incidents").querySelector("table"),
    html("thead", {}, html("tr", {}, html("th", {}, "round"), html("th", { class: "prose" }, "event"))),
    html("tbody", {}, rows),
  );
  byId("sample").hidden = !run.sample;
  write(byId("sample").querySelector("pre"), run.sample ?? "");
}

function show(element, text) {
  element.hidden = !text;
  write(element, text);
}
