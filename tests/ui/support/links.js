// Carries the connections between the members of a test cluster, so that a test can cut one member off.

import { once } from "node:events";
import { connect, createServer } from "node:net";

/** The position of the dialler's member ID in the first message: see `src/consensus/net/handshake.rs`. */
const DIALLER_OFFSET = 32;

/**
 * Forwards each of the `advertised` peer URLs to the URL at the same position in `listening`.
 * @param {string[]} advertised
 * @param {string[]} listening
 */
export async function startLinks(advertised, listening) {
  /** @type {{position: number, id: bigint} | undefined} */
  let isolated;
  /** @type {Set<import("node:net").Socket>} */
  const sockets = new Set();
  const portOf = (/** @type {string} */ url) => Number(new URL(url).port);

  const servers = listening.map((url, position) => createServer((dialler) => {
    const acceptor = connect(portOf(url), "127.0.0.1");
    /** @type {bigint | undefined} */
    let diallerId;
    dialler.once("data", (/** @type {Buffer} */ hello) => {
      diallerId = hello.readBigUInt64LE(DIALLER_OFFSET);
    });

    for (const [from, to] of [[dialler, acceptor], [acceptor, dialler]]) {
      sockets.add(from);
      from.on("data", (bytes) => {
        const isCut = isolated && (isolated.position === position || isolated.id === diallerId);
        if (!isCut) to.write(bytes);
      });
      from.on("error", () => undefined);
      from.on("close", () => {
        sockets.delete(from);
        to.destroy();
      });
    }
  }).listen(portOf(advertised[position]), "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));

  const closeConnections = () => sockets.forEach((socket) => socket.destroy());
  return {
    /**
     * Silently drops all bytes from and to one member.
     * @param {number} position
     * @param {string} id In hex.
     */
    isolate(position, id) {
      isolated = { position, id: BigInt(`0x${id}`) };
    },
    /** Ends a partition. The open connections have lost bytes, so they are closed. */
    rejoin() {
      if (isolated) closeConnections();
      isolated = undefined;
    },
    stop() {
      closeConnections();
      servers.forEach((server) => server.close());
    },
  };
}
