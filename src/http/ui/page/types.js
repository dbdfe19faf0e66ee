// Types that all modules share. This file is no module, so TypeScript knows them everywhere.

// The JSON of the API, as `docs/reference/browsing-api.md` and `docs/reference/http-api.md` describe it.
/**
 * @typedef {{value?: string, base64?: string}} Content A value as text, or as bytes that are not UTF-8.
 * @typedef {Content & {key: string, dir?: boolean, count?: number, size?: number, cut?: boolean,
 *   secret?: boolean, leased?: boolean, modified?: number, expires?: number, excerpt?: string,
 *   v3?: string}} KeyNode
 * @typedef {{index: number, node: KeyNode, total: number, offset: number, children?: KeyNode[]}} Listing
 * @typedef {{auth: boolean, user?: string, root?: boolean, read?: string[], write?: string[]}} User
 * @typedef {KeyNode & {modifiedIndex: number}} ChangedNode
 * @typedef {{action: string, node: ChangedNode, prevNode?: ChangedNode}} Change
 * @typedef {{index: number, changes: Change[]}} Written The result of a transaction or a revert.
 * @typedef {{index: number, previous: number, time: string, author?: string, authorKind?: string,
 *   note?: string, changes: Change[]}} Edit
 * @typedef {{member: string, mirrors?: number}} Replica A member, or so many of its mirrors.
 * @typedef {Replica & {index: number, has_guard: boolean, is_reachable: boolean,
 *   problem: {key: string, index: number, reason: string} | null}} Applied
 * @typedef {{members: Applied[], keys: Record<string, Record<string, Replica[]>>,
 *   unknown: Record<string, string | null>, unreported: Replica[], is_truncated: boolean}} Settings
 * @typedef {{directory: string, index: number, previous: number, applied: number, refusing: number,
 *   silent: number, refusals: {key: string, reason: string, is_older: boolean}[], take_back: boolean,
 *   unknown: Record<string, string | null>, from_file: string[], overridden: Record<string, number>,
 *   is_superseded: boolean}} Verdict
 * @typedef {KeyNode & {token: number, mode: string, holds?: boolean, since?: number}} Contender
 * @typedef {{key: string, contenders: Contender[]}} NamedLock
 * @typedef {{id: string, name: string, role: string, reachable: boolean, lag?: number, mirrors?: number,
 *   client_urls?: string[]}} Member
 * @typedef {{now: number, member: string, leader?: string, term: number, members: Member[],
 *   problems: {text: string, remedy?: string}[], counters: Record<string, number>}} Cluster
 */

// The page's own.
/**
 * @typedef {import("./lib/dom.js").Child} Child
 * @typedef {import("./lib/dom.js").Props} Props
 * @typedef {import("./lib/api.js").ApiError} ApiError
 * @typedef {import("./lib/drafts.js").Draft} Draft
 * @typedef {import("./parts/icons.js").IconName} IconName
 * @typedef {{view: string, key: string, text: string}} Route `text` is the text of a search.
 */
/** @template T @typedef {{data?: T, error?: ApiError}} Loaded Data on its way has neither. */
