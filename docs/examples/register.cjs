const server = require("http").createServer((request, response) => response.end("hello\n"));
const address = () => `${server.address().address}:${server.address().port}`;
const gateways = (process.env.GATEWAY ?? "http://127.0.0.1:9081").split(",");
const headers = { "Content-Type": "application/json" };
if (process.env.TOKEN) headers.Authorization = `Bearer ${process.env.TOKEN}`;

async function call(method, body, query = "", seconds = 4) {
  for (const gateway of gateways) {
    const url = `${gateway}/v1/services/orders/endpoints/${address()}${query}`;
    try {
      const response = await fetch(url, {
        method,
        headers: { ...headers, "Raftgate-Timeout": `${seconds}s` },
        body,
        signal: AbortSignal.timeout(1000 * (seconds + 1)),
      });
      const text = await response.text();
      const { confirmed, drain } = JSON.parse(text);
      if (drain) console.error("drain:", drain.state);
      if (response.ok && confirmed !== false) return;
      console.error(method, url, response.status, text);
    } catch (error) {
      console.error(method, url, error.cause ?? error);
    }
  }
}

server.listen(Number(process.env.PORT ?? 0), process.env.HOST ?? "127.0.0.1", () => {
  const body = JSON.stringify({ address: address(), ttl: "30s" });
  let renewal = call("PUT", body);
  const timer = setInterval(() => (renewal = call("PUT", body)), 10_000);
  process.on("SIGTERM", async () => {
    clearInterval(timer);
    await renewal;
    await call("DELETE", undefined, "?wait=drained&grace=10s", 25);
    server.close();
    server.closeIdleConnections();
  });
});
