package main

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// outcome is what a client knows of its operation.
type outcome int

const (
	outcomeApplied    outcome = iota // it happened
	outcomeNotApplied                // it certainly did not
	outcomeUnknown                   // it may have, or may yet
)

// kind is what an operation does to its key.
type opKind int

const (
	opPut          opKind = iota // a record gets a value
	opAddDomain                  // a name is claimed; the value is the domain's ID
	opDeleteDomain               // the domain with an ID ends
	opGet                        // the value, or the ID; empty: none
)

// operation is one call of a client, from before it was sent until after its
// answer came.
type operation struct {
	client      int
	key         string
	kind        opKind
	value       string
	start, end  time.Time
	outcome     outcome
	carriedOver bool // unknown, of an earlier history
}

// unknownToken is a domain whose ID its client was never told.
const unknownDomainID = "?"

// history collects the operations of one run. Safe for concurrent use.
type history struct {
	mu    sync.Mutex
	start time.Time
	ops   []operation
}

func newHistory() *history { return &history{start: time.Now()} }

func (h *history) record(o operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ops = append(h.ops, o)
}

// tallied is how many operations there were, and how many succeeded.
func (h *history) countOps() (total, succeeded int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.ops {
		if o.carriedOver {
			continue
		}
		total++
		if o.outcome == outcomeApplied {
			succeeded++
		}
	}
	return total, succeeded
}

// unknowns are operations that may yet happen, for the history that follows.
func (h *history) unknownOpsSince(since time.Time) (ops []operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.ops {
		if o.outcome == outcomeUnknown && o.start.After(since) {
			o.carriedOver = true
			ops = append(ops, o)
		}
	}
	return ops
}

// model is one key at a time: a register, or a name that is claimed or not. A
// domain's ID is drawn by the server; one that got lost on its way is "?".
func linearizabilityModel() porcupine.Model {
	return porcupine.Model{
		Partition: func(all []porcupine.Operation) (parts [][]porcupine.Operation) {
			byKey := map[string]int{}
			for _, o := range all {
				key := o.Input.(operation).key
				i, known := byKey[key]
				if !known {
					i = len(parts)
					byKey[key] = i
					parts = append(parts, nil)
				}
				parts[i] = append(parts[i], o)
			}
			return parts
		},
		Init: func() any { return "" },
		Step: func(s, input, _ any) (bool, any) { return stepModel(s.(string), input.(operation)) },
		DescribeOperation: func(input, _ any) string {
			o := input.(operation)
			return o.key + ": " + o.String()
		},
		DescribeState: func(s any) string { return s.(string) },
	}
}

// step applies one operation to a key's state, and says whether it can have had
// its outcome there.
func stepModel(state string, o operation) (bool, string) {
	switch o.kind {
	case opPut:
		return true, o.value
	case opAddDomain:
		if o.outcome == outcomeUnknown {
			if state == "" {
				return true, unknownDomainID
			}
			return true, state
		}
		// Who adds the domain of another again is told its ID.
		return state == "" || state == unknownDomainID || state == o.value, o.value
	case opDeleteDomain:
		if state != o.value && state != unknownDomainID {
			return true, state // it was gone: dropping it again is no fault
		}
		return true, ""
	default:
		if state == unknownDomainID && o.value != "" {
			return true, o.value
		}
		return state == o.value, state
	}
}

// checkTime bounds the search for an order; what it ends without is not legal.
const linearizabilityTimeout = 30 * time.Second

// check looks for an order of the operations in which each had its outcome. What
// is unknown stays open to the end: it may have happened at any time since it was
// sent, and where it did not, it is as good as after everything.
func (h *history) checkLinearizable() porcupine.CheckResult {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []porcupine.Operation
	for _, o := range h.ops {
		if o.outcome == outcomeNotApplied {
			continue
		}
		end := o.end.Sub(h.start).Nanoseconds()
		if o.outcome == outcomeUnknown {
			end = math.MaxInt64
		}
		all = append(all, porcupine.Operation{
			ClientId: o.client, Input: o, Call: o.start.Sub(h.start).Nanoseconds(), Return: end,
		})
	}
	return porcupine.CheckOperationsTimeout(linearizabilityModel(), all, linearizabilityTimeout)
}

// culprits are the keys whose part of the history is illegal, with their operations.
func (h *history) describeViolations() (lines []string) {
	byKey := map[string]*history{}
	for _, o := range h.ops {
		if byKey[o.key] == nil {
			byKey[o.key] = &history{start: h.start}
		}
		byKey[o.key].ops = append(byKey[o.key].ops, o)
	}
	for key, part := range byKey {
		if part.checkLinearizable() != porcupine.Illegal {
			continue
		}
		lines = append(lines, "no order for "+key+":")
		for _, o := range part.ops {
			lines = append(lines, fmt.Sprintf("  %.4f to %.4f client %d %s", o.start.Sub(h.start).Seconds(), o.end.Sub(h.start).Seconds(), o.client, o))
		}
	}
	return lines
}

func (o operation) String() string {
	return fmt.Sprintf("%s %q, %s", [...]string{"put", "add", "drop", "get"}[o.kind], o.value, [...]string{"done", "refused", "unknown"}[o.outcome])
}
