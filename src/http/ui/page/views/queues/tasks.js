// Shows one page of the tasks of a queue, below a filter that also gives the number of tasks in each state.

import {
  apiPath, capitalize, formatDuration, formatNumber, formatTime, h, mayWrite, query, remember, setState,
  storeNow, viewUrl,
} from "../../lib/index.js";
import { badge, button, exactText, table, valuePreview, whenLoaded } from "../../parts/index.js";
import { openCancelDialog, openRetryDialog, openRetryFailedDialog } from "./actions.js";

const PAGE_SIZE = 50;

/** More fields than this would make a row too high to compare it with others. */
const FIELDS_MAX = 4;

/** @type {Record<TaskState, Parameters<typeof badge>[0]>} */
const TONES = { ready: "plain", delayed: "info", running: "good", failed: "bad" };
const STATES = /** @type {TaskState[]} */ (Object.keys(TONES));

const COLUMNS = [
  { title: "Task", className: "name" },
  { title: "State", className: "progress" },
  { title: "Content", className: "content" },
  { title: "Attempts", className: "number" },
  { title: "Age", className: "number" },
  { title: "Action", className: "action" },
];

/**
 * The tasks that the user has chosen to see. `starts` has the position of each page up to the current one,
 * because the server only tells where the next page begins.
 * @typedef {{state?: TaskState, starts: number[]}} TaskSelection
 */

/** @param {QueueCounts} queue */
export function tasksCard(queue) {
  const dir = queue.key;
  /** @type {TaskSelection} */
  const selection = remember(`task selection ${dir}`, () => ({ starts: [0] }));

  const from = selection.starts.at(-1);
  const path = apiPath("tasks", dir, { state: selection.state, from, limit: PAGE_SIZE });
  /** @type {() => QueryResult<{tasks: Task[], next?: number}>} */
  const load = () => query(`tasks ${dir}`, path, { watchedKey: dir, isPolled: true });
  const result = load();

  const mayChange = mayWrite(dir, true) || mayWrite(`${dir}/`, true);
  /** @param {Task} task */
  function actions(task) {
    // The worker or the state can change while a dialog is open.
    const current = () => load().data?.tasks.find(({ id }) => id === task.id) ?? task;
    const canRetry = task.state === "failed" || task.state === "delayed";
    return mayChange && [
      canRetry && button("Retry…", () => openRetryDialog(dir, task)),
      button("Cancel…", () => openCancelDialog(dir, current)),
    ];
  }

  const waitMs = queue.oldest_ready_age_ms;
  return h("div.card.list.tasks",
    h("header",
      stateFilter(queue, selection),
      h("span.muted.grow", waitMs !== undefined && `Longest wait: ${formatDuration(waitMs)}`),
      mayChange && queue.failed > 0 && button("Retry all failed…", () => openRetryFailedDialog(queue)),
      pageButtons(selection, result.data?.next),
    ),
    whenLoaded(result, ({ tasks }) => {
      if (tasks.length > 0) return table(COLUMNS, tasks.map((task) => taskRow(task, actions(task))));
      const scope = selection.starts.length > 1 ? "further " : "";
      return h("p.muted", `No ${scope}${selection.state ? `${selection.state} ` : ""}tasks.`);
    }),
  );
}

/**
 * @param {QueueCounts} queue
 * @param {TaskSelection} selection
 */
function stateFilter(queue, selection) {
  const total = STATES.reduce((sum, state) => sum + queue[state], 0);
  const choices = [undefined, ...STATES].map((state) => {
    const onclick = () => setState(selection, { state, starts: [0] });
    const label = `${capitalize(state ?? "all")} ${formatNumber(state ? queue[state] : total)}`;
    return h("button", { "aria-pressed": state === selection.state, onclick }, label);
  });
  return h("div.choice", choices);
}

/**
 * @param {TaskSelection} selection
 * @param {number} [next] The position of the next page, if there is one.
 */
function pageButtons(selection, next) {
  const { starts } = selection;
  const isFirst = starts.length === 1;
  if (isFirst && next === undefined) return undefined;

  // Until a page has arrived, `next` is that of the page before.
  const isLast = next === undefined || next === starts.at(-1);
  const showPrevious = () => setState(selection, { starts: starts.slice(0, -1) });
  const showNext = () => setState(selection, { starts: [...starts, next ?? 0] });
  return h("div.pager",
    button("", showPrevious, { iconName: "previous", tooltip: "Previous tasks", isDisabled: isFirst }),
    button("", showNext, { iconName: "next", tooltip: "Next tasks", isDisabled: isLast }),
  );
}

/**
 * @param {Task} task
 * @param {Child} actions
 */
function taskRow(task, actions) {
  const { id, key, group, state, attempts, pushed } = task;
  const name = h("code", exactText(id));
  const cells = [
    [
      key ? h("a", { href: viewUrl("keys", key) }, name) : name,
      group !== undefined && h("p.muted", "group ", exactText(group)),
    ],
    [badge(TONES[state], state), stateDetail(task)],
    content(task),
    formatNumber(attempts),
    formatDuration(storeNow() - pushed),
    actions,
  ];
  return { key: id, cells };
}

/** @param {Task} task */
function stateDetail({ worker, reason, due }) {
  if (worker !== undefined) return h("p.muted", "on ", exactText(worker));
  if (reason !== undefined) return h("p", exactText(reason));
  if (due === undefined) return undefined;

  // The store accepts times that are too late for a `Date`.
  const title = Number.isNaN(new Date(due).getTime()) ? undefined : formatTime(due);
  return h("p.muted", { title }, `ready in ${formatDuration(due - storeNow())}`);
}

/** @param {Task} task */
function content({ key, fields = [], cut }) {
  if (!key) return h("span.muted", "removed by another writer");

  const lines = fields.slice(0, FIELDS_MAX).map((field) =>
    h("p", field.name !== "" && h("span.muted", exactText(field.name), " "), valuePreview(field)));
  const hasMore = cut || fields.length > FIELDS_MAX;
  return [lines, hasMore && h("p", h("a", { href: viewUrl("keys", key) }, "All fields"))];
}
