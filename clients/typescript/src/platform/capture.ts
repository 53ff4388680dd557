// Copies what a job writes to stdout and stderr, as `console` does, into its output.

import { currentJob } from "./process.js";

let isCapturing = false;

/** Begins to capture, for the rest of the process. Code outside capturing jobs isn't affected. */
export function captureOutput(): void {
  if (isCapturing) return;
  isCapturing = true;
  for (const stream of [process.stdout, process.stderr]) {
    const write = stream.write.bind(stream) as (chunk: string | Uint8Array, ...rest: unknown[]) => boolean;
    const decoder = new TextDecoder();
    stream.write = (chunk: string | Uint8Array, ...rest: unknown[]): boolean => {
      const hasSpace = write(chunk, ...rest);
      const written = typeof chunk === "string" && (rest[0] === "hex" || rest[0] === "base64") ? Buffer.from(chunk, rest[0]) : chunk;
      currentJob.getStore()?.capture(typeof written === "string" ? written : decoder.decode(written, { stream: true }));
      return hasSpace;
    };
  }
}
