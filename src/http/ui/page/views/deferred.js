// Lists the parts of the page that the first view does not need. `loader.js` fetches them afterwards.

export { colouredText } from "../parts/code.js";
export { recordSample } from "./cluster/charts.js";
export { clusterView } from "./cluster/members.js";
export { historyView } from "./history/edits.js";
export { openDownloadDialog, openNewKeyDialog, openTargetDialog, openTtlDialog } from "./keys/dialogs.js";
export { editor } from "./keys/editor.js";
export { locksView } from "./locks.js";
export { queueContent, queuesView } from "./queues/queues.js";
export { openReview, unsavedBar } from "./saving.js";
export { searchView } from "./search.js";
export { settingsView } from "./settings.js";
export { verdictBanner } from "./verdict.js";
