//go:build linux

package main

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// An outcome is a client's knowledge of whether its operation took effect.
type outcome int

const (
	outcomeApplied    outcome = iota // it took effect
	outcomeNotApplied                // it certainly did not
	outcomeUnknown                   // it may have taken effect, or may do so later
)

// An opKind is the type of an operation.
type opKind int

const (
	opPut          opKind = iota // sets a record's value
	opAddDomain                  // adds a domain; the value is its ID
	opDeleteDomain               // deletes the domain whose ID is the value
	opGet                        // reads a record's value or a domain's ID, or "" if there is none
)

// An operation is one client call in a history. It starts before the request is sent and ends after
// the response has arrived.
type operation struct {
	client              int
	key                 string
	kind                opKind
	value               string
	start, end          time.Time
	outcome             outcome
	fromPreviousHistory bool // copied from the previous history
}

// unknownDomainID stands for the ID of a domain that was added by an operation of unknown outcome.
const unknownDomainID = "?"

// A history collects the operations of one trial. It is safe for concurrent use.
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

// countOps returns the number of operations and how many of them succeeded, excluding those that
// were carried over.
func (h *history) countOps() (total, succeeded int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.ops {
		if o.fromPreviousHistory {
			continue
		}
		total++
		if o.outcome == outcomeApplied {
			succeeded++
		}
	}
	return total, succeeded
}

// unknownOpsSince returns the operations of unknown outcome that started after since, marked as
// carried over. They may still take effect during the next history.
func (h *history) unknownOpsSince(since time.Time) (ops []operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.ops {
		if o.outcome == outcomeUnknown && o.start.After(since) {
			o.fromPreviousHistory = true
			ops = append(ops, o)
		}
	}
	return ops
}

// linearizabilityModel returns the sequential specification that histories are checked against.
// Each key is checked separately, and is either a register or a domain name. The state of a name is
// the ID that the server chose, unknownDomainID, or "" if there is no domain.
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
		Step: func(s, input, _ any) (bool, any) { return applyOpToModel(s.(string), input.(operation)) },
		DescribeOperation: func(input, _ any) string {
			o := input.(operation)
			return o.key + ": " + o.String()
		},
		DescribeState: func(s any) string { return s.(string) },
	}
}

// applyOpToModel applies o to a key's state. It reports whether o's result is possible in that
// state, and returns the next state.
func applyOpToModel(state string, o operation) (bool, string) {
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
		// Adding a domain that already exists returns its ID.
		return state == "" || state == unknownDomainID || state == o.value, o.value
	case opDeleteDomain:
		if state != o.value && state != unknownDomainID {
			return true, state // deleting a domain twice is allowed
		}
		return true, ""
	default:
		if state == unknownDomainID && o.value != "" {
			return true, o.value
		}
		return state == o.value, state
	}
}

// linearizabilityTimeout limits the search for a linearization. A timeout fails the trial.
const linearizabilityTimeout = 5 * time.Minute

// checkLinearizable checks whether the history is linearizable. An operation of unknown outcome
// never returns: it may take effect at any time after it was sent, and one that never does is
// ordered after all others.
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

// describeViolations lists the operations on each key whose history is not linearizable.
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
		lines = append(lines, "not linearizable: "+key+":")
		for _, o := range part.ops {
			lines = append(lines, fmt.Sprintf("  %.4f to %.4f client %d %s",
				o.start.Sub(h.start).Seconds(), o.end.Sub(h.start).Seconds(), o.client, o))
		}
	}
	return lines
}

func (o operation) String() string {
	return fmt.Sprintf("%s %q, %s",
		[...]string{"put", "add", "drop", "get"}[o.kind], o.value, [...]string{"done", "refused", "unknown"}[o.outcome])
}
