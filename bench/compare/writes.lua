-- A wrk script that writes changing values to 100 keys. Its arguments are the seconds that do not
-- count, the method, the path, the body, in which KEY and VALUE are replaced, and optionally the
-- Authorization header.
local ffi = require("ffi")
ffi.cdef("int gettimeofday(long *time, void *zone);")

local start, method, path, body, authorization, worker
local value = 10000000
local time = ffi.new("long[2]")
-- A connection sends a request for each response, so `counted` is also the number of responses.
counted, elapsed = 0, 0

local function microseconds()
  ffi.C.gettimeofday(time, nil)
  return tonumber(time[0]) * 1e6 + tonumber(time[1])
end

function setup(thread)
  worker = thread
end

function init(arguments)
  start = microseconds() + arguments[1] * 1e6
  method, path, body, authorization = arguments[2], arguments[3], arguments[4], arguments[5]
end

function request()
  elapsed = microseconds() - start
  if elapsed > 0 then counted = counted + 1 end
  value = value + 1
  local key = string.format("%03d", value % 100)
  local headers = { ["Content-Type"] = "application/json", ["Authorization"] = authorization }
  return wrk.format(method, (path:gsub("KEY", key)), headers, (body:gsub("KEY", key):gsub("VALUE", value)))
end

function done(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status
  io.write(string.format("\n%d %d %d\n", worker:get("counted"), failed, worker:get("elapsed")))
end
