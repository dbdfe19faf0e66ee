// Measures the web page on a large, busy store: its load time, its memory, and how much it slows down writers.
//
//   cargo build --release --features cli && npm --prefix tests/ui ci
//   SPINNEY_PROGRAM=target/release/spinney node benches/ui.mjs [--keys N] [--rounds N] [--seconds N] [--members N]
//
// It compares two clusters. The small one contains 100 keys and is idle. The large one contains `--keys` keys,
// a tenth of them in /big, and receives 1,000 writes per second. Each row of the output alternates between two
// measurements, and reports the median of their ratios. The servers, the writers and the browser share one
// machine, so the results for writers include the CPU time that the browser takes from them.

import { once } from "node:events";
import { Agent, request } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Worker, isMainThread, parentPort, workerData } from "node:worker_threads";

const WRITES_PER_SECOND = 1_000;
const CONNECTIONS = 8;

/** Bounds for the ratio of a row to its baseline. They leave a margin for noise. */
const THRESHOLDS = { loadTime: { max: 3 }, writeRate: { min: 0.9 }, growth: { max: 1.2 } };

/** Timers are coarse, so a late writer catches up on this much of its schedule. It skips older writes. */
const BACKLOG_MS = 20;

/** Returns the key with this number: every tenth key is in /big, and the others are in directories of 900. */
function keyOf(number) {
  const digits = (part, width) => String(Math.floor(part)).padStart(width, "0");
  if (number % 10 === 0) return `/big/${digits(number / 10, 6)}`;
  return `/data/${digits(number / 1_000, 4)}/${digits(number % 1_000, 3)}`;
}

function median(numbers) {
  const sorted = numbers.toSorted((left, right) => left - right);
  const middle = (sorted.length - 1) / 2;
  return (sorted[Math.floor(middle)] + sorted[Math.ceil(middle)]) / 2;
}

async function fill(url, keys) {
  for (let first = 0; first < keys.length; first += 1_000) {
    const operations = keys.slice(first, first + 1_000).map((set) => ({ set, value: `the value of ${set}` }));
    const response = await fetch(`${url}/spinney/v1/txn`, { method: "POST", body: JSON.stringify({ operations }) });
    const text = await response.text();
    if (!response.ok) throw new Error(`cannot fill the store: ${text}`);
  }
}

/**
 * Runs in a worker thread. Writes `rate` keys per second until the main thread sends a message, then reports
 * the rate and the latency that it has achieved.
 */
async function write({ url, keys, rate }) {
  const agent = new Agent({ keepAlive: true });
  const latencies = [];
  let isStopped = false;
  parentPort.once("message", () => (isStopped = true));
  const start = performance.now();
  const connection = async () => {
    for (let due = start; !isStopped; due += (1_000 * CONNECTIONS) / rate) {
      due = Math.max(due, performance.now() - BACKLOG_MS);
      if (due > performance.now()) await sleep(due - performance.now());

      // One write in twenty goes to a key that the page is showing.
      const isVisible = Math.random() < 0.05;
      const number = isVisible ? 10 * Math.floor(Math.random() * 20) : Math.floor(Math.random() * keys);
      const sent = performance.now();
      const put = request(`${url}/v2/keys${keyOf(number)}?value=${sent}`, { method: "PUT", agent });
      const [response] = await once(put.end(), "response");
      if (response.statusCode !== 200) throw new Error(`a write failed with status ${response.statusCode}`);
      await once(response.resume(), "end");
      latencies.push(performance.now() - sent);
    }
  };

  parentPort.postMessage("started");
  await Promise.all(Array.from({ length: CONNECTIONS }, connection));
  agent.destroy();
  parentPort.postMessage({ rate: latencies.length / ((performance.now() - start) / 1_000), latency: median(latencies) });
}

/** Runs `work` while another thread writes. Returns its result, with the writers' rate and median latency. */
async function whileWriting(load, work) {
  const worker = new Worker(new URL(import.meta.url), { workerData: load });
  await once(worker, "message");
  // Let the worker warm up, because its JIT compiler competes for the CPU at first.
  await sleep(500);
  const result = await work();
  worker.postMessage("stop");
  const [writers] = await once(worker, "message");
  return { ...result, ...writers };
}

/**
 * Runs in the browser. Navigates to `hash`, and returns the milliseconds until `selector` matches. If `hash`
 * is empty, it measures from the start of the page load.
 */
async function untilShown([hash, selector]) {
  const start = hash ? performance.now() : 0;
  if (hash) location.hash = hash;
  do {
    await new Promise(requestAnimationFrame);
    if (performance.now() - start > 30_000) throw new Error(`the page does not show ${selector}`);
  } while (!document.querySelector(selector));
  return performance.now() - start;
}

/** Opens the page with an empty cache, then /big. Returns both times, and the result of `work` with the tab. */
async function visit(browser, url, work = async () => ({})) {
  const page = await browser.newPage();
  await page.goto(`${url}/ui/#/keys/`, { waitUntil: "commit" });
  const firstView = await page.evaluate(untilShown, ["", 'main [data-key="/big"]']);
  await sleep(500);
  const opening = await page.evaluate(untilShown, ["#/keys/big", 'main [data-key^="/big/"]']);
  const result = await work(page);
  await page.close();
  return { firstView, opening, ...result };
}

/** Measures the tab's heap and DOM nodes after a garbage collection: `count` times, `seconds` apart. */
async function sampleMemory(page, count, seconds) {
  const session = await page.context().newCDPSession(page);
  const samples = [];
  for (let sample = 0; sample < count; sample++) {
    await sleep(seconds * 1_000);
    await session.send("HeapProfiler.collectGarbage");
    const { usedSize } = await session.send("Runtime.getHeapUsage");
    samples.push({ heap: usedSize / 1e6, nodes: (await session.send("Memory.getDOMCounters")).nodes });
  }
  return { samples };
}

/** Runs both functions `rounds` times, alternating which goes first. Returns `[base, other]` result pairs. */
async function takeTurns(rounds, base, other) {
  const pairs = [];
  for (let round = 0; round < rounds; round++) {
    if (round % 2 === 0) {
      const baseResult = await base();
      pairs.push([baseResult, await other()]);
    } else {
      const otherResult = await other();
      pairs.push([await base(), otherResult]);
    }
  }
  return pairs;
}

/** The verdicts of the rows that have a threshold: "ok" or "short". */
const verdicts = [];

function report(name, pairs, field, threshold) {
  const side = (which) => median(pairs.map((pair) => pair[which][field])).toFixed(2);
  const ratios = pairs.map(([base, other]) => other[field] / base[field]);
  const middle = median(ratios).toFixed(2);
  const least = Math.min(...ratios).toFixed(2);
  const most = Math.max(...ratios).toFixed(2);

  let check = "";
  if (threshold) {
    const { min = 0, max = Infinity } = threshold;
    const verdict = median(ratios) >= min && median(ratios) <= max ? "ok" : "short";
    verdicts.push(verdict);
    check = min > 0 ? `>= ${min}, ${verdict}` : `<= ${max}, ${verdict}`;
  }
  console.log(`| ${name} | ${side(0)} | ${side(1)} | ${middle} (${least} to ${most}) | ${check} |`);
}

async function measure(browser, small, load, { rounds, seconds }) {
  console.log("| row | baseline | measured | ratio | threshold |\n| --- | --- | --- | --- | --- |");
  await visit(browser, small);
  const inLarge = (work) => whileWriting(load, () => visit(browser, load.url, work));
  const visits = await takeTurns(rounds, () => visit(browser, small), inLarge);
  report("first view, ms: 100 keys, all keys", visits, "firstView", THRESHOLDS.loadTime);
  report("opening /big, ms: 100 keys, all keys", visits, "opening", THRESHOLDS.loadTime);

  const writeAt = (rate) => {
    const writers = () => whileWriting({ ...load, rate }, () => sleep(seconds * 1_000));
    return takeTurns(rounds, writers, () => visit(browser, load.url, writers));
  };
  const paced = await writeAt(WRITES_PER_SECOND);
  report("writes per second: no tab, one tab", paced, "rate", THRESHOLDS.writeRate);
  report("time of a write, ms: no tab, one tab", paced, "latency");
  report("writes per second without a pause: no tab, one tab", await writeAt(Infinity), "rate");

  // The tab warms up during the first third of the samples, so compare the second third with the last.
  const { samples } = await inLarge((page) => sampleMemory(page, 3 * rounds, seconds));
  const thirds = samples.slice(rounds, 2 * rounds).map((earlier, i) => [earlier, samples[2 * rounds + i]]);
  report(`heap of the tab, MB: ${rounds * seconds} s apart`, thirds, "heap", THRESHOLDS.growth);
  report(`DOM nodes of the tab: ${rounds * seconds} s apart`, thirds, "nodes", THRESHOLDS.growth);
  console.log(`short rows: ${verdicts.filter((verdict) => verdict === "short").length} of ${verdicts.length}`);
}

async function main() {
  const { launch } = await import("../tests/ui/support/browser.js");
  const { startCluster } = await import("../tests/ui/support/cluster.js");

  const { values } = parseArgs({
    options: {
      keys: { type: "string", default: "1000000" },
      rounds: { type: "string", default: "7" },
      seconds: { type: "string", default: "4" },
      members: { type: "string", default: "1" },
    },
  });
  const keys = Number(values.keys);
  const rounds = Number(values.rounds);
  const seconds = Number(values.seconds);
  const members = Number(values.members);
  const isValid = keys >= 200 && rounds >= 1 && seconds > 0 && members >= 1;
  if (!isValid) throw new Error("all flags require positive numbers, and --keys must be at least 200");

  const small = await startCluster({ members });
  const large = await startCluster({ members });
  const browser = await launch();
  try {
    await fill(small.urls[0], [keyOf(1), ...Array.from({ length: 99 }, (_, i) => keyOf(10 * i))]);
    await fill(large.urls[0], Array.from({ length: keys }, (_, i) => keyOf(i)));
    await measure(browser, small.urls[0], { url: large.urls[0], keys, rate: WRITES_PER_SECOND }, { rounds, seconds });
  } finally {
    await Promise.all([browser.close(), small.stop(), large.stop()]);
  }
}

if (isMainThread) {
  await main();
} else {
  await write(workerData);
}
