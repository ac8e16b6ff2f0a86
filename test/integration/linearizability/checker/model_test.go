package main

import (
	"testing"

	"github.com/anishathalye/porcupine"
)

// op returns an operation that takes 1 µs. A lease lasts 800 µs.
func op(atUs int64, kind string, request fields, outcome string, response fields) operation {
	request.LeaseUs = 800
	return operation{Kind: kind, StartUs: atUs, EndUs: atUs + 1, Request: request, Outcome: outcome, Response: response}
}

func create(atUs int64, payload, outcome string) operation {
	return op(atUs, "create", fields{Value: payload}, outcome, fields{ID: "t", State: "ready", Value: payload})
}

func read(atUs int64, state string, attempts int) operation {
	return op(atUs, "read", fields{}, "ok", fields{ID: "t", State: state, Attempts: attempts, Value: "a"})
}

func claim(atUs, token int64, attempts int) operation {
	return op(atUs, "claim", fields{}, "ok", fields{ID: "t", State: "leased", Attempts: attempts, Value: "a", Token: token})
}

func settle(atUs int64, kind string, token int64, result, outcome string) operation {
	return op(atUs, kind, fields{Token: token, Value: result}, outcome, fields{})
}

func elect(atUs int64, candidate string, token int64) operation {
	return op(atUs, "campaign", fields{Holder: candidate}, "ok", fields{Holder: candidate, Token: token})
}

func observe(atUs int64, holder string, token int64) operation {
	return op(atUs, "observe", fields{}, "ok", fields{Holder: holder, Token: token})
}

// Each history is linearizable if it ends with the good operation, and not with the bad one.
func TestModelsRejectEachViolation(t *testing.T) {
	created, claimed, elected := create(0, "a", "ok"), claim(10, 5, 1), elect(0, "x", 5)
	missing := func(atUs int64) operation { return op(atUs, "read", fields{}, "not_found", fields{}) }
	nacked, completed := settle(20, "nack", 5, "", "ok"), settle(20, "complete", 5, "r", "ok")
	resigned := op(10, "resign", fields{Holder: "x"}, "ok", fields{})
	type history = []operation
	for name, c := range map[string]struct {
		start     history
		good, bad operation
	}{
		"a lost create":                  {history{created}, read(10, "ready", 0), missing(10)},
		"a key that creates twice":       {history{created}, create(10, "a", "duplicate"), create(10, "a", "ok")},
		"a repeat with another payload":  {history{created}, create(10, "b", "idempotency_conflict"), create(10, "b", "duplicate")},
		"a late create that is undone":   {history{create(0, "a", "unknown"), missing(10), read(20, "ready", 0)}, read(30, "ready", 0), missing(30)},
		"a stale read":                   {history{created, claimed}, read(20, "leased", 1), read(20, "ready", 0)},
		"two leases at once":             {history{created, claimed}, claim(900, 6, 2), claim(600, 6, 2)},
		"an early expiry with a timeout": {history{created, claimed, create(20, "a", "unknown")}, claim(900, 6, 2), claim(600, 6, 2)},
		"a lost heartbeat":               {history{created, claimed, settle(500, "heartbeat", 5, "", "ok")}, claim(1400, 6, 2), claim(900, 6, 2)},
		"a lease token that falls":       {history{created, claimed, nacked}, claim(30, 6, 2), claim(30, 4, 2)},
		"a settle with a stale token":    {history{created, claimed, nacked, claim(30, 6, 2)}, settle(40, "nack", 5, "", "lease_lost"), settle(40, "nack", 5, "", "ok")},
		"a valid token that is refused":  {history{created, claimed}, nacked, settle(20, "nack", 5, "", "lease_lost")},
		"a second result":                {history{created, claimed, completed}, settle(30, "complete", 5, "r", "ok"), settle(30, "complete", 5, "s", "ok")},
		"a delivery after the result":    {history{created, claimed, completed}, read(900, "completed", 1), claim(900, 6, 2)},
		"two holders at once":            {history{elected}, elect(900, "y", 6), elect(600, "y", 6)},
		"a term's token that repeats":    {history{elected, resigned}, elect(20, "y", 6), elect(20, "y", 5)},
		"a holder that has resigned":     {history{elected, resigned}, observe(20, "", 0), observe(20, "x", 5)},
	} {
		if result, _ := check(append(c.start, c.good)); result != porcupine.Ok {
			t.Errorf("the history without %s is %s", name, result)
		}
		if result, _ := check(append(c.start, c.bad)); result != porcupine.Illegal {
			t.Errorf("the history with %s is %s", name, result)
		}
	}
}
