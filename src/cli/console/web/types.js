// The parts of the API's responses that the console uses. src/engine/api has the definitions.

/**
 * @typedef {{version: string, urls: string[], key: string | null, admin_key: string | null,
 *   bucket: string | null}} Session
 * @typedef {{id: string, keys: number, bytes: number, scripts: number, tokens: number,
 *   failed_jobs?: number, state?: string}} BucketSize
 * @typedef {BucketSize & {default_ttl: number, max_keys: number, max_bytes: number, email: string | null,
 *   has_secret_key: boolean, has_write_key: boolean, has_read_key: boolean, signing_keys: number,
 *   strict?: boolean, disabled?: boolean}} Policy `has_write_key` and `has_read_key` say that the access is closed to
 *   anonymous callers, with or without a key.
 * @typedef {{id: string, prefix: string, permissions: string[], expires_at: number}} TokenInfo
 *
 * @typedef {{key?: string, key_base64?: string, prefix?: string, prefix_base64?: string, size?: number,
 *   version?: number, type?: string, expires_at?: number}} TreeEntry
 * @typedef {{name: string, version: number, state: "building" | "staged" | "ready" | "failed", scanned: number | null,
 *   definition: {prefix: string, fields: string[], unique: boolean, counted: boolean}, entries: number | null,
 *   skipped: number, error: string | null}} IndexInfo
 *
 * @typedef {{readonly: boolean, run_as: string}} Mode
 * @typedef {{callers?: "anyone" | "owner" | "tokens", tokens?: string[]}} Callers A list of versions has neither.
 * @typedef {Mode & Callers & {name: string, version: number, bytes: number, sha256: string}} ScriptInfo
 * @typedef {{time: number, node: number, version: number, caller: string, status: number, error: string,
 *   traceback?: string}} Failure
 * @typedef {{key?: string, key_base64?: string, value?: unknown, value_base64?: string,
 *   truncated?: boolean, expires_at?: number, expiry_changed?: boolean}} Write
 * @typedef {Record<"reads" | "writes" | "jobs" | "logs" | "refused_writes" | "output_bytes", number>} Totals
 * @typedef {{script: string, line: number, micros: number, fuel: number, reads: number, writes: number}} LineCost
 * @typedef {{status: number, headers: Record<string, string>, output?: string, output_base64?: string, error?: string,
 *   reads: string[], writes: Write[], jobs?: {id: string, job?: JobSpec}[], logs: string[], refused_writes?: string[],
 *   cost: {fuel: number, micros: number, memory: number}, lines?: LineCost[], truncated?: boolean,
 *   totals: Totals}} DryRun
 * @typedef {{time: number, node: number, kind: string, script?: string, request?: string, job?: string,
 *   route?: string, message: string, traceback?: string[]}} LogEntry
 *
 * @typedef {{script?: string, endpoint?: string, cron?: string, timezone?: string, every?: number, queue?: string,
 *   attempts?: number, reply?: string, idempotency_key?: string}} JobSpec
 * @typedef {{id: string, state: string, next: number, attempted: number, error?: string, first_sent?: number,
 *   request_id?: string, route?: string, trace_id?: string, blocked_by?: string, job: JobSpec}} Job
 * @typedef {{jobs: number, failed: number, paused?: "request" | "copy", enabled: boolean,
 *   disk_full?: boolean}} Scheduler
 *
 * @typedef {{due: number, delayed: number, leased: number, dead: number, oldest_due_age: number | null}} QueueCounts
 * @typedef {{id: string, payload?: string, payload_base64?: string, error: string | null, failed_at: number | null,
 *   attempts: number | null}} DeadLetter
 * @typedef {{token: number, value: string, client: string | null, expires_in: number}} Place
 * @typedef {{places: Place[], cursor?: string}} Line
 *
 * @typedef {Mode & {tokens?: string[]}} Callable
 * @typedef {{prefix: string, script: string, on: string[]}} Trigger
 * @typedef {{main?: string, fallback?: string, immutable?: string[], get_writes?: string[], origins?: string[],
 *   callable?: Record<string, Callable>, jobs?: Record<string, JobSpec>, triggers?: Record<string, Trigger>,
 *   endpoints?: Record<string, {url: string}>}} AppConfig
 * @typedef {{version: number, time: number, message: string, config: AppConfig, scripts: Record<string, unknown>,
 *   files: Record<string, {type: string, bytes: number}>}} App
 *
 * @typedef {{id: number, role: string, url: string, alive: boolean, silent_ms: number | null,
 *   round_trip_ms?: number | null, sync_ms?: number | null,
 *   lag_entries: number | null, version: string | null, disk_free_bytes: number | null,
 *   disk_size_bytes: number | null, certificate_ends_at: number | null, data: string | null,
 *   progress?: Progress[]}} Member
 * @typedef {{task: string, done_bytes: number, total_bytes: number | null, bytes_per_second: number,
 *   seconds_left: number | null}} Progress
 * @typedef {{state: string, failure_tolerance: number,
 *   reasons: {kind: string, node?: number | null, message: string}[]}} Verdict
 * @typedef {{age_seconds: number, failure?: string, restorable_until?: number, verified_at?: number,
 *   verify_failure?: string}} Backup
 * @typedef {{cluster_id: string, node_id: number, leader: number | null, term: number, committed_index: number,
 *   no_quorum_reason: string | null, backup?: Backup, health: Verdict, failed_jobs?: number,
 *   members: Member[]}} ClusterStatus
 *
 * @typedef {{node: number, kind: string, name: string, requests: number, errors: number, rejected: number,
 *   abandoned: number, waiting_us: number, running_us: number, bytes_in: number, bytes_out: number}} UsageRow
 * @typedef {{rows: UsageRow[], nodes: number[], partial: boolean}} Usage
 */

export {};
