// The package's entry. Its type makes tsc compare the implementation with api.d.ts.
import * as client from "./client.js";
import * as errors from "./errors.js";

/** @type {typeof import("./api.js")} */
const api = { Client: client.Client, QueenError: errors.QueenError, WorkerError: errors.WorkerError };

export const { Client, QueenError, WorkerError } = api;
