// The reports of src/inspect/ as the page gets them. Only the type checker reads this file.

/**
 * @typedef {Node | string | null | undefined | false} Leaf
 * @typedef {Leaf | Child[]} Child
 * @typedef {Record<string, string | undefined>} Params
 * @typedef {{text: string, base64: string}} Name
 * @typedef {number | null} Figure Null is unknown, not zero.
 *
 * @typedef {{id: string, name: string, endpoint: string, role: string, software: ?string, lag: Figure, requestsPerSecond: Figure,
 *   fsyncP99Ms: Figure, commitP99Ms: Figure, roundTripMs: Figure, usedBytes: Figure, quotaBytes: Figure, memoryBytes: Figure, keys: Figure,
 *   duty: ?string, zone: ?string, conditions: string[], periodSeconds: Figure, memoryUsedBytes: Figure, memoryLimitBytes: Figure, leaderPriority: Figure}} Member
 * @typedef {{rule: string, severity: string, members: string[], text: string, remedy: string, command: ?string, runbook: ?string}} Finding
 * @typedef {{isShown: boolean, members: string[], endpoints: string[], hasLeader: boolean, revision: string}} Side
 * @typedef {{summary: string, cluster: ?string, revision: ?string, sides: Side[], members: Member[], backup: {summary: string},
 *   findings: Finding[], notes: string[]}} Health
 * @typedef {{timesMs: number[]} & Record<"requestsPerSecond" | "fsyncP99Ms" | "commitP99Ms" | "usedBytes", Figure[][]>} Charts
 *
 * @typedef {{name: Name, kind: "prefix" | "key" | "longKey" | "other", keys: number, liveBytes: number, oldRevisions: number, oldBytes: number,
 *   children: SpaceRow[]}} SpaceRow
 * @typedef {{member: string, revision: string, isPartial: boolean, total: SpaceRow, largest: SpaceRow[], mostRewritten: SpaceRow[],
 *   leases: number, leaseBytes: number, authBytes: number, limited: Limited[]}} Space
 * @typedef {{name: Name, bytes: number, keys: number, bytesLimit: Figure, keysLimit: Figure, refusals: number, state: string}} Limited
 *
 * @typedef {{name: ?Name, requests: number, errors: number, requestsPerSecond: number, receivedBytesPerSecond: number, sentBytesPerSecond: number,
 *   meanMs: number, isEstimate: boolean}} LoadRow
 * @typedef {{client: ?string, streams: number, watchers: number, stalled: number, queuedBytes: number}} Watchers
 * @typedef {{member: string, timeMs: number, tookMs: number, client: string, user: string, method: string, text: string, deleted: Figure,
 *   revision: ?string, undo: ?string}} Call
 * @typedef {{calls: Call[], answered: number, notes: string[]}} Destructive
 * @typedef {{seconds: number, total: LoadRow, rates: number[], watchers: Watchers[], slow: Call[], notes: string[]}
 *   & Record<"clients" | "users" | "methods" | "prefixes", LoadRow[]>} Load
 *
 * @typedef {{key: Name, action: string, bytes: number}} Changed
 * @typedef {{text: string}} Author
 * @typedef {{revision: string, timeMs: Figure, author: ?Author, put: number, deleted: number, keys: Changed[]}} Change
 * @typedef {{changes: Change[], until: string, older: ?string, compacted: ?string, notes: string[]}} Page
 * @typedef {{lines: string[], note: ?string, undo: ?string}} Difference
 *
 * @typedef {{entries: {name: Name, label: string, keys: Figure}[], next: ?Name, notes: string[]}} Folder
 * @typedef {{id: string, secondsLeft: Figure, grantedSeconds: number, keyCount: number, keys: Name[]}} Lease
 * @typedef {{keys: Name[], searched: number, next: ?Name, notes: string[]}} Matches
 * @typedef {"JSON" | "YAML"} Syntax
 * @typedef {{format: string, text: string, isCut: boolean, editable: ?string, readOnly: ?string, syntax: ?Syntax}} Value
 * @typedef {{revision: string, number: number, bytes: number, timeMs: Figure, author: ?Author}} Version
 * @typedef {{name: Name, value: Value, createRevision: string, lease: ?Lease, versions: Version[], notes: string[]}} Key
 * @typedef {{isWritten: boolean, current: string, difference: Difference, warning: ?{text: string, line: Figure}}} Outcome
 *
 * @typedef {{session: {user: ?string, allowsWrites: boolean, showsSecrets: boolean}, cluster: {health: Health, charts: Charts}, space: Space,
 *   progress: {keysRead: number}, load: Load, destructive: Destructive, history: Page, difference: Difference, folder: Folder,
 *   key: {key: ?Key}, leases: {count: Figure, page: Lease[]}, prefixes: Name[], search: Matches, write: Outcome}} Calls
 */

/**
 * @template T
 * @typedef {{data?: T, error?: string, isLoading: boolean, loadedMs: number, reload: () => void}} Resource
 */
