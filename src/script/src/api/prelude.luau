-- The parts of the interface that suspend a script, and the limits for functions that Luau cannot
-- interrupt. The arguments are tables with the functions that are written in Rust.
local handle, private = ...
local yield, error, pairs, type = coroutine.yield, error, pairs, type

local buffer = private.buffer
function handle:body(always)
	if private.needBody() then
		yield()
	end
	return if always or buffer:length() > 0 then buffer else nil
end

function handle:respond(headers, body)
	private.respond(headers, body)
	yield()
end

function handle:httpCall(service, headers, body, options, asynchronous)
	if type(options) ~= "table" then
		options = { timeout_ms = options, asynchronous = asynchronous }
	end
	private.call(service, headers, body, options)
	yield()
	return private.callResponse(options.return_duplicate_headers)
end

for _, level in { "Trace", "Debug", "Info", "Warn", "Err", "Critical" } do
	handle["log" .. level] = function(_, text)
		private.log(level, text)
	end
end

local function constant(value)
	return function()
		return value
	end
end

local function iterate()
	local list, index = private.headerList(), -1
	return function()
		index += 2
		return list[index], list[index + 1]
	end
end

local headers = table.freeze(setmetatable(private.headers, table.freeze({ __iter = iterate })))
handle.headers = constant(headers)
function _G.pairs(value)
	if value == headers then
		return iterate()
	end
	return pairs(value)
end

local ssl = table.freeze(private.ssl)
local function sslConnection()
	return if private.isSecured() then ssl else nil
end
handle.connection = constant(table.freeze({ ssl = sslConnection }))
private.streamInfo.downstreamSslConnection = sslConnection
private.streamInfo.dynamicMetadata = constant(table.freeze(private.metadata))
handle.streamInfo = constant(table.freeze(private.streamInfo))
table.freeze(buffer)
table.freeze(handle)

function _G.print(...)
	local texts = table.pack(...)
	for index = 1, texts.n do
		texts[index] = tostring(texts[index])
	end
	private.log("Info", table.concat(texts, " "))
end

function _G.require()
	error("there are no modules; use the globals json, crypto and url", 2)
end

-- One search takes time in proportion to the product of both lengths.
local searchMax = private.searchMax
for _, name in { "find", "gmatch", "gsub", "match", "split" } do
	local search = string[name]
	string[name] = function(text, pattern, ...)
		if type(text) == "string" and type(pattern) == "string" and #text * #pattern > searchMax then
			error("the pattern is too long for a text of this size", 2)
		end
		return search(text, pattern, ...)
	end
end

-- Envoy's LuaJIT formats any value with %s.
local format, pack, select, tostring, unpack = string.format, table.pack, select, tostring, table.unpack
function string.format(text, ...)
	local values
	for index = 1, select("#", ...) do
		local value = select(index, ...)
		if type(value) ~= "string" and type(value) ~= "number" then
			values = values or pack(...)
			values[index] = tostring(value)
		end
	end
	if values then
		return format(text, unpack(values, 1, values.n))
	end
	return format(text, ...)
end

local move, sort = table.move, table.sort
function table.move(list, first, last, ...)
	if last - first > 100000 then
		error("table.move accepts at most 100,000 elements", 2)
	end
	return move(list, first, last, ...)
end

function table.sort(list, ...)
	if #list > 100000 then
		error("table.sort accepts at most 100,000 elements", 2)
	end
	return sort(list, ...)
end

for _, name in { "collectgarbage", "coroutine", "debug", "getfenv", "loadstring", "newproxy", "setfenv" } do
	_G[name] = nil
end
