package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// repeat makes a call at one node after the other, until one carries it out or refuses it.
func withRetries[T any](ctx context.Context, c *Client, req *request, try func(*endpoint) (T, error)) (T, error) {
	start, backoff := time.Now(), minRetryBackoff
	var unknownErr error // of the first attempt that may have been carried out
	for attempts := 1; ; attempts++ {
		index := c.nodeIndex.Load()
		out, err := try(c.nodes[index])
		if err == nil {
			return out, nil
		}
		if unknownErr == nil && req.mayHaveApplied(err) {
			unknownErr = err
		}
		retry, wait := req.shouldRetry(err)
		if !retry || ctx.Err() != nil || c.config.RetryTimeout < 0 {
			return out, finalError(unknownErr, err)
		}
		c.nodeIndex.CompareAndSwap(index, (index+1)%uint32(len(c.nodes)))
		if attempts%len(c.nodes) != 0 && wait == 0 {
			continue // the next node may be better off
		}
		wait = max(wait, backoff)
		if time.Since(start)+wait > c.config.RetryTimeout {
			return out, finalError(unknownErr, err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return out, finalError(unknownErr, err)
		}
		backoff = min(2*backoff, maxRetryBackoff)
	}
}

// leavesOpen says whether a change may have been carried out although its attempt ended with an error.
func (r *request) mayHaveApplied(err error) bool {
	if r.method == http.MethodGet || errors.Is(err, ErrUnreachable) {
		return false
	}
	p, isProblem := errors.AsType[*Problem](err)
	// A 5xx without a code is of a proxy, which may have passed the request on.
	return !isProblem || p.Code == CodeOutcomeUnknown || p.Code == "" && p.Status >= http.StatusInternalServerError
}

// outcome is the error of a call after its last attempt. "Nothing was changed" is true of one attempt
// only. So an earlier one that may have been carried out stays the answer, unless the last reply decides.
func finalError(unknownErr, lastErr error) error {
	if unknownErr == nil || isDefinitive(lastErr) {
		return lastErr
	}
	if !HasCode(unknownErr, CodeOutcomeUnknown) {
		unknownErr = fmt.Errorf("it is not known whether the change happened: %w", unknownErr)
	}
	if HasCode(lastErr, CodeOutcomeUnknown) || errors.Is(unknownErr, lastErr) {
		return unknownErr
	}
	return fmt.Errorf("%w; the last attempt: %v", unknownErr, lastErr)
}

// decides says whether an error is the cluster's word about the change itself, and so about all
// attempts: they have the same Idempotency-Key.
func isDefinitive(err error) bool {
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem || p.Code == "" {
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
type unsentError struct{ error }

func (e unsentError) Unwrap() error        { return e.error }
func (e unsentError) Is(target error) bool { return target == ErrUnreachable }

// repeatable says whether a call may be made again after an error, and how long the node
// asked to wait.
func (r *request) shouldRetry(err error) (retry bool, wait time.Duration) {
	if r.stream != nil {
		return false, 0
	}
	if errors.Is(err, ErrUnreachable) {
		return true, 0
	}
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem {
		return r.idempotent, 0 // the connection ended: the call may have been carried out
	}
	switch p.Code {
	case CodeNoLeader, CodeNotCommitted, CodeNoKeys:
		return true, p.RetryAfter // nothing was changed
	case CodeTooManyRequests:
		return true, max(p.RetryAfter, minRetryBackoff)
	case CodeOutcomeUnknown:
		return r.idempotent, 0
	}
	return false, 0
}
