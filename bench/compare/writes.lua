-- A wrk script that writes changing values to 100 keys. Its arguments are the method, the path, the
-- body, in which KEY and VALUE are replaced, and optionally the Authorization header.
local method, path, body, authorization
local value = 10000000

function init(arguments)
  method, path, body, authorization = arguments[1], arguments[2], arguments[3], arguments[4]
end

function request()
  value = value + 1
  local key = string.format("%03d", value % 100)
  local headers = { ["Content-Type"] = "application/json", ["Authorization"] = authorization }
  return wrk.format(method, (path:gsub("KEY", key)), headers, (body:gsub("KEY", key):gsub("VALUE", value)))
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status
  io.write(string.format("\n%d %d %d\n", summary.requests, failed, summary.duration))
end
