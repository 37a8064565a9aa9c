// The worker of app.py, on the TypeScript package.

import { connect, Kind } from "../../../clients/typescript/dist/index.js";

const visits = new Kind("visits", { initial: () => 0 });
const worker = await connect({ kinds: [visits] });
console.log(`the worker has counted ${await visits.at("from-worker").call("add")}`);
await worker.close();
