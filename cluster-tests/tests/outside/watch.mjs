// Follows a bucket with a foreign client of server-sent events, which reconnects by itself. Prints each key.
import { createRequire } from "node:module";

const [modules, url, last] = process.argv.slice(2);
const { EventSource } = createRequire(`${modules}/`)("eventsource");
const source = new EventSource(url);
// While the client waits to reconnect, it does not keep the process alive.
setInterval(() => {}, 60_000);
source.addEventListener("at", () => console.log("at"));
source.addEventListener("set", (event) => {
  const { key } = JSON.parse(event.data);
  console.log(key);
  if (key === last) process.exit(0);
});
