/** Prints the path of the binary that its argument names. launch.sh runs it. */

import { installAdvice, packagedBinary } from "./installed.js";

const COMMAND_NOT_FOUND = 127;
const [, , name = "shard-executor"] = process.argv;
const path = packagedBinary(name);
if (path === undefined) {
  console.error(`${name} was not found. ${installAdvice()}.`);
  process.exitCode = COMMAND_NOT_FOUND;
} else {
  console.log(path);
}
