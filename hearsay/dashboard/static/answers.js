// The three answers at the top of the page.

import { MEAN_MODEL, METRICS, NMSE } from "./charts.js";
import { byId, write } from "./dom.js";
import { count, isNumber, median, number, percent, plural, sum } from "./format.js";
import { gradeOf, GRADES, rowsOf } from "./links.js";

const STILL_READING = ["", "Not known yet", "The log is still being read."];
const MAX_NAMED = 8;
/** If even the best link loses this share, no single link is to blame. */
const WEAK_SHARE = 0.5;
const LEAST_CHANGE = 0.02;
const ENOUGH_POINTS = 10;
const STANDARD_ERRORS = 3;
/** Median of the absolute second differences of Gaussian noise, in standard deviations. */
const SECOND_DIFFERENCE = 0.6745 * Math.sqrt(6);

export function drawAnswers(run, choose) {
  answer("learning", learning(run));
  answer("worst-link", worstLink(run));
  byId("show-error").hidden = !(run.noise_warning && run.curves[METRICS + NMSE]);
  byId("show-error").onclick = () => {
    choose({ metric: NMSE });
    byId("metric").focus();
  };
  const { devices, findings } = run.stragglers;
  const reason = findings.map(sentence).join(" ");
  const names = `Device${devices.length > 1 ? "s" : ""} ${devices.slice(0, MAX_NAMED).join(", ")}`;
  const more = devices.length > MAX_NAMED ? ` and ${count(devices.length - MAX_NAMED)} more` : "";
  const none = isNumber(run.reading) ? STILL_READING : [
    run.rounds > 0 && !reason ? "good" : "",
    "None",
    reason || "No device has held up the others.",
  ];
  answer("slowest", devices.length > 0 ? ["warn", names + more, reason] : none);
}

export function answer(id, [tone, verdict, reason]) {
  byId(id).dataset.tone = tone;
  write(byId(id).querySelector(".verdict"), verdict);
  write(byId(id).querySelector(".reason"), reason);
}

const sentence = (line) => `${line[0].toUpperCase()}${line.slice(1)}.`;

/** The verdicts of the summary come first. Only if it has none is the trend of the curves judged. */
function learning({ curves, score, summary, score_warning: scoreWarning, rounds, rounds_planned: planned }) {
  const isAveraged = isNumber(summary?.mean_model_score);
  const progress = curves[METRICS + MEAN_MODEL + score.name] ?? curves[METRICS + score.name];
  const [scores, losses] = [progress, curves.loss].map((curve) => curve?.mean.filter(isNumber) ?? []);
  const ofDevices = isNumber(summary?.score_mean) ? `${score.name} ${number(summary.score_mean)}` : "";
  const now = isAveraged ? `${score.name} ${number(summary.mean_model_score)}, averaged model` : ofDevices;
  const holder = summary?.has_local_tests ? "client" : "device";
  const reason = [
    scores.length > 1 && `First evaluation ${number(scores[0])}.`,
    isAveraged && ofDevices && `Mean over ${holder}s ${number(summary.score_mean)}.`,
    summary?.scored_model && `The scored model is ${summary.scored_model}.`,
    isNumber(summary?.score_worst) && `Worst ${holder} ${number(summary.score_worst)}.`,
    summary?.has_local_tests && isNumber(summary.score_p10) &&
    `${score.higher_is_better ? 10 : 90}th percentile ${number(summary.score_p10)}.`,
    losses.length > 1 && isNumber(summary?.loss_mean) &&
    `Training loss from ${number(losses[0])} to ${number(summary.loss_mean)}.`,
  ].filter(Boolean).join(" ");
  const say = (tone, verdict) => [tone, now ? `${verdict}: ${now}` : verdict, reason];

  const diverged = Object.keys(summary?.devices_diverged ?? {}).filter((one) => !(one in summary.attackers));
  if (diverged.length > 0) {
    return [
      "bad",
      "No, it diverged",
      `The loss or parameters of ${plural(diverged.length, "device")} are not finite.`,
    ];
  }
  if (summary?.how === "failed") return say("bad", "The run failed");
  if (summary?.reach?.warnings.length) return say("warn", "Not together");
  // The warning names the models that it judges, and the averaged one may be much better than the devices'.
  if (scoreWarning && isAveraged && !scoreWarning.includes("the averaged model (")) {
    const averaged = `Averaged model ${number(summary.mean_model_score)}.`;
    return ["warn", `No better than guessing: ${ofDevices}, mean over ${holder}s`, `${averaged} ${reason}`];
  }
  if (scoreWarning) return say("warn", "No better than guessing");

  if (!planned && rounds > 0 && scores.length + losses.length === 0) {
    return ["", "Unknown", "The script has logged nothing yet; peer.log(loss=…, accuracy=…) adds curves."];
  }

  const gain = trend(scores) * (score.higher_is_better ? 1 : -1);
  const hasPassedBaseline = score.name === "accuracy" && scores[0] < summary?.majority_accuracy &&
    summary.majority_accuracy < scores.at(-1);
  if (gain > 0 || hasPassedBaseline) return say("good", "Yes");
  if (gain < 0) return say("bad", "No, it gets worse");
  if (trend(losses) < 0) {
    return scores.length < 2 ? say("good", "The loss falls") : say("warn", "Only the loss falls");
  }
  const numPoints = planned ? losses.length : Math.max(losses.length, scores.length);
  return numPoints < ENOUGH_POINTS ? say("", "Too early to tell") : say("warn", "No clear improvement");
}

/** Return 1 if the last tenth of some values lies clearly above their start, -1 if below, else 0. */
function trend(values) {
  if (values.length < 2) return 0;
  // A long run learns most within its first tenth, so the start has few points.
  const [start, end] = [
    values.slice(0, Math.min(3, Math.ceil(values.length / 10))),
    values.slice(-Math.ceil(values.length / 10)),
  ];
  const [before, after] = [start, end].map((part) => sum(part) / part.length);
  const bends = values.slice(2).map((value, i) => Math.abs(value - 2 * values[i + 1] + values[i]));
  const noise = bends.length < 3 ? 0 : median(bends) / SECOND_DIFFERENCE;
  const error = noise * Math.sqrt(1 / start.length + 1 / end.length);
  const isClear =
    Math.abs(after - before) > Math.max(STANDARD_ERRORS * error, LEAST_CHANGE * Math.abs(before));
  return isClear ? Math.sign(after - before) : 0;
}

/** The server decides which links are bad. Otherwise the highest loss is given beside its expectation. */
function worstLink(run) {
  if (run.noise_warning) return ["bad", "Noise exceeds the signal", sentence(run.noise_warning)];
  if (isNumber(run.reading)) return STILL_READING;
  const links = rowsOf(run.links).filter(({ failed }) => failed !== null);
  if (links.length === 0) return ["", "None in use", "The devices have exchanged nothing."];
  const bad = links.filter((link) => link.is_bad);
  const { a, b, loss, missing, failed, planned_loss: planned, snr_db: snr } = bad[0] ?? links[0];
  if (failed === 0) {
    const nothing = run.has_radio ? "No packet was lost" : "No frame was missing";
    return ["good", "None", `${nothing} on ${plural(links.length, "link")}.`];
  }
  if (run.has_radio && links.length > 1 && links.at(-1).failed >= WEAK_SHARE) {
    const range = [...new Set([links.at(-1), links[0]].map((one) => percent(one.failed)))].join(" to ");
    return ["bad", "The whole radio is too weak", `All ${count(links.length)} links lose ${range}.`];
  }
  const expected = !run.has_radio ? "" : [
    isNumber(planned) && `expected ${percent(planned)} per attempt`,
    isNumber(planned) && run.moves
      ? "at the start"
      : planned > 0 && isNumber(snr) && `at ${snr.toFixed(1)} dB`,
  ].filter(Boolean).join(" ");
  const what = [
    loss > 0 && `loses ${percent(loss)} of its packets${expected && ` (${expected})`}`,
    missing > 0 && `misses ${percent(missing)} of its frames`,
  ].filter(Boolean).join(" and ");
  const collisions = run.has_collisions ? " Collisions add to the expected loss." : "";
  if (bad.length === 0) {
    // A loss that is no surprise is still a loss, so only the best grade gets a tick.
    const tone = GRADES[gradeOf(failed)].tone === "good" ? "good" : "";
    const note = collisions || (failed > (planned ?? Infinity) ? " The excess is not significant." : "");
    const worst = `The worst link, ${a} – ${b}, ${what}.`;
    return run.has_radio
      ? [tone, "None worse than predicted", worst + note]
      : [tone, "None stands out", worst];
  }
  const more = bad.length > 1 ? ` and ${count(bad.length - 1)} more` : "";
  const others = links.length > 1
    ? ` Median of ${count(links.length)} links: ${percent(median(links.map((one) => one.failed)))}.`
    : "";
  return ["bad", `Link ${a} – ${b}${more}`, `Link ${a} – ${b} ${what}.${collisions}${others}`];
}
