package main

// The sequential models of a task and of an election. A step returns the states that can follow an
// operation, and none if its response is impossible.

import (
	"encoding/json"
	"fmt"

	"github.com/anishathalye/porcupine"
)

// lease is what tasks and elections have in common. It may expire without a request, but not early.
type lease struct {
	// The highest token that a client has seen.
	Token int64
	// Whether the current lease was granted by a request whose response was lost.
	IsUnseen bool
	// The earliest time at which the current lease can expire.
	UntilUs int64
	// The earliest time at which the last expiry can have happened.
	ExpiredUs int64
}

// extend times the lease from the send. As documented for elections, a holder relies on seven eighths of it.
func (l *lease) extend(op operation) {
	l.UntilUs = max(l.UntilUs, max(op.StartUs, l.ExpiredUs)+op.Request.LeaseUs*7/8)
}

func (l *lease) end() {
	l.IsUnseen, l.UntilUs = false, 0
}

func (l *lease) expire() {
	l.ExpiredUs = l.UntilUs
	l.end()
}

// see returns whether the current lease can have this token. A new lease has a higher one.
func (l *lease) see(token int64) bool {
	isValid := token == l.Token
	if l.IsUnseen {
		isValid = token > l.Token
	}
	l.Token, l.IsUnseen = token, false
	return isValid
}

// task is the task with one idempotency key. It is alone in its queue.
type task struct {
	lease
	// Empty until the task is created.
	State string
	// Empty until a client has seen it.
	ID       string
	Payload  string
	Attempts int
	Result   string
}

func (t task) step(op operation) (next []task) {
	before := []task{t}
	if t.State == "leased" {
		expired := t
		expired.State = "ready"
		expired.expire()
		before = append(before, expired)
	}
	if t.IsUnseen {
		// The server releases a task if it notices that the claim's client has gone.
		released := t
		released.State, released.Attempts = "ready", t.Attempts-1
		released.end()
		before = append(before, released)
	}
	for _, t := range before {
		if op.EndUs >= t.ExpiredUs && t.apply(op) {
			next = append(next, t)
		}
	}
	return next
}

// apply carries out an operation, and returns whether it can have had the recorded response.
func (t *task) apply(op operation) bool {
	isUnknown := op.Outcome == "unknown"
	is := func(outcome string) bool { return isUnknown || op.Outcome == outcome }
	switch op.Kind {
	case "create":
		if t.State == "" {
			t.State, t.Payload, t.ID = "ready", op.Request.Value, op.Response.ID
			return is("ok")
		}
		if t.Payload != op.Request.Value {
			return is("idempotency_conflict")
		}
		return isUnknown || is("duplicate") && t.matches(op.Response)
	case "read":
		if t.State == "" {
			return is("not_found")
		}
		return is("ok") && t.matches(op.Response)
	case "claim":
		if op.Outcome == "empty" {
			// A claim searches the replicas that its node can reach, so it may miss a task.
			return true
		}
		if t.State != "ready" {
			return isUnknown
		}
		t.State, t.Attempts, t.IsUnseen = "leased", t.Attempts+1, true
		t.extend(op)
		return isUnknown || is("ok") && t.matches(op.Response) && t.see(op.Response.Token)
	}

	if t.State == "" {
		return is("not_found")
	}
	hasToken := !t.IsUnseen && op.Request.Token == t.Token
	if op.Kind == "complete" && t.State == "completed" && hasToken && op.Request.Value == t.Result {
		return is("ok")
	}
	if t.State != "leased" || !hasToken {
		return is("lease_lost")
	}
	switch op.Kind {
	case "heartbeat":
		t.extend(op)
		return is("ok")
	case "complete":
		t.State, t.Result = "completed", op.Request.Value
	case "nack":
		t.State = "ready"
	case "abandon":
		t.State, t.Attempts = "ready", t.Attempts-1
	default:
		panic("not an operation of a task: " + op.Kind)
	}
	t.end()
	return is("ok")
}

func (t *task) matches(seen fields) bool {
	if t.ID == "" {
		t.ID = seen.ID
	}
	return seen == fields{ID: t.ID, State: t.State, Attempts: t.Attempts, Value: t.Payload, Token: seen.Token}
}

// election is one election. Its value is a register that only the holder writes.
type election struct {
	lease
	Holder string
	Value  string
}

func (e election) step(op operation) (next []election) {
	before := []election{e}
	if e.Holder != "" {
		expired := e
		expired.Holder, expired.Value = "", ""
		expired.expire()
		before = append(before, expired)
	}
	for _, e := range before {
		if op.EndUs >= e.ExpiredUs && e.apply(op) {
			next = append(next, e)
		}
	}
	return next
}

func (e *election) apply(op operation) bool {
	isUnknown := op.Outcome == "unknown"
	candidate := op.Request.Holder
	switch op.Kind {
	case "observe":
		return e.matches(op.Response)
	case "campaign":
		// A vacant election may refuse a candidate: after its resignation, and after a restart.
		if e.Holder == "" && op.Outcome != "vacant" {
			e.Holder, e.IsUnseen = candidate, true
		}
		if e.Holder == candidate {
			e.Value = op.Request.Value
			e.extend(op)
		}
		return isUnknown || (op.Outcome == "ok") == (e.Holder == candidate) && e.matches(op.Response)
	case "resign":
		if e.Holder != candidate {
			return isUnknown || op.Outcome == "not_holder"
		}
		e.Holder, e.Value = "", ""
		e.end()
		return isUnknown || op.Outcome == "ok"
	}
	panic("not an operation of an election: " + op.Kind)
}

func (e *election) matches(seen fields) bool {
	if e.Holder == "" {
		return seen == fields{}
	}
	return seen.Holder == e.Holder && seen.Value == e.Value && e.see(seen.Token)
}

func modelOf[State comparable](initial State, step func(State, operation) []State) porcupine.Model {
	model := porcupine.NondeterministicModel{
		Init: func() []any { return []any{initial} },
		Step: func(state, input, _ any) (next []any) {
			for _, one := range step(state.(State), input.(operation)) {
				next = append(next, one)
			}
			return next
		},
		DescribeOperation: func(input, _ any) string {
			op := input.(operation)
			request, _ := json.Marshal(op.Request)
			response, _ := json.Marshal(op.Response)
			return fmt.Sprintf("%s %s: %s %s", op.Kind, request, op.Outcome, response)
		},
		DescribeState: func(state any) string { return fmt.Sprintf("%+v", state) },
	}
	return model.ToModel()
}
