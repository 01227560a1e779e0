"""Calls a gateway with the SDKs of OpenAI and Anthropic, and prints each text or error. Usage: models.py URL KEY"""

import sys

import anthropic
import openai

base, key = sys.argv[1:]
chat = openai.OpenAI(base_url=f"{base}/v1", api_key=key).chat.completions
messages = anthropic.Anthropic(base_url=base, api_key=key).messages
body = {"model": "mock", "max_tokens": 100, "messages": [{"role": "user", "content": "hello"}]}
for call in [
    lambda: chat.create(**body).choices[0].message.content,
    lambda: "".join(chunk.choices[0].delta.content for chunk in chat.create(**body, stream=True)),
    lambda: messages.create(**body).content[0].text,
    lambda: "".join(event.delta.text for event in messages.create(**body, stream=True) if event.type == "content_block_delta"),
]:
    try:
        print(call())
    except (openai.RateLimitError, anthropic.RateLimitError) as error:
        print(error)
