// Sets up OpenTelemetry, before `node:http` is loaded. A real application would export to a collector.

import { HttpInstrumentation } from "@opentelemetry/instrumentation-http";
import { BatchSpanProcessor, NodeTracerProvider, type SpanExporter } from "@opentelemetry/sdk-trace-node";

const printer: SpanExporter = {
  export(spans, done) {
    for (const span of spans) console.log(`trace ${span.spanContext().traceId}: ${span.name} (${span.status.message ?? "ok"})`);
    done({ code: 0 });
  },
  shutdown: () => Promise.resolve(),
};

new NodeTracerProvider({ spanProcessors: [new BatchSpanProcessor(printer)] }).register();
new HttpInstrumentation().enable();
