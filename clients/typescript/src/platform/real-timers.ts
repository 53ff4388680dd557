// The build uses these in place of Node's globals, so that the fake timers of a test don't stop the client.

import perfHooks from "node:perf_hooks";
import timers from "node:timers";

export const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = timers;
export const { performance } = perfHooks;
