-- This script makes wrk send the sender request for random domains of bench/data.
function init(args)
  math.randomseed(os.time())
  domains = tonumber(args[1])
  template = wrk.format("GET", "/v1/tenants/tenant%d/senders/k%07d.test")
end

function request()
  local i = math.random(0, domains - 1)
  return template:format(i % 1000, i)
end

function done(summary)
  local e = summary.errors
  print("requests:", summary.requests)
  print("failed:", e.connect + e.read + e.write + e.status + e.timeout)
end
