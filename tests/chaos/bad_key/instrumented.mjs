// For `node --import`: puts app.mjs under Sentry and OpenTelemetry. Neither sends anything.

import { createRequire } from "node:module";

const require = createRequire(new URL("../../../target/instrumented/node/", import.meta.url));
const { HttpInstrumentation } = require("@opentelemetry/instrumentation-http");
const { NodeTracerProvider } = require("@opentelemetry/sdk-trace-node");
const Sentry = require("@sentry/node");

new NodeTracerProvider().register();
new HttpInstrumentation().enable();
// The instrumentation patches the module when it is required.
require("node:http");

Sentry.init({
  dsn: "http://key@127.0.0.1/1",
  transport: (options) => Sentry.createTransport(options, async () => ({})),
  tracesSampleRate: 1,
  // This opens a session of the inspector, beside that of the package.
  includeLocalVariables: true,
});
