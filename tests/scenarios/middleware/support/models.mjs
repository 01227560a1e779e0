// A mock of OpenAI's and Anthropic's APIs, after the types in their SDKs, and calls with those SDKs.
import { json } from 'node:stream/consumers';
import { gzipSync } from 'node:zlib';

import { serve } from '../../console/support/cluster.mjs';
import { require } from './helpers.mjs';

export const TEXT = 'The "usage":{"total_tokens":1} is text.';

// Each returns the whole response, and its events.
const FORMATS = {
  '/v1/chat/completions'({ stream_options: options }) {
    const usage = { prompt_tokens: 11, completion_tokens: 7, total_tokens: 18, prompt_tokens_details: { cached_tokens: 4 } };
    const message = { role: 'assistant', content: TEXT };
    const choice = { index: 0, finish_reason: 'stop' };
    return [{ choices: [{ ...choice, message }], usage }, [{ id: 'a', choices: [{ ...choice, delta: message }], usage: null }, ...(options?.include_usage ? [{ id: 'a', choices: [], usage }] : [])]];
  },
  '/v1/responses'() {
    const output = [{ type: 'message', role: 'assistant', content: [{ type: 'output_text', text: TEXT }] }];
    const response = { object: 'response', output, usage: { input_tokens: 13, input_tokens_details: { cached_tokens: 2 }, output_tokens: 8, total_tokens: 21 } };
    return [response, [{ type: 'response.created', response: { ...response, output: [], usage: null } }, { type: 'response.completed', response }]];
  },
  '/v1/messages'() {
    const usage = { input_tokens: 17, cache_creation_input_tokens: 5, cache_read_input_tokens: 3, output_tokens: 9 };
    const message = { type: 'message', role: 'assistant', content: [{ type: 'text', text: TEXT }], usage };
    return [message, [
      { type: 'message_start', message: { ...message, content: [], usage: { ...usage, output_tokens: 1 } } },
      { type: 'content_block_start', index: 0, content_block: { type: 'text', text: '' } },
      { type: 'content_block_delta', index: 0, delta: { type: 'text_delta', text: TEXT } },
      { type: 'content_block_stop', index: 0 },
      { type: 'message_delta', delta: { stop_reason: 'end_turn' }, usage: { output_tokens: 9 } },
      { type: 'message_stop' },
    ]];
  },
};

// `state` gets the last request. With `isFull`, the response is 429; with `compresses`, it is in gzip; with `stalls`, it has one event and no end.
export const startModel = (state) =>
  serve(async (request, response) => {
    Object.assign(state, { headers: request.headers, body: await json(request) });
    if (state.isFull) return response.writeHead(429, { 'retry-after': '30' }).end();
    const [whole, events] = FORMATS[request.url](state.body);
    const parts = state.body.stream ? events.map((event) => `${event.type ? `event: ${event.type}\n` : ''}data: ${JSON.stringify(event)}\n\n`) : [JSON.stringify(whole)];
    response.setHeader('content-type', state.body.stream ? 'text/event-stream' : 'application/json');
    if (state.compresses ) return response.setHeader('content-encoding', 'gzip').end(gzipSync(parts.join('')));
    if (state.stalls) return response.write(parts[0]);
    parts.forEach((part) => response.write(part));
    response.end();
  });

export const clients = (base, apiKey) => ({
  openai: new (require('openai').OpenAI)({ baseURL: `${base}/v1`, apiKey }),
  anthropic: new (require('@anthropic-ai/sdk').Anthropic)({ baseURL: base, apiKey, authToken: null }),
});

// Returns a plain and a streamed call for each format. A call returns the text and the tokens that the SDK reports.
export function modelCalls(base, apiKey, content) {
  const { openai, anthropic } = clients(base, apiKey);
  const body = { model: 'mock', max_tokens: 100, messages: [{ role: 'user', content }] };
  const ofChat = ({ choices, usage }) => [choices[0].message.content, usage.total_tokens];
  const ofResponse = ({ output, usage }) => [output[0].content[0].text, usage.total_tokens];
  const ofMessage = ({ content: [{ text }], usage }) => [text, Object.values(usage).reduce((sum, count) => sum + count)];
  return [
    () => openai.chat.completions.create(body).then(ofChat),
    () => openai.chat.completions.stream({ ...body, stream_options: { include_usage: true } }).finalChatCompletion().then(ofChat),
    () => openai.responses.create({ model: 'mock', input: content }).then(ofResponse),
    () => openai.responses.stream({ model: 'mock', input: content }).finalResponse().then(ofResponse),
    () => anthropic.messages.create(body).then(ofMessage),
    () => anthropic.messages.stream(body).finalMessage().then(ofMessage),
  ];
}
