/** A worker of `node:cluster` that joins, and tells its primary why it cannot. */

import { join } from "leasehold";
import { recorder } from "./support.js";

const { handler, logger } = recorder();
const { ADDRESS: address, SOCKET: socket } = process.env;
await join("m:1", { address, socket, handler, logger }).catch((error) => process.send?.(error.message));
