// The backend of the scenarios, at 127.0.0.1:4000.
import { createHash } from 'node:crypto';
import http from 'node:http';
import { Readable } from 'node:stream';

const MEBIBYTE = Buffer.alloc(1 << 20, 'raftgate');

// The handlers, by the first segment of the path. They get the second one as a number.
const handlers = {
  '': (request, response) => response.end(request.headers.via ?? ''),
  // Otherwise Chromium fetches it again for each page, next to the requests of the scenario.
  'favicon.ico': (_, response) => response.writeHead(404).end(),
  bytes: (_, response, count) => response.end(MEBIBYTE.subarray(0, count)),
  after: (_, response, millis) => setTimeout(() => response.end('late'), millis),
  download: (_, response, count) => Readable.from(Array(count).fill(MEBIBYTE)).pipe(response),
  // Responds with the digest of the body, and repeats the trailer `x-sent` as `x-received`.
  upload: async (request, response) => {
    const hash = createHash('sha256');
    for await (const chunk of request) hash.update(chunk);
    response.writeEarlyHints({ link: '</style.css>; rel=preload; as=style' });
    response.writeHead(200, { trailer: 'x-received' }).addTrailers({ 'x-received': request.trailers['x-sent'] ?? 'none' });
    response.end(hash.digest('hex'));
  },
};

const server = http.createServer((request, response) => {
  const [, name, number] = request.url.split(/[/?]/);
  (handlers[name] ?? handlers[''])(request, response, Number(number));
});
server.keepAliveTimeout = 0;
server.listen(4000, '127.0.0.1');
