-- For wrk: calls random keys, and prints the totals as its last line.
-- Arguments: the method, the path with `{}` for the key or else before it, the number of keys, and optionally a text for the body.
local requests = {}

function init(arguments)
  local method, path, keys, body = unpack(arguments)
  if body then
    wrk.headers["Content-Type"] = "text/plain"
  end
  path = path:find("{}") and path or path .. "{}"
  math.randomseed(tonumber(wrk.port))
  for key = 1, tonumber(keys) do
    requests[key] = wrk.format(method, (path:gsub("{}", key - 1)), nil, body)
  end
end

function request()
  return requests[math.random(#requests)]
end

function done(summary)
  local errors = summary.errors
  print(summary.requests, summary.duration, errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
