-- For wrk: calls random counters, and prints the totals as its last line. Arguments: the method and the number of keys.
local requests = {}

function init(arguments)
  for key = 1, tonumber(arguments[2]) do
    requests[key] = wrk.format(arguments[1], "/counters/" .. (key - 1))
  end
end

function request()
  return requests[math.random(#requests)]
end

function done(summary)
  local errors = summary.errors
  print(summary.requests, summary.duration, errors.connect + errors.read + errors.write + errors.status + errors.timeout)
end
