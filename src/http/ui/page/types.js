// The types that all modules share. They are global, because this file contains no import or export
// statement. Only the type checker reads it.
//
// Most types describe the JSON of the API. `src/http/ui/README.md` and `docs/reference/http-api.md`
// explain their fields. An index is the value of a counter that the store increases with each change.

/**
 * A value. The server sends `value` if it is valid UTF-8, and otherwise `base64`.
 * @typedef {{value?: string, base64?: string}} Content
 */

/**
 * A file or directory in the store.
 * @typedef {object} KeyNode
 * @property {string} key
 * @property {string} [value]
 * @property {string} [base64]
 * @property {boolean} [dir]
 * @property {number} [count] The number of a directory's direct children, if the user may read them all.
 * @property {boolean} [queue] Whether the directory is a queue that the user may read.
 * @property {number} [size] The size of the whole value in bytes.
 * @property {boolean} [cut] Whether the value was truncated for a list.
 * @property {boolean} [secret] Whether an application has declared the value as a secret.
 * @property {boolean} [leased] Whether the key exists only as long as a process renews it.
 * @property {string} [lease] The ID of the key's v3 lease, in hex.
 * @property {number} [lease_expires] When that lease ends unless it is renewed.
 * @property {number} [modified] The index of the last change.
 * @property {number} [expires] The time of expiry, in milliseconds on the store's clock.
 * @property {string} [excerpt] In a search result, the text around the match.
 * @property {boolean} [unreadable] Whether the user may only know that the node exists.
 * @property {string} [v3] The key in etcd's v3 API, if it differs from `key`.
 */

/**
 * A node as it was at `index`. For a directory, `children` is one page of its `total` children.
 * @typedef {object} Listing
 * @property {number} index
 * @property {KeyNode} node
 * @property {number} total
 * @property {number} offset
 * @property {KeyNode[]} [children]
 * @property {ExpiringDirectory} [expires_with]
 * @property {EditOrigin} [edit] The write that last changed the file or created the directory, if the history
 *   still contains it.
 */

/**
 * The directory whose TTL ends a key below it.
 * @typedef {{key: string, expires: number}} ExpiringDirectory
 */

/**
 * What a key that does not exist yet would be.
 * @typedef {{secret?: boolean, expires_with?: ExpiringDirectory}} PlannedKey
 */

/**
 * Who has made a write, when and why.
 * @typedef {object} EditOrigin
 * @property {number} index
 * @property {number} time
 * @property {string} [author]
 * @property {string} [author_kind]
 * @property {string} [note]
 * @property {boolean} [expired] Whether it was the end of a TTL.
 */

/**
 * A key that is not as the user expects, with its `node` if it exists, and the `edit` that has changed it.
 * @typedef {{key: string, node?: KeyNode, edit?: EditOrigin}} Conflict
 */

/**
 * @typedef {object} User
 * @property {boolean} auth Whether authentication is enabled.
 * @property {boolean} [open] Whether guests may write all keys although authentication is enabled.
 * @property {string} [user] The name, which is missing for a guest.
 * @property {boolean} [root]
 * @property {string[]} [read] Patterns of the keys that the user may read, such as `/app/*`.
 * @property {string[]} [write] Patterns of the keys that the user may write.
 */

/** @typedef {KeyNode & {modifiedIndex: number}} ChangedNode */

/**
 * A change of one key. `prevNode` is missing if the key did not exist before.
 * @typedef {{action: string, node: ChangedNode, prevNode?: ChangedNode}} Change
 */

/**
 * The response to a transaction or a revert.
 * @typedef {{index: number, changes: Change[]}} WriteResult
 */

/**
 * An entry of the history: the changes that were written together.
 * @typedef {object} Edit
 * @property {number} index The store's index after the edit.
 * @property {number} previous The store's index before the edit.
 * @property {number} time
 * @property {string} [author]
 * @property {string} [author_kind] What `author` names, such as "user" or "member".
 * @property {string} [note]
 * @property {boolean} [undoable] Whether the user has the permissions to undo the whole edit.
 * @property {boolean} [partial] Whether the edit has also changed keys beside the requested one.
 * @property {number} total The number of changes, of which `changes` is one page.
 * @property {KeyChange[]} changes
 */

/**
 * The change of one key in the history or in a review.
 * @typedef {object} KeyChange
 * @property {string} key
 * @property {KeyNode} [before]
 * @property {KeyNode} [after]
 * @property {boolean} [expired] Whether the key was deleted because its TTL ran out.
 * @property {{keys: number, directories: number, size: number}} [content] All that is below a directory.
 * @property {number} [later] In a revert, how many of these keys have changed after the reverted edit.
 * @property {ExpiringDirectory} [expires_with] In a review, the directory that will end the key.
 * @property {string} [outlives] In a review, the directory that was to end the key or its original.
 */

/**
 * The server's dry run of a write. It contains either `conflicts`, or `token` and the fields after it.
 * @typedef {object} Review
 * @property {number} index
 * @property {number} now
 * @property {Conflict[]} [conflicts]
 * @property {boolean} [done] Whether the store already contains the result of the write.
 * @property {string} [token] Identifies exactly these changes.
 * @property {number} [total] The number of changes, of which `changes` is one page.
 * @property {KeyChange[]} [changes]
 * @property {Record<string, number>} [keys] How many keys are `created`, `changed`, `deleted` and so on.
 * @property {{key: string, state: "holds" | "waits" | "registered" | "works", value?: string}[]} [ending]
 * @property {boolean} [unreadable] Whether a deleted directory may contain keys that the user cannot see.
 * @property {ExpiringDirectory[]} [expires_with] The directories whose TTLs will newly end written keys.
 * @property {string[]} [outlives] The directories whose TTLs will no longer do so.
 * @property {boolean} [revertible]
 * @property {string[]} [queues_left_alone] The queues below the directory of a revert.
 * @property {boolean} [recorded] Whether the history will contain the write and its note.
 * @property {number} [transactions]
 */

/**
 * A service replica: a process that uses typed settings. It is the cluster member `member`, unless `mirrors`
 * is set. In that case, this stands for that many mirrors, which are processes that copy their data from the
 * member. `names` has those of a few of them.
 * @typedef {{member: string, mirrors?: number, names?: string[]}} Replica
 */

/**
 * The `index` of the settings that a replica uses, and the `problem` for which it refuses newer ones.
 * @typedef {Replica & {
 *   index: number,
 *   has_guard: boolean,
 *   is_reachable: boolean,
 *   problem: {key: string, index: number, reason: string} | null,
 *   refused: {edit: number, or_later: boolean} | null,
 * }} ReplicaStatus
 */

/**
 * An unknown setting in an environment variable of some replicas, or in their file if `variable` is null.
 * @typedef {{key: string, variable: string | null, nearest: string | null, replicas: Replica[]}} LocalKey
 */

/**
 * What the replicas report about one directory of typed settings.
 * @typedef {object} SettingsReport
 * @property {ReplicaStatus[]} replicas
 * @property {Record<string, Record<string, Replica[]>>} keys For each key and each source of its value, such
 *   as "store" or "file", the replicas that use this source.
 * @property {Record<string, string | null>} unknown Maps each key that no replica reads to a similar one.
 * @property {LocalKey[]} [unknown_local]
 * @property {Replica[]} unreported The replicas that have not reported which keys they read.
 * @property {boolean} is_truncated Whether a replica's report has reached its size limit.
 */

/**
 * How the replicas have reacted to an edit of the settings in `directory`.
 * @typedef {object} Verdict
 * @property {string} directory
 * @property {number} index The store's index after the edit.
 * @property {number} previous The store's index before the edit.
 * @property {number} applied The number of replicas that use the new settings.
 * @property {number} refusing The number of replicas that refuse them.
 * @property {number} silent The number of replicas that have not reported.
 * @property {{key: string, reason: string, is_older: boolean}[]} refusals
 * @property {boolean} take_back Whether the page should revert the edit.
 * @property {string | null} stays_because Why it should not, although replicas refuse the edit.
 * @property {string | null} expiring A guarded key to which the edit has given a TTL.
 * @property {ReplicaStatus[]} lagging The replicas that refuse the edit, or have not reported.
 * @property {Record<string, string | null>} unknown Maps each key that no replica reads to a similar one.
 * @property {string[]} from_file Items of lists that now come from a replica's configuration file.
 * @property {Record<string, number>} overridden For each key, on how many replicas a variable overrides it.
 * @property {boolean} is_superseded Whether the directory has been edited again since.
 */

/**
 * A process that holds a lock or waits for it.
 * @typedef {KeyNode & {token: number, mode: string, holds?: boolean, since?: number}} Contender
 */

/** @typedef {{key: string, contenders: Contender[]}} NamedLock */

/** @typedef {"ready" | "delayed" | "running" | "failed"} TaskState */

/** @typedef {{key: string, oldest_ready_age_ms?: number} & Record<TaskState, number>} QueueCounts */

/**
 * A task in a queue.
 * @typedef {object} Task
 * @property {string} id
 * @property {TaskState} state
 * @property {number} attempts
 * @property {number} pushed
 * @property {string} [group]
 * @property {number} [due] When a delayed task becomes ready.
 * @property {string} [worker] Who runs a running task.
 * @property {string} [reason] Why a failed task has failed.
 * @property {string} [key] Where the content is stored, unless another writer has removed it.
 * @property {(Content & {name: string, secret?: boolean, cut?: boolean})[]} [fields]
 * @property {boolean} [cut] Whether the task has further fields.
 */

/**
 * A lease of etcd's v3 API, with its granted `ttl` in seconds and the number of its listed `keys`.
 * @typedef {{id: string, ttl: number, expires: number, keys: number}} Lease
 */

/**
 * A server of the cluster.
 * @typedef {object} Member
 * @property {string} id
 * @property {string} name
 * @property {string} role "voter", "standby" or "learner".
 * @property {boolean} reachable
 * @property {boolean} [serves] Whether the member has just answered a request at its client URL.
 * @property {number} [lag] How many log entries the member is behind, if that is known.
 * @property {number} [mirrors] The number of mirrors that are connected to the member, if that is known.
 * @property {string[]} [client_urls]
 */

/**
 * The state of the cluster, as one member sees it.
 * @typedef {object} Cluster
 * @property {number} now
 * @property {string} member The ID of the member that has responded.
 * @property {string} [leader] The ID of the leader, if there is one.
 * @property {number} term
 * @property {Member[]} members
 * @property {{text: string, remedy?: string}[]} problems
 * @property {Record<string, number>} counters
 */

// The remaining types belong to the page itself.

/**
 * The parts of the page's URL.
 * @typedef {{view: string, key: string, searchText: string}} Route
 */

/**
 * Both fields are missing until the first response arrives. Both are set if a reload has failed with a
 * transient error, and the earlier data is still shown.
 * @template T
 * @typedef {{data?: T, error?: ApiError}} QueryResult
 */

/**
 * @typedef {import("./lib/api.js").ApiError} ApiError
 * @typedef {import("./lib/dom.js").Child} Child
 * @typedef {import("./lib/dom.js").Props} Props
 * @typedef {import("./lib/drafts.js").Draft} Draft
 * @typedef {import("./parts/controls.js").TableColumn} TableColumn
 * @typedef {import("./parts/controls.js").TableRow} TableRow
 * @typedef {import("./parts/icons.js").IconName} IconName
 */
