// The Queues view. It lists the queues below a directory with their counts, or shows the tasks of one queue.

import {
  apiPath, formatDuration, formatNumber, h, mayRead, query, remember, setState,
} from "../../lib/index.js";
import { badge, emptyState, heading, keyLink, pager, section, table, whenLoaded } from "../../parts/index.js";
import { tasksCard } from "./tasks.js";

const PAGE_SIZE = 50;

const COLUMNS = [
  { title: "Queue", className: "path" },
  { title: "Ready", className: "number" },
  { title: "Delayed", className: "number" },
  { title: "Running", className: "number" },
  { title: "Failed", className: "number" },
  { title: "Longest wait", className: "number" },
];

/** @param {Route} route */
export function queuesView({ key }) {
  return [heading("queues", key), queueContent(key)];
}

/**
 * Renders the tasks of `dir` if it is a queue, and then the queues below it.
 * @param {string} dir
 */
export function queueContent(dir) {
  const state = remember(`queues page ${dir}`, () => ({ offset: 0 }));

  // A delayed task becomes ready without a change of any key.
  const path = apiPath("queues", dir, { offset: state.offset, limit: PAGE_SIZE });
  /** @type {QueryResult<{total: number, queues: QueueCounts[]}>} */
  const result = query(`queues ${dir}`, path, { watchedKey: dir, isPolled: true });

  return whenLoaded(result, ({ total, queues }) => {
    if (total === 0) {
      return emptyState("queue", "No queues", [
        "A queue appears here once a program has pushed a task to it.",
        !mayRead("/", true) && " You see only those that you have permission to read.",
      ]);
    }

    const own = queues.find(({ key }) => key === dir);
    const below = queues.filter((queue) => queue !== own);
    const buttons = pager(state.offset, PAGE_SIZE, total, (offset) => setState(state, { offset }));
    const list = h("div.card.list", buttons && h("header", buttons), table(COLUMNS, below.map(queueRow)));
    return own ? [tasksCard(own), below.length > 0 && section("Queues below this one", "", list)] : list;
  });
}

/** @param {QueueCounts} queue */
function queueRow({ key, ready, delayed, running, failed, oldest_ready_age_ms: waitMs }) {
  const cells = [
    keyLink(key, "queues"),
    ...[ready, delayed, running].map((count) => formatNumber(count)),
    failed > 0 ? badge("bad", formatNumber(failed)) : "0",
    waitMs !== undefined && formatDuration(waitMs),
  ];
  return { key, cells };
}
