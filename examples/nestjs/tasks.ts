// The tasks, and the provider that runs their worker for as long as the application lives.

import { setTimeout as sleep } from "node:timers/promises";

import { Injectable, Logger, type OnApplicationBootstrap, type OnModuleDestroy } from "@nestjs/common";
import { App, type Worker } from "quorate";
import { instrument } from "quorate/otel";

@Injectable()
export class Tasks implements OnApplicationBootstrap, OnModuleDestroy {
  private readonly logger = new Logger("Tasks");
  private readonly app = new App({ onError: (message, error, fields) => this.logger.error({ message, error, ...fields }) });
  private worker?: Worker;
  private running?: Promise<void>;

  /** Stands in for a slow mail server that refuses the first attempt. */
  readonly welcome = this.app.task("welcome", async (email: string, job) => {
    if (job.attempt === 1) throw new Error("the mail server is busy");
    this.logger.log(`sending to ${email}`);
    await sleep(1000, undefined, { signal: job.signal });
    return `sent to ${email}`;
  }, { queue: "mail", backoff: { initialMs: 100 } });

  onApplicationBootstrap(): void {
    instrument(this.app);
    // NestJS handles the signals, and calls `onModuleDestroy`.
    this.worker = this.app.worker({ concurrency: 4, handleSignals: false });
    this.running = this.worker.run();
  }

  async onModuleDestroy(): Promise<void> {
    this.worker?.stop();
    await this.running;
  }
}
