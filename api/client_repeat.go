package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// repeat makes a call at one node after the other, until one carries it out or refuses it.
func repeat[T any](ctx context.Context, c *Client, one *call, try func(*endpoint) (T, error)) (T, error) {
	began, pause := time.Now(), firstPause
	var open error // of the first attempt that may have been carried out
	for tried := 1; ; tried++ {
		at := c.last.Load()
		out, err := try(c.nodes[at])
		if err == nil {
			return out, nil
		}
		if open == nil && one.leavesOpen(err) {
			open = err
		}
		again, wait := one.repeatable(err)
		if !again || ctx.Err() != nil || c.config.RetryTimeout < 0 {
			return out, outcome(open, err)
		}
		c.last.CompareAndSwap(at, (at+1)%uint32(len(c.nodes)))
		if tried%len(c.nodes) != 0 && wait == 0 {
			continue // the next node may be better off
		}
		wait = max(wait, pause)
		if time.Since(began)+wait > c.config.RetryTimeout {
			return out, outcome(open, err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return out, outcome(open, err)
		}
		pause = min(2*pause, lastPause)
	}
}

// leavesOpen says whether a change may have been carried out although its attempt ended with an error.
func (c *call) leavesOpen(err error) bool {
	if c.method == http.MethodGet || errors.Is(err, ErrUnreachable) {
		return false
	}
	p, replied := errors.AsType[*Problem](err)
	// A 5xx without a code is of a proxy, which may have passed the request on.
	return !replied || p.Code == CodeOutcomeUnknown || p.Code == "" && p.Status >= http.StatusInternalServerError
}

// outcome is the error of a call after its last attempt. "Nothing was changed" is true of one attempt
// only. So an earlier one that may have been carried out stays the answer, unless the last reply decides.
func outcome(open, last error) error {
	if open == nil || decides(last) {
		return last
	}
	if !HasCode(open, CodeOutcomeUnknown) {
		open = fmt.Errorf("it is not known whether the change happened: %w", open)
	}
	if HasCode(last, CodeOutcomeUnknown) || errors.Is(open, last) {
		return open
	}
	return fmt.Errorf("%w; the last attempt: %v", open, last)
}

// decides says whether an error is the cluster's word about the change itself, and so about all
// attempts: they have the same Idempotency-Key.
func decides(err error) bool {
	p, replied := errors.AsType[*Problem](err)
	if !replied || p.Code == "" {
		return false
	}
	switch p.Code {
	case CodePropagationTimeout:
		return true
	case CodeUnauthorized, CodeSetupLinkExpired, CodeForbidden, CodeTooManyRequests:
		return false // nobody examined the change
	}
	return p.Status < http.StatusInternalServerError
}

// unsent is an error from before a request was sent.
type unsent struct{ error }

func (u unsent) Unwrap() error        { return u.error }
func (u unsent) Is(target error) bool { return target == ErrUnreachable }

// repeatable says whether a call may be made again after an error, and how long the node
// asked to wait.
func (c *call) repeatable(err error) (again bool, wait time.Duration) {
	if c.stream != nil {
		return false, 0
	}
	if errors.Is(err, ErrUnreachable) {
		return true, 0
	}
	p, refused := errors.AsType[*Problem](err)
	if !refused {
		return c.safe, 0 // the connection ended: the call may have been carried out
	}
	switch p.Code {
	case CodeNoLeader, CodeNotCommitted, CodeNoKeys:
		return true, p.RetryAfter // nothing was changed
	case CodeTooManyRequests:
		return true, max(p.RetryAfter, firstPause)
	case CodeOutcomeUnknown:
		return c.safe, 0
	}
	return false, 0
}
