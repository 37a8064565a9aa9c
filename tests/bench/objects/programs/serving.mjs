// The HTTP server of each program. Each program has a twin in Python, which describes it.

import { createRequire } from "node:module";

export const require = createRequire(new URL("../../../../clients/typescript/", import.meta.url));
export const app = require("fastify")();

export function spendCpu() {
  const spentUs = ({ user, system }) => user + system;
  const began = process.cpuUsage();
  while (spentUs(process.cpuUsage(began)) < 2000);
}

export async function serve(port) {
  app.get("/ready", async () => true);
  await app.listen({ port: Number(port), host: "127.0.0.1" });
}
