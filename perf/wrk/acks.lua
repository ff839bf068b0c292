-- Pops of one message with a lease, each followed by its ack.
--
-- The first requests fill the partitions. After that, one request in a hundred replaces what was popped from one of them.
local PARTITIONS, REFILL = 64, 50

local headers = { ["Content-Type"] = "application/json" }
local payload = '"' .. string.rep("x", 254) .. '"'
-- The requests that go before the next pop, and the number of pops by partition.
local due, pops = {}, {}
local threads = {}

local function push(partition, count)
   local item = '{"queue":"bench","partition":"' .. partition .. '","payload":' .. payload .. "}"
   table.insert(due, wrk.format("POST", "/api/v1/push", headers, '{"items":[' .. item:rep(count, ",") .. "]}"))
end

function setup(thread)
   table.insert(threads, thread)
end

function init()
   -- It is global so that `done` can read it.
   in_vain = 0
   for number = 1, PARTITIONS do
      push("p" .. number, 2 * REFILL)
   end
end

function request()
   return table.remove(due, 1) or wrk.format("GET", "/api/v1/pop/queue/bench?batch=1&wait=true")
end

function response(status, _, body)
   if status == 204 or body:find('"messages":[]', 1, true) or body:find('"success":false', 1, true) then
      in_vain = in_vain + 1
   elseif body:find('"messages":', 1, true) then
      local fields = { '"status":"completed"' }
      for _, name in ipairs({ "transactionId", "partitionId", "leaseId" }) do
         table.insert(fields, body:match('"' .. name .. '":"[^"]+"'))
      end
      table.insert(due, wrk.format("POST", "/api/v1/ack", headers, "{" .. table.concat(fields, ",") .. "}"))
      local partition = body:match('"partition":"([^"]+)"')
      pops[partition] = (pops[partition] or 0) + 1
      if pops[partition] % REFILL == 0 then
         push(partition, REFILL)
      end
   end
end

function done()
   for _, thread in ipairs(threads) do
      if thread:get("in_vain") > 0 then
         print("empty pops or rejected acks: " .. thread:get("in_vain"))
      end
   end
end
