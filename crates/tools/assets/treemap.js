// Divides a rectangle into nearly square tiles (Bruls, Huizing and van Wijk, "Squarified Treemaps").

/** @typedef {{x: number, y: number, width: number, height: number}} Box */

/** Returns a box for each of `sizes`, which should descend. @type {(sizes: number[], box: Box) => Box[]} */
export function squarify(sizes, { x, y, width, height }) {
  if (!sizes.length) return [];
  const [side, scale] = [Math.min(width, height), (width * height) / sum(sizes)];
  /** @param {number} count */
  const thickness = (count) => (scale * sum(sizes.slice(0, count))) / side;
  /** How far from a square the worst tile is, if the next row has `count`. @param {number} count */
  const worst = (count) => Math.max(...sizes.slice(0, count).map((size) => Math.abs(Math.log((scale * size) / thickness(count) ** 2))));
  let count = 1;
  while (count < sizes.length && worst(count + 1) <= worst(count)) count += 1;
  const [thick, isWide] = [thickness(count), width >= height];
  const row = sizes.slice(0, count).map((size, place) => {
    const [start, length] = [(scale * sum(sizes.slice(0, place))) / thick, (scale * size) / thick];
    return isWide ? { x, y: y + start, width: thick, height: length } : { x: x + start, y, width: length, height: thick };
  });
  const rest = isWide ? { x: x + thick, y, width: width - thick, height } : { x, y: y + thick, width, height: height - thick };
  return [...row, ...squarify(sizes.slice(count), rest)];
}

/** @param {number[]} numbers */
const sum = (numbers) => numbers.reduce((total, each) => total + each, 0);
