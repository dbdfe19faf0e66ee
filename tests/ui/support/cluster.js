// Starts clusters and other programs on free loopback ports, and kills them when the test process exits.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { startLinks } from "./links.js";

/** Maximum time for anything that a test waits for. The machine may be busy. */
export const WAIT_MS = 30_000;

export const PROGRAM =
  process.env.SPINNEY_PROGRAM ?? join(import.meta.dirname, "../../../target/debug/spinney");

/**
 * Returns the path of an example that cargo has built with the program.
 * @param {string} name
 */
export const example = (name) => join(dirname(PROGRAM), "examples", name);

/** @type {Set<import("node:child_process").ChildProcess>} */
const running = new Set();
process.on("exit", () => running.forEach((child) => child.kill("SIGKILL")));
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/**
 * Starts a program, and collects its output.
 * @param {string} program
 * @param {string[]} args
 * @param {Record<string, string>} [variables]
 */
export function start(program, args, variables = {}) {
  const child = spawn(program, args, { env: { ...process.env, ...variables }, stdio: "pipe" });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));

  running.add(child);
  const ended = once(child, "close").finally(() => running.delete(child));
  return {
    output: () => output,
    isRunning: () => running.has(child),
    signal: (/** @type {NodeJS.Signals} */ name) => child.kill(name),
    async kill() {
      child.kill("SIGKILL");
      await ended;
    },
  };
}

/**
 * Repeats `attempt` until it returns without an exception, for at most `WAIT_MS`.
 * @template T
 * @param {() => T | Promise<T>} attempt
 * @returns {Promise<T>}
 */
export async function eventually(attempt) {
  const deadline = Date.now() + WAIT_MS;
  while (true) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(50);
  }
}

/**
 * Returns a free port. It lies below the range that the system assigns to outgoing connections, so that no
 * connection takes it before a member starts or restarts.
 */
export async function freePort() {
  return eventually(async () => {
    const port = 20_000 + Math.floor(Math.random() * 12_000);
    if (usedPorts.has(port)) throw new Error(`port ${port} belongs to another member`);
    const server = createServer().listen(port, "127.0.0.1");
    await once(server, "listening");
    await once(server.close(), "close");
    usedPorts.add(port);
    return port;
  });
}

/** @type {Set<number>} */
const usedPorts = new Set();

/** @typedef {Awaited<ReturnType<typeof startCluster>>} Cluster */

/**
 * Starts the members `n1`, `n2` and so on, and waits until all are healthy.
 * The long election timeout keeps a busy machine from causing elections. With it, a lock requires a TTL of
 * at least 15 s.
 * @param {{members?: number, electionMs?: number, flags?: string[], canPartition?: boolean}} [options]
 */
export async function startCluster({ members = 3, electionMs = 2000, flags = [], canPartition } = {}) {
  const dir = mkdtempSync(join(tmpdir(), "spinney-page-"));
  process.on("exit", () => rmSync(dir, { recursive: true, force: true, maxRetries: 5 }));

  const names = Array.from({ length: members }, (_, i) => `n${i + 1}`);
  const freeUrls = () => Promise.all(names.map(async () => `http://127.0.0.1:${await freePort()}`));
  const urls = await freeUrls();
  const peerUrls = await freeUrls();
  const advertised = canPartition ? await freeUrls() : peerUrls;
  const links = canPartition ? await startLinks(advertised, peerUrls) : undefined;
  const initial = names.map((name, i) => `${name}=${advertised[i]}`).join(",");

  const serve = (/** @type {number} */ i) =>
    start(PROGRAM, [
      "serve",
      "--name", names[i],
      "--data-dir", join(dir, names[i]),
      "--listen-client-urls", urls[i],
      "--listen-peer-urls", peerUrls[i],
      "--initial-advertise-peer-urls", advertised[i],
      "--initial-cluster", initial,
      "--election-timeout", `${electionMs}`,
      ...flags,
    ]);
  const processes = names.map((_, i) => serve(i));

  const cluster = {
    names,
    urls,
    /**
     * Kills a member as `kill -9` does.
     * @param {number} i
     */
    kill: (i) => processes[i].kill(),
    /**
     * Freezes a member, or lets it continue.
     * @param {number} i
     * @param {"SIGSTOP" | "SIGCONT"} name
     */
    signal: (i, name) => processes[i].signal(name),
    /**
     * Cuts a member off from its peers, but not from its clients. This requires `canPartition`.
     * @param {number} i
     */
    async partition(i) {
      if (!links) throw new Error("start the cluster with canPartition");
      const status = await (await fetch(`${urls[i]}/spinney/v1/status`)).json();
      links.isolate(i, status.member);
    },
    /** Ends a partition, starts all members that were killed, and waits until all are healthy. */
    async heal() {
      links?.rejoin();
      for (const [i, member] of processes.entries()) {
        if (!member.isRunning()) processes[i] = serve(i);
      }

      for (const [i, url] of urls.entries()) {
        await eventually(async () => {
          const response = await fetch(`${url}/health`).catch(() => undefined);
          if (!response?.ok) throw new Error(`${names[i]} is not healthy:\n${processes[i].output()}`);
        });
      }
    },
    /** Returns the position of the leader in `names` and `urls`. */
    leader: () =>
      eventually(async () => {
        for (const [i, url] of urls.entries()) {
          if (!processes[i].isRunning()) continue;
          const status = await (await fetch(`${url}/spinney/v1/status`)).json();
          if (status.leader === status.member) return i;
        }
        throw new Error("the cluster has no leader");
      }),
    async stop() {
      await Promise.all(processes.map((member) => member.kill()));
      links?.stop();
    },
  };

  await cluster.heal().catch(async (error) => {
    await cluster.stop();
    throw error;
  });
  return cluster;
}
