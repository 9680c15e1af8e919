// HTTP servers that end with their test.

import { once } from "node:events";
import { createServer, request as send } from "node:http";
import { pipeline } from "node:stream";

export async function serve(t, handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  const stop = () => server.close().closeAllConnections();
  t.after(stop);
  return { url: `http://127.0.0.1:${server.address().port}`, stop };
}

/** A reverse proxy. It drops the node's response to each request for which `loses` returns true. */
export function forwardTo(endpoint, loses = () => false) {
  return (request, response) => {
    const { method, headers, url: path } = request;
    const upstream = send(endpoint, { method, headers, path, agent: false }, (reply) => {
      if (loses(request)) response.destroy();
      else response.writeHead(reply.statusCode, reply.headers).flushHeaders();
      pipeline(reply, response, () => upstream.destroy());
    });
    request.pipe(upstream).on("error", () => response.destroy());
  };
}
