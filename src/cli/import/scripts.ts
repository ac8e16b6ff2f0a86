/**
 * The Lua scripts that read and take the jobs of BullMQ and Bull. Each gets the common start of a queue's keys in
 * ARGV[1], and one of the keys in KEYS[1], by which Redis Cluster routes it.
 *
 * A move adds four keys to a queue. They cannot be jobs, because BullMQ refuses ids with one colon.
 *
 *   quorumq:batch     the jobs that were taken and await QuorumQ's acknowledgement
 *   quorumq:fence     since when the queue is fenced, and whether the fence was found open
 *   quorumq:rejected  the ids of the jobs that were put back, with the reasons
 *   quorumq:moved     the schedulers that were moved. They stay listed, without a job, until the move ends,
 *                     because an old producer's removal would otherwise leave no trace.
 *
 * A move also *fences* the queue: it pauses it in Redis, so that every job passes through QuorumQ, which
 * alone can then tell whether an id is taken or a limit is reached. The pause flags get a value of their
 * own, which the application's `pause` overwrites. Its `resume` removes them until the next `take`, so the
 * fence also negates BullMQ's global concurrency, which then lets no worker start a job. The workers of
 * Bull and of early versions of BullMQ check nothing that a `resume` leaves, so there it can only be reported.
 */

const prelude = `
local call, base = redis.call, ARGV[1]
local batchKey, rejectedKey, repeatKey = base .. 'quorumq:batch', base .. 'quorumq:rejected', base .. 'repeat'
local movedKey, fenceKey = base .. 'quorumq:moved', base .. 'quorumq:fence'
local isList = { active = true, paused = true, wait = true }

local function hashOf(key)
  local flat, hash = call('HGETALL', key), {}
  for i = 1, #flat, 2 do hash[flat[i]] = flat[i + 1] end
  return hash
end

local metaKey, bullPauseKey, fenced = base .. 'meta', base .. 'meta-paused', 'quorumq'
local waitKey, pausedKey = base .. 'wait', base .. 'paused'
local noConcurrency = '0.0'

local function isNegated(concurrency)
  return concurrency and concurrency:sub(1, 1) == '-'
end

-- The settings without the fence. Only a queue that does not exist has none.
local function readMeta()
  local meta, bullPause = hashOf(metaKey), call('GET', bullPauseKey)
  if meta.paused == fenced then meta.paused = nil end
  if isNegated(meta.concurrency) then meta.concurrency = meta.concurrency:sub(2) end
  if meta.concurrency == noConcurrency then meta.concurrency = nil end
  if bullPause and bullPause ~= fenced then meta.paused = '1' end
  if not next(meta) and call('EXISTS', base .. 'id') == 1 then meta.version = 'bull' end
  return meta
end

-- A full Redis refuses a script's first write unless it is a deletion.
local function beginWriting()
  call('HDEL', rejectedKey, '')
end

local function nowMs()
  local time = call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Whether workers could start jobs at some time since the queue was fenced.
local function wasOpened()
  if call('EXISTS', fenceKey) == 0 then return false end
  if call('HEXISTS', fenceKey, 'wasOpened') == 1 then return true end
  local meta = call('HMGET', metaKey, 'paused', 'concurrency', 'version')
  if meta[3] then return not meta[1] and not isNegated(meta[2]) end
  return not meta[1] or call('EXISTS', bullPauseKey) == 0
end

local function fence()
  local concurrency = call('HGET', metaKey, 'concurrency')
  local isPaused = call('HEXISTS', metaKey, 'paused') + call('EXISTS', bullPauseKey) == 2
  if isPaused and isNegated(concurrency) then return end
  beginWriting()
  if wasOpened() then call('HSET', fenceKey, 'wasOpened', 1) end
  call('HSETNX', fenceKey, 'sinceMs', nowMs())
  if not isNegated(concurrency) then call('HSET', metaKey, 'concurrency', '-' .. (concurrency or noConcurrency)) end
  -- Bull's workers ignore the flag, and a pause or resume of version 5 overwrites one list with the other.
  if not readMeta().paused and call('EXISTS', waitKey) == 1 then call('RENAMENX', waitKey, pausedKey) end
  call('HSETNX', metaKey, 'paused', fenced)
  call('SETNX', bullPauseKey, fenced)
end
`;

export const fenceScript = `${prelude} fence()`;

/** Fails if Redis does not accept writes from this client, and otherwise does nothing. */
export const checkWritableScript = `${prelude} beginWriting()`;

/** Lets the workers in Redis continue, unless the application has paused the queue. */
export const unfenceScript = `${prelude}
call('DEL', fenceKey)
beginWriting()
if call('HGET', metaKey, 'paused') == fenced then call('HDEL', metaKey, 'paused') end
if call('GET', bullPauseKey) == fenced then call('DEL', bullPauseKey) end
local meta = readMeta()
call('HDEL', metaKey, 'concurrency')
if meta.concurrency then call('HSET', metaKey, 'concurrency', meta.concurrency) end
if meta.paused then return end
if call('EXISTS', pausedKey) == 1 then call('RENAMENX', pausedKey, waitKey) end
while call('EXISTS', pausedKey) == 1 do call('LMOVE', pausedKey, waitKey, 'LEFT', 'RIGHT') end
if call('EXISTS', base .. 'events') == 1 then call('ZADD', base .. 'marker', 0, '0') end
`;

/**
 * Returns the next jobs of a queue as a `Batch`, and with the mode `take` moves them to the batch key.
 * ARGV[2] is a `ScanRequest`. A section's cursor is the last id that stays in it.
 */
export const scanScript = `${prelude}
local request = cjson.decode(ARGV[2])
local isTaking, cursors = request.mode == 'take', request.cursors
local entries, left, seen, keysToDelete, removals = {}, {}, {}, {}, {}
local movedNow = {}
local budget, bytes, passed = request.jobs, 0, 0
local finished = 0
local wholeOf = { due = 'delayed', custom = 'completed', moved = 'quorumq:moved' }

local hasEvents = call('EXISTS', base .. 'events') == 1

local function reply(id, target, list, ageMs)
  local head = cjson.encode({ id = id, target = target, finished = finished, cursors = cursors, passed = passed,
    fencedAtMs = tonumber(call('HGET', fenceKey, 'sinceMs')), wasOpened = wasOpened(),
    ageMs = ageMs, meta = readMeta(), active = call('LLEN', base .. 'active') })
  return { head, list, '[' .. table.concat(left, ',') .. ']' }
end

if isTaking then
  -- The application may have resumed the queue.
  fence()
  local held = call('HMGET', batchKey, 'id', 'target', 'entries', 'takenAt')
  if held[1] then return reply(held[1], held[2], held[3], nowMs() - held[4]) end
end
local hasRejected = request.skipsRejected and call('EXISTS', rejectedKey) == 1

local function leave(id, name, reason)
  if not isTaking then left[#left + 1] = cjson.encode({ id = id, name = name, reason = reason }) end
end

local function add(entry)
  local json = cjson.encode(entry)
  entries[#entries + 1] = json
  bytes = bytes + #json
  return true
end

local function remove(key, member)
  removals[key] = removals[key] or {}
  table.insert(removals[key], member)
end

local function schedulerOf(id, score)
  seen[repeatKey .. id] = true
  movedNow[id] = score
  local wasMoved = call('ZSCORE', movedKey, id) and true or nil
  local library = call('HGET', metaKey, 'version') or nil
  return { id = id, next = score, fields = hashOf(repeatKey .. ':' .. id), library = library, wasMoved = wasMoved }
end

local function isIteration(jobId, score)
  return jobId:sub(1, 7) == 'repeat:' and jobId:sub(-#score - 1) == ':' .. score
end

-- Without its job, a key that does not expire would suppress every later job. So would one that
-- each later job extends or replaces.
local function takeDeduplication(entry)
  local key = base .. 'de:' .. entry.fields.deid
  if call('GET', key) ~= entry.id then return end
  entry.deduplicationTtlMs = call('PTTL', key)
  local nextKey = base .. 'dn:' .. entry.fields.deid
  if call('EXISTS', nextKey) == 1 then
    entry.deduplicationNext = hashOf(nextKey)
    keysToDelete[#keysToDelete + 1] = nextKey
  end
  local opts = entry.fields.opts or ''
  if entry.deduplicationTtlMs < 0 or opts:find('"extend":true', 1, true) or opts:find('"replace":true', 1, true) then
    keysToDelete[#keysToDelete + 1] = key
  end
end

-- Bull names a job's repeatable job only in its options. Early versions have just the parts of
-- its key there, which is name:id:endDate: followed by the interval, or by timeZone:cron.
local function findBullRepeatKey(id, fields)
  local given, due = cjson.decode(fields.opts)['repeat'], id:match('%d+$')
  if given.key then return given.key end
  local head = fields.name .. ':' .. (given.jobId or '') .. ':'
  local tail = ':' .. (given.cron and (given.tz or '') .. ':' .. given.cron or given.every)
  for _, key in ipairs(call('ZRANGEBYSCORE', repeatKey, due, due)) do
    if key:sub(1, #head) == head and key:sub(-#tail) == tail and not seen[repeatKey .. key] then return key end
  end
end

local function bullRepeatKeyOf(id, fields)
  if id:sub(1, 7) ~= 'repeat:' then return end
  local isRead, key = pcall(findBullRepeatKey, id, fields)
  return isRead and type(key) == 'string' and key
end

local function hasCustomId(id)
  local job = call('HMGET', base .. id, 'opts', 'parentKey')
  return id:sub(1, 7) ~= 'repeat:' and not job[2] and (job[1] or ''):find('"jobId":', 1, true)
end

-- The visitors return whether the member leaves its section with the batch.
local function visitJob(section, id, score)
  local key = base .. id
  if seen[key] then return true end
  -- Early versions wake workers with such list entries.
  if id:sub(1, 2) == '0:' and isList[section] then return end
  if section == 'custom' and not hasCustomId(id) then return end
  local fields = hashOf(key)
  if section == 'due' and (tonumber(fields.priority) or 0) > 0 then return end
  if not next(fields) then return leave(id, nil, 'its data is missing in Redis') end
  if fields.parentKey then return leave(id, fields.name, 'flow: child of ' .. fields.parentKey) end
  if section == 'waiting-children' or
    call('EXISTS', key .. ':dependencies', key .. ':processed', key .. ':failed', key .. ':unsuccessful') > 0 then
    if section == 'custom' then return end
    return leave(id, fields.name, 'flow: parent')
  end
  if fields.deid and not fields.finishedOn and call('HEXISTS', base .. 'dn:' .. fields.deid, 'pk') == 1 then
    return leave(id, fields.name, 'flow: keepLastIfActive has deferred a child until it finishes')
  end
  local reason = hasRejected and call('HGET', rejectedKey, id)
  if reason then return leave(id, fields.name, reason) end
  seen[key] = true
  keysToDelete[#keysToDelete + 1] = key
  local entry = { section = wholeOf[section] or section, id = id, score = score, fields = fields }
  -- Bull has no event stream, and puts a timestamp into the options of every job.
  local opts = fields.opts or ''
  if not hasEvents and not fields.rjk and opts:find('"timestamp":', 1, true) then entry.isBull = true end
  local rjk = fields.rjk or (entry.isBull and bullRepeatKeyOf(id, fields))
  local due = rjk and not fields.finishedOn and call('ZSCORE', repeatKey, rjk)
  if due and isIteration(id, due) then entry.scheduler = schedulerOf(rjk, due) end
  -- Bull finds the place of a new job in the list by counting this set.
  entry.bullPriority = entry.isBull and call('ZSCORE', base .. 'priority', id) or nil
  if entry.bullPriority then remove(base .. 'priority', id) end
  if request.mode == 'check' then
    entry.fields = { timestamp = fields.timestamp }
    return add(entry)
  end
  local logs = call('LRANGE', key .. ':logs', 0, -1)
  if #logs > 0 then
    entry.logs = logs
    keysToDelete[#keysToDelete + 1] = key .. ':logs'
  end
  if fields.deid then takeDeduplication(entry) end
  return add(entry)
end

-- A scheduler travels with its pending job. This handles those that have none.
local active
local function visitScheduler(section, id, score)
  if seen[repeatKey .. id] or call('ZSCORE', movedKey, id) == score then return end
  local job = call('HMGET', repeatKey .. ':' .. id .. ':' .. score, 'timestamp', 'finishedOn')
  if job[1] and not job[2] then return end
  active = active or call('LRANGE', base .. 'active', 0, -1)
  for _, jobId in ipairs(active) do
    if isIteration(jobId, score) then return end
  end
  local reason = hasRejected and call('HGET', rejectedKey, 'repeat:' .. id)
  if reason then return leave('repeat:' .. id, nil, reason) end
  if call('HEXISTS', repeatKey .. ':' .. id, 'ic') == 0 then
    return leave('repeat:' .. id, nil, 'a repeatable job without a next run')
  end
  add({ section = section, id = 'repeat:' .. id, fields = {}, scheduler = schedulerOf(id, score) })
end

local function visitMoved(section, id)
  if call('ZSCORE', repeatKey, id) then return end
  return add({ section = 'repeat', id = 'repeat:' .. id, fields = {}, removedScheduler = id })
end

local visitors = { ['repeat'] = visitScheduler, moved = visitMoved }

-- Workers take from the right end, so offsets count from there.
local trims = {}
local function scanList(section, key)
  local cursor, start = cursors[section], 0
  if cursor and call('LINDEX', key, -cursor.offset) == cursor.id then
    start = cursor.offset
  elseif cursor then
    local index = call('LPOS', key, cursor.id, 'RANK', -1, 'MAXLEN', cursor.offset + request.jobs)
    start = index and call('LLEN', key) - index or 0
  end
  -- Running jobs come and go too fast for a cursor, so they are all passed over in one call.
  local isActive = section == 'active'
  local ids, kept, taken = call('LRANGE', key, isActive and 0 or -start - budget, -start - 1), start, {}
  cursors[section] = start > 0 and { id = cursor.id, offset = start } or nil
  trims[key] = taken
  for n = 1, #ids do
    if budget == 0 or bytes >= request.bytes then return false end
    local id = ids[#ids + 1 - n]
    local isRunning = isActive and call('EXISTS', base .. id .. ':lock') == 1
    if not isRunning then budget = budget - 1 end
    if isRunning then
      kept = kept + 1
    elseif visitJob(section, id) and isTaking then
      taken[#taken + 1] = start + n
    else
      kept, passed = kept + 1, passed + 1
      cursors[section] = { id = id, offset = kept }
    end
  end
  return budget > 0
end

local function scanSet(section, key)
  local cursor, start = cursors[section], 0
  if cursor and call('ZSCORE', key, cursor.id) == cursor.score then
    start = call('ZRANK', key, cursor.id) + 1
  elseif cursor then
    start = call('ZCOUNT', key, '-inf', '(' .. cursor.score)
  end
  local count = budget
  if section == 'due' then count = math.min(count, call('ZCOUNT', key, '-inf', request.dueScore) - start) end
  if count <= 0 then return true end
  local flat = call('ZRANGE', key, start, start + count - 1, 'WITHSCORES')
  local visit = visitors[section] or visitJob
  for i = 1, #flat, 2 do
    if bytes >= request.bytes then return false end
    budget = budget - 1
    if visit(section, flat[i], flat[i + 1]) and isTaking then
      remove(key, flat[i])
    else
      passed = passed + 1
      cursors[section] = { id = flat[i], score = flat[i + 1] }
    end
  end
  return budget > 0
end

for _, section in ipairs(request.sections) do
  local scan = isList[section] and scanList or scanSet
  if not scan(section, base .. (wholeOf[section] or section)) then break end
  finished = finished + 1
end

local list = '[' .. table.concat(entries, ',') .. ']'
if not isTaking then return reply(nil, nil, list) end
-- The batch is stored before anything is removed, because a script that fails is not rolled back.
if #entries > 0 then
  beginWriting()
  call('HSET', batchKey, 'id', request.id, 'target', request.target, 'entries', list, 'takenAt', nowMs())
end
for key, offsets in pairs(trims) do
  if offsets[#offsets] == #offsets then
    call('LTRIM', key, 0, -#offsets - 1)
  elseif #offsets > 0 then
    for _, offset in ipairs(offsets) do call('LSET', key, -offset, 'quorumq:taken') end
    call('LREM', key, -#offsets, 'quorumq:taken')
  end
end
for key, members in pairs(removals) do call('ZREM', key, unpack(members)) end
for id, score in pairs(movedNow) do call('ZADD', movedKey, score, id) end
if #keysToDelete > 0 then call('DEL', unpack(keysToDelete)) end
return reply(request.id, request.target, list)
`;

/**
 * Deletes the batch with the id ARGV[2], if it is still there. Before that, it puts back the entries
 * in ARGV[3], a list of `Rejection`s in descending order.
 */
export const releaseScript = `${prelude}
if call('HGET', batchKey, 'id') ~= ARGV[2] then return 0 end
local rejections = cjson.decode(ARGV[3])
local entries = #rejections > 0 and cjson.decode(call('HGET', batchKey, 'entries'))

local function store(key, hash)
  for field, value in pairs(hash) do call('HSET', key, field, value) end
end

local function putBackJob(entry, reason)
  local id, section = entry.id, entry.section
  -- A producer has used the id again meanwhile.
  while call('EXISTS', base .. id) == 1 do id = id .. '-restored' end
  store(base .. id, entry.fields)
  for _, line in ipairs(entry.logs or {}) do call('RPUSH', base .. id .. ':logs', line) end
  local ttlMs = entry.deduplicationTtlMs
  if ttlMs and call('SETNX', base .. 'de:' .. entry.fields.deid, id) == 1 and ttlMs >= 0 then
    call('PEXPIRE', base .. 'de:' .. entry.fields.deid, ttlMs)
  end
  local nextKey = entry.deduplicationNext and base .. 'dn:' .. entry.fields.deid
  if nextKey and call('EXISTS', nextKey) == 0 then store(nextKey, entry.deduplicationNext) end
  if isList[section] then
    -- Only version 5 has a list for a paused queue, and it replaces the other one on a resume.
    local meta = call('HMGET', base .. 'meta', 'paused', 'version')
    local isVersion5 = section == 'paused' or (meta[2] or ':5.'):find(':5.', 1, true)
    call('RPUSH', base .. (meta[1] and isVersion5 and 'paused' or 'wait'), id)
  else
    call('ZADD', base .. section, entry.score, id)
  end
  if entry.bullPriority then call('ZADD', base .. 'priority', entry.bullPriority, id) end
  call('HSET', rejectedKey, id, reason)
end

beginWriting()
for _, rejection in ipairs(rejections) do
  local entry = entries[rejection.index + 1]
  local scheduler = entry.scheduler
  if entry.section ~= 'repeat' then putBackJob(entry, rejection.reason) end
  if scheduler then
    if not scheduler.wasMoved then call('ZREM', movedKey, scheduler.id) end
    call('HSET', rejectedKey, 'repeat:' .. scheduler.id, rejection.reason)
  end
end
return call('DEL', batchKey)
`;

/** Removes up to ARGV[2] of the moved schedulers from Redis' list. Returns how many remain. */
export const unlistMovedScript = `${prelude}
beginWriting()
local flat = call('ZPOPMIN', movedKey, ARGV[2])
for i = 1, #flat, 2 do
  local id, score = flat[i], flat[i + 1]
  local key = repeatKey .. ':' .. id
  local hasJob = call('EXISTS', key .. ':' .. score) == 1 and call('HEXISTS', key .. ':' .. score, 'finishedOn') == 0
  if call('ZSCORE', repeatKey, id) == score and not hasJob then
    call('ZREM', repeatKey, id)
    call('DEL', key)
  end
end
return call('ZCARD', movedKey)
`;

/** Returns a queue's `RedisPast`. ARGV[2] has the bounds `events`, `jobs` and `ids`. */
export const pastScript = `${prelude}
local max = cjson.decode(ARGV[2])
local past, freed = {}, { completed = 0, failed = 0 }
local events = call('XREVRANGE', base .. 'events', '+', '-', 'COUNT', max.events)
local eventsSinceMs = events[1] and tonumber(events[#events][1]:match('^%d+')) or 0
for state, option in pairs({ completed = '"removeOnComplete":', failed = '"removeOnFail":' }) do
  local oldestMs = tonumber(call('ZRANGE', base .. state, 0, 0, 'WITHSCORES')[2])
  local hasAllEvents = not oldestMs or eventsSinceMs <= oldestMs
  past[state] = { keepsJobs = false, hasAllEvents = hasAllEvents, hasRemovedJobs = false, freedIds = {} }
  for _, id in ipairs(call('ZRANGE', base .. state, -max.jobs, -1)) do
    if not (call('HGET', base .. id, 'opts') or option):find(option, 1, true) then past[state].keepsJobs = true end
  end
end
-- The jobs that the application has removed or retried say nothing about its workers.
local isExplained = {}
for _, entry in ipairs(events) do
  local event = {}
  for i = 1, #entry[2], 2 do event[entry[2][i]] = entry[2][i + 1] end
  if event.event == 'cleaned' then break end
  local id, of = event.jobId, past[event.event]
  if id and (event.event == 'removed' or past[event.prev or '']) then isExplained[id] = true end
  if id and of and not isExplained[id] then
    -- The oldest job decides, because a count or an age removes it first.
    of.hasRemovedJobs = not call('ZSCORE', base .. event.event, id)
    local isCustom = not id:match('^%d+$') and id:sub(1, 7) ~= 'repeat:'
    if of.hasRemovedJobs and isCustom and not of.keepsJobs and not of.freedIds[id] and freed[event.event] < max.ids then
      of.freedIds[id], freed[event.event] = true, freed[event.event] + 1
    end
  end
end
past.untilMs = nowMs()
return cjson.encode(past)
`;

/**
 * Returns 1 if KEYS[1] is the `meta` hash that BullMQ's `Queue` writes, or an id counter. It reads no
 * other key, because those of another program need not be on the same node of a Redis Cluster.
 */
export const isQueueKeyScript = `
local kind = redis.call('TYPE', KEYS[1]).ok
if kind == 'hash' then return redis.call('HEXISTS', KEYS[1], 'opts.maxLenEvents') end
return kind == 'string' and redis.call('GET', KEYS[1]):match('^%d+$') and 1 or 0
`;

/** Returns a queue's `RedisStatus`. The counter values are text, which keeps all their digits. */
export const statusScript = `${prelude}
local function count(section)
  return call(isList[section] and 'LLEN' or 'ZCARD', base .. section)
end
local running = 0
for _, id in ipairs(call('LRANGE', base .. 'active', 0, -1)) do
  running = running + call('EXISTS', base .. id .. ':lock')
end
return cjson.encode({
  counts = { waiting = count('wait') + count('paused'), prioritized = count('prioritized'),
    delayed = count('delayed'), active = count('active'), failed = count('failed'),
    completed = count('completed'), schedulers = count('repeat') },
  running = running,
  parents = count('waiting-children'),
  meta = readMeta(),
  lastId = call('GET', base .. 'id') or '0',
  limiter = { starts = call('GET', base .. 'limiter') or '0', ttlMs = call('PTTL', base .. 'limiter') },
  batchTarget = call('HGET', batchKey, 'target') or nil,
  wasOpened = wasOpened(),
  isBull = call('EXISTS', base .. 'events') == 0,
  hasGroups = call('EXISTS', base .. 'groups', base .. 'groups:limit', base .. 'groups:max', base .. 'groups:paused') > 0,
  hasMetrics = call('EXISTS', base .. 'metrics:completed', base .. 'metrics:failed') > 0,
})
`;
