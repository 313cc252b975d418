// The frames of the run that is shown: what its devices and links did in a round, or in a span of rounds.

import { count } from "./format.js";

const MAX_FRAMES = 2048;

export class Frames {
  #all = [];
  #fetched = null;
  #lastFetchedRound = -1;
  #isFetching = false;

  /** onChange is called when frames have arrived. */
  constructor(source, id, onChange) {
    this.source = source;
    this.id = id;
    this.onChange = onChange;
  }

  /** Take the newest frame of a run. It replaces later ones, which a resumed run does again. */
  add(frame) {
    this.#lastFetchedRound = Math.min(this.#lastFetchedRound, frame.round);
    this.#all = [...this.#all.filter((one) => one.round > 0 && one.round < frame.first), frame].slice(
      -MAX_FRAMES,
    );
  }

  /** Fetch all frames, unless those of this version of the run are here. */
  async complete(version) {
    if (this.#fetched === version || this.#isFetching) return;
    this.#isFetching = true;
    const all = await this.source.frames(this.id);
    this.#isFetching = false;
    this.#fetched = version;
    if (!all?.length) return; // none while the server starts to read a resumed log again
    const newest = this.#all.at(-1);
    this.#all = all;
    this.#lastFetchedRound = all.at(-1)?.round ?? 0;
    if (newest && newest.round > this.#lastFetchedRound) this.add(newest);
    this.onChange();
  }

  wereFetchedUpTo(round) {
    return round <= this.#lastFetchedRound;
  }

  /** Return the frames up to the first that reaches a round; all of them if it is null. */
  upTo(round) {
    const last = round === null ? -1 : this.#all.findIndex((frame) => frame.round >= round);
    return last < 0 ? this.#all : this.#all.slice(0, last + 1);
  }
}

export const roundsOf = (
  { first, round },
) => (first === round ? count(round) : `${count(first)}–${count(round)}`);
