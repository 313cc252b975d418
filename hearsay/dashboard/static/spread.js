// Moves overlapping circles apart, so that every device on the map can be seen and clicked.

const MAX_PASSES = 200;
/** Limit on the pairs that are compared, so that a map with too many devices for its area still draws. */
const MAX_PAIRS = 3e6;
const GOLDEN_ANGLE = Math.PI * (3 - Math.sqrt(5));
/** Circles are pushed a little further than needed, which ends the passes sooner. */
const SLACK_PX = 0.5;

/** Return centres near `points` at which circles do not overlap, within a box. Free circles do not move. */
export function spread(points, radii, width, height) {
  const centres = points.map((point) => [...point]);
  const order = points.map((_, i) => i);
  const widest = Math.max(...radii);
  let numPairs = 0;
  for (let pass = 0, hasMoved = true; hasMoved && pass < MAX_PASSES && numPairs < MAX_PAIRS; pass++) {
    hasMoved = false;
    order.sort((i, j) => centres[i][0] - centres[j][0]);
    order.forEach((i, rank) => {
      for (let next = rank + 1; next < order.length; next++, numPairs++) {
        const j = order[next];
        const [dx, dy] = [centres[j][0] - centres[i][0], centres[j][1] - centres[i][1]];
        if (dx > radii[i] + widest) break;
        const overlap = radii[i] + radii[j] - Math.hypot(dx, dy);
        if (overlap <= 0) continue;
        hasMoved = true;
        // The small turn lets circles on one line pass each other.
        const angle = dx || dy ? Math.atan2(dy, dx) + 0.1 * Math.sin(i + j) : GOLDEN_ANGLE * (i + 2 * j);
        const step = overlap / 2 + SLACK_PX;
        move(i, -step, angle);
        move(j, step, angle);
      }
    });
  }
  return centres.map((centre) => centre.map((px) => Math.round(10 * px) / 10));

  function move(i, step, angle) {
    const within = (px, size) => Math.max(radii[i], Math.min(size - radii[i], px));
    const [x, y] = centres[i];
    centres[i] = [within(x + step * Math.cos(angle), width), within(y + step * Math.sin(angle), height)];
  }
}
