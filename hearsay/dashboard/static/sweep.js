// The dashboard of a sweep: the headline, the mean curve of each condition, and the table of conditions.

import { answer } from "./answers.js";
import { chooseCurves, countPoints, curveOf, drawCharts, MEAN_MODEL, NOT_TOGETHER } from "./charts.js";
import { byId, fill, html, refill, write } from "./dom.js";
import { bytes, count, isNumber, joules, largest, number, plural, seconds, smallest } from "./format.js";
import { MAX_LINES, sampleOf, styleOf } from "./lines.js";

const PROBLEMS = ["failed", "invalid"];
/** More bands than this merge, and hide the lines. */
const MAX_BANDS = 3;
export const ACTIVE = ["starting", "running"];
let drawn = "";

/** Return a sweep whose runs have a `status`: that of sweep.json, or of the log while a run is unfinished. */
export function withStatus(sweep, index) {
  const logged = new Map(index.runs.map(({ id, status }) => [id, status]));
  const statusOf = ({ id, state, reason }) => {
    if (state === "waiting") return logged.get(id) === "finished" ? "running" : logged.get(id) ?? "waiting";
    return state === "finished" && reason ? "invalid" : state;
  };
  const conditions = sweep.conditions.map((condition, place) => ({
    ...condition,
    style: styleOf(place, sweep.conditions.length),
    runs: condition.runs.map((run) => ({ ...run, status: statusOf(run), hasLog: logged.has(run.id) })),
  }));
  const runs = conditions.flatMap((condition) => condition.runs);
  const isOver = runs.every(({ state }) => state !== "waiting");
  const status = runs.some((run) => ACTIVE.includes(run.status))
    ? "running"
    : isOver
    ? "finished"
    : "unfinished";
  const progress = [
    plural(conditions.length, "condition"),
    plural(runs.length, "run"),
    sweep.is_reading && "reading the logs",
  ].filter(Boolean).join(" · ");
  if (runs.length === 0) return { ...sweep, status: sweep.warnings.length > 0 ? "failed" : "loading" };
  return { ...sweep, conditions, runs, status, progress };
}

export function drawSweep(sweep, view, choose, redraw) {
  const sign = sweep.score.higher_is_better ? 1 : -1;
  const ranked = sweep.conditions.filter((one) => isNumber(scoreOf(one)?.mean))
    .toSorted((one, other) => sign * (scoreOf(other).mean - scoreOf(one).mean));
  answer("sweep-score", scores(sweep, ranked));
  answer("sweep-cost", costs(sweep));
  answer("sweep-runs", completeness(sweep));
  drawConditions(sweep, ranked[0], view.omitted, choose);
  drawMeans(sweep, view, redraw);
}

/** The score of `hearsay table`: that of the averaged model if there is one, else the mean over devices. */
const scoreOf = ({ results }) => results.mean_model_score ?? results.score_mean;

function scores({ conditions, runs, score }, ranked) {
  if (ranked.length === 0) {
    const hasFinished = runs.some(({ state }) => state === "finished");
    return hasFinished
      ? ["warn", `No ${score.name}`, `No finished run has a finite ${score.name}.`]
      : ["", "No results yet", "Choose a run in the table to see its progress."];
  }
  const [best, worst] = [ranked[0], ranked.at(-1)];
  const hasInvalid = (one) => one.runs.some(({ status }) => status === "invalid");
  const told = (one) => `${one.label} (${scoreOf(one).text}${hasInvalid(one) ? ", with invalid runs" : ""})`;
  const overlaps = (one) =>
    [one, best].every((each) => isNumber(scoreOf(each).half_width)) &&
    Math.abs(scoreOf(one).mean - scoreOf(best).mean) <= scoreOf(one).half_width + scoreOf(best).half_width;
  const numClose = ranked.slice(1).filter(overlaps).length;
  const numUnranked = conditions.length - ranked.length;
  const numAveraged = ranked.filter(({ results }) => results.mean_model_score).length;
  const reason = [
    ranked.length > 1 ? `Best: ${told(best)}. Worst: ${told(worst)}.` : `For ${best.label}.`,
    numClose > 0 && `The best interval overlaps that of ${plural(numClose, "other condition")}.`,
    numAveraged > 0 && numAveraged < ranked.length &&
    "Conditions that have an averaged model count with its score.",
    numUnranked > 0 && `No ${score.name} for ${plural(numUnranked, "condition")}.`,
  ].filter(Boolean).join(" ");
  const range = ranked.length > 1 ? rangeOf(ranked.map(scoreOf), number) : scoreOf(best).text;
  const model = numAveraged === ranked.length ? ", averaged model" : "";
  return [numUnranked > 0 ? "warn" : "", `${score.name} ${range}${model}`, reason];
}

/** Return the range of the means of some estimates as text; empty if there is none. */
function rangeOf(estimates, format) {
  const means = estimates.map((one) => one?.mean).filter(isNumber);
  return means.length === 0
    ? ""
    : [...new Set([smallest(means), largest(means)].map((mean) => format(mean)))].join(" to ");
}

function costs({ conditions }) {
  const [first, ...others] = [
    ["Energy", "joules", joules],
    ["Simulated time", "air_s", seconds],
    ["Bytes sent", "megabytes", (size) => bytes(1e6 * size)],
    ["Wall-clock time", "wall_s", seconds],
  ].map(([title, name, format]) => [title, rangeOf(conditions.map(({ results }) => results[name]), format)])
    .filter(([, range]) => range);
  if (!first) return ["", "No results yet", ""];
  return [
    "",
    `${first[0].toLowerCase()} ${first[1]}`,
    others.map(([title, range]) => `${title} ${range}.`).join(" "),
  ];
}

function completeness({ runs, conditions }) {
  const unfinished = runs.filter(({ state }) => state !== "finished");
  const numFinished = runs.length - unfinished.length;
  const others = Object.entries(Object.groupBy(unfinished, ({ status }) => status))
    .map(([status, its]) => `${count(its.length)} ${status}`);
  const hasProblem = ({ status, reason }) => PROBLEMS.includes(status) && reason;
  const condition = conditions.find((one) => one.runs.some(hasProblem));
  const numInvalid = runs.filter(({ status }) => status === "invalid").length;
  const reason = [
    others.length > 0 && `Not in the means: ${others.join(", ")}.`,
    numInvalid > 0 && "The means include the invalid runs.",
    condition && `${condition.label}: ${condition.runs.find(hasProblem).reason}`,
  ].filter(Boolean).join(" ");
  const verdict = `${count(numFinished)} of ${plural(runs.length, "run")} finished`;
  return [
    condition ? "bad" : others.length > 0 ? "warn" : "good",
    numInvalid > 0 ? `${verdict}, ${count(numInvalid)} invalid` : verdict,
    reason || "All results are valid.",
  ];
}

/** omitted: labels of the conditions that are not plotted. */
function drawConditions(sweep, best, omitted, choose) {
  const { conditions, keys, columns } = sweep;
  const state = JSON.stringify([sweep.id, sweep.version, sweep.runs, omitted]);
  if (state === drawn) return; // a click is lost if its row is replaced meanwhile
  drawn = state;
  const hasSeeds = sweep.runs.some(({ seed }) => seed !== null);

  const link = ({ id, seed, status, reason, hasLog }) => {
    const text = status === "finished" ? seed ?? "open" : seed === null ? status : `${seed} (${status})`;
    const common = { class: `plain ${status}`, title: reason || null };
    if (!hasLog) return html("span", common, text);
    const click = () => choose({ run: id, compared: null });
    return html("button", { ...common, type: "button", "data-key": `show ${id}`, click }, text);
  };
  const row = (condition) => {
    const { label, settings, results, runs, style } = condition;
    const isPlotted = !omitted.includes(label);
    const box = html("input", {
      type: "checkbox",
      "data-key": `plot ${label}`,
      "aria-label": `Plot ${label}`,
      checked: isPlotted,
      change: () =>
        choose({ omitted: isPlotted ? [...omitted, label] : omitted.filter((one) => one !== label) }),
    });
    const numFinished = runs.filter((run) => run.state === "finished").length;
    return html(
      "tr",
      { class: condition === best && "best" },
      html("td", { class: "prose" }, html("label", { class: "pick" }, box, sampleOf(style))),
      keys.map((key) => html("th", { scope: "row", class: "setting" }, settings[key])),
      html("td", {}, numFinished < runs.length ? `${numFinished} of ${runs.length}` : `${numFinished}`),
      columns.map(([name]) => {
        const { text = "–", n = numFinished } = results[name] ?? {};
        return html(
          "td",
          { class: results[name] === scoreOf(condition) && "score" },
          n < numFinished ? `${text} (n = ${n})` : text,
        );
      }),
      html("td", { class: "prose runs" }, runs.map((run) => [link(run), " "])),
    );
  };
  refill(
    byId("conditions").querySelector("table"),
    html(
      "thead",
      {},
      html(
        "tr",
        {},
        html("th", { class: "prose" }, "plot"),
        keys.map((key) => html("th", { class: "prose setting" }, key)),
        html("th", {}, "seeds"),
        columns.map(([, title]) => html("th", {}, title)),
        html("th", { class: "prose" }, hasSeeds ? "runs by seed" : "run"),
      ),
    ),
    html("tbody", {}, conditions.map(row)),
  );
  write(byId("conditions").querySelector(".note"), sweep.interval_note);
  write(byId("all-conditions"), omitted.length > 0 ? "Plot all" : "Plot none");
  byId("all-conditions").onclick = () =>
    choose({ omitted: omitted.length > 0 ? [] : conditions.map(({ label }) => label) });
}

function drawMeans(sweep, view, redraw) {
  const numPoints = countPoints(
    sweep.conditions.map(({ curves }) => curves),
    ({ round }) => round?.x.length ?? 0,
  );
  const hasAxis = (name) =>
    sweep.conditions.some(({ curves }) => Object.values(curves).some((one) => name in one));
  const { metric, axis } = chooseCurves(sweep.score.name, [...numPoints.keys()], hasAxis, view);
  const plotted = sweep.conditions.filter(({ label }) => !view.omitted.includes(label));
  const hasBands = plotted.length <= MAX_BANDS;
  const linesOf = (key) =>
    plotted.flatMap(({ label, style, curves }) => {
      const [curve, remark] = curveOf(curves, key);
      if (!curve?.[axis]) return [];
      const { x, mean, half_width: half } = curve[axis];
      const band = hasBands && half ? [-1, 1].map((sign) => mean.map((y, i) => y + sign * half[i])) : null;
      return { label: label + remark, style, x, y: mean, band };
    });
  const curvesOf = ({ curves }) => Object.values(curves).flatMap((one) => one[axis] ?? []);
  const all = plotted.flatMap(curvesOf);
  fill(
    byId("curve-key"),
    plotted.length <= MAX_LINES
      ? plotted.map((one) =>
        html("span", {}, sampleOf(one.style), one.label, curvesOf(one).length === 0 && " (no curve)")
      )
      : html("span", {}, `${plural(plotted.length, "condition")}; the table has their colours.`),
    all.some((curve) => curve.half_width) &&
      html(
        "span",
        {},
        hasBands
          ? "Mean over seeds with its 95 % confidence interval."
          : `Mean over seeds. Plot at most ${MAX_BANDS} conditions to see confidence intervals.`,
      ),
    axis === "round" && all.some((curve) => curve.is_cut) &&
      html("span", {}, "A curve ends where the values of one of its runs end."),
    !sweep.learned_together && metric.startsWith(MEAN_MODEL) &&
      html("span", {}, NOT_TOGETHER),
  );
  const version = [sweep.version, view.omitted];
  drawCharts({ id: sweep.id, version, metric, axis, numPoints, linesOf, fitsMeans: true }, redraw);
}
