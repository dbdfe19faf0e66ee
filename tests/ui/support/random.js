// A generator of random choices. It starts from a fixed seed, so that a failure can be reproduced.

export function seededRandom(seed = 1) {
  let state = seed;

  /** @param {number} limit */
  function below(limit) {
    state = (state * 48_271) % 2_147_483_647;
    return state % limit;
  }

  /**
   * Returns a list of `length` items, each chosen from `parts`.
   * @param {string[]} parts
   */
  function some(parts, length = below(12)) {
    return Array.from({ length }, () => parts[below(parts.length)]);
  }

  return { below, some };
}
