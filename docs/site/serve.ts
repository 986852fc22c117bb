// Serves the built site on the loopback address. VitePress's own preview listens on every address.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, type Server } from "node:http";
import { extname, join } from "node:path";

export const SITE = join(import.meta.dirname, "site");
const TYPES: Record<string, string> = {
  ".css": "text/css",
  ".html": "text/html; charset=utf-8",
  ".js": "text/javascript",
  ".png": "image/png",
  ".svg": "image/svg+xml",
};

/** Returns the file that a URL names, or throws if that would be outside the site. */
export function fileOf(url: URL): string {
  const file = join(SITE, decodeURIComponent(url.pathname).replace(/\/$/, "/index.html"));
  if (!file.startsWith(`${SITE}/`)) throw new Error(`${url.pathname} is outside the site`);
  return file;
}

export async function serve(port: number): Promise<Server> {
  const server = createServer(async (request, response) => {
    try {
      const file = fileOf(new URL(request.url ?? "/", "http://127.0.0.1"));
      const body = await readFile(file);
      response.writeHead(200, { "content-type": TYPES[extname(file)] ?? "application/octet-stream" });
      response.end(body);
    } catch {
      response.writeHead(404).end("Not found\n");
    }
  });
  await once(server.listen(port, "127.0.0.1"), "listening");
  return server;
}

if (import.meta.main) {
  await serve(4173);
  console.log("Serving it at http://127.0.0.1:4173/. Ctrl-C stops the server.");
}
