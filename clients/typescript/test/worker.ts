/** A worker of `node:cluster` that joins, and tells its primary why it cannot. */

import { join } from "leasehold";
import { recorder } from "./support.js";

const { handler, logger } = recorder();
const { ADDRESS: address, SOCKET: socket } = process.env;
const joinTimeoutMs = Number(process.env.JOIN_TIMEOUT_MS);
await join("m:1", { address, socket, handler, logger, joinTimeoutMs }).catch((error) => process.send?.(error.message));
