-- Makes wrk choose among the routes at random. The arguments are ROUTES, BODY_BYTES and the last segment of the path.
local requests = {}

function init(arguments)
    local size = tonumber(arguments[2])
    local body = size > 0 and string.rep("b", size) or nil
    for number = 1, tonumber(arguments[1]) do
        requests[number] = wrk.format(body and "POST" or "GET", string.format("/svc-%05d/%s", number, arguments[3]), nil, body)
    end
end

function request()
    return requests[math.random(#requests)]
end
