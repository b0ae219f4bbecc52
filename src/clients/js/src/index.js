export { Bucket } from "./bucket.js";
export { Client } from "./client.js";
export { DeadLetter, Job, Queue } from "./coordination.js";
export { keyText } from "./encoding.js";
export { KvdbError } from "./errors.js";
export { Index, NULL } from "./indexes.js";
export { LiveUpdate } from "./live.js";
export { Entry, KvdbResponse } from "./values.js";
export { Defer } from "./worker.js";

/** @typedef {import("./coordination.js").Allowance} Allowance */
/** @typedef {import("./errors.js").Applied} Applied */
/** @typedef {import("./batch.js").BatchLine} BatchLine */
/** @typedef {import("./batch.js").BatchResult} BatchResult */
/** @typedef {import("./watch.js").Change} Change */
/** @typedef {import("./nodes.js").ClientOptions} ClientOptions */
/** @typedef {import("./coordination.js").Holder} Holder */
/** @typedef {import("./indexes.js").IndexPage} IndexPage */
/** @typedef {import("./indexes.js").IndexValue} IndexValue */
/** @typedef {import("./worker.js").JobHandler} JobHandler */
/** @typedef {import("./encoding.js").Key} Key */
/** @typedef {import("./leases.js").Lease} Lease */
/** @typedef {import("./live.js").LiveOptions} LiveOptions */
/** @typedef {import("./recovery.js").LiveState} LiveState */
/** @typedef {import("./leases.js").LockOptions} LockOptions */
/** @typedef {import("./operations.js").Operation} Operation */
/** @typedef {import("./coordination.js").PushOptions} PushOptions */
/** @typedef {import("./coordination.js").QueueCounts} QueueCounts */
/** @typedef {import("./leases.js").RegisterOptions} RegisterOptions */
/** @typedef {import("./call.js").RequestOptions} RequestOptions */
/** @typedef {import("./tokens.js").TokenInfo} TokenInfo */
/** @typedef {import("./encoding.js").Value} Value */
/** @typedef {import("./values.js").VersionedEntry} VersionedEntry */
/** @typedef {import("./watch.js").WatchEvent} WatchEvent */
/** @typedef {import("./worker.js").WorkOptions} WorkOptions */
