package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"
)

// withRetries calls try for one node after another, with backoff between rounds, until it succeeds,
// the error cannot be retried, or [ClientConfig.RetryTimeout] expires.
func withRetries[T any](ctx context.Context, c *Client, req *request, try func(*nodeEndpoint) (T, error)) (T, error) {
	start, backoff := time.Now(), minRetryBackoff
	var unknownErr error // from the first attempt whose outcome is unknown
	for attempts := 1; ; attempts++ {
		index := c.preferredNodeIndex.Load()
		out, err := try(c.nodes[index])
		if err == nil {
			return out, nil
		}
		if unknownErr == nil && req.mayHaveApplied(err) {
			unknownErr = err
		}
		retry, wait := req.shouldRetry(err)
		if !retry || ctx.Err() != nil || c.config.RetryTimeout < 0 {
			return out, errorAfterRetries(unknownErr, err)
		}
		c.preferredNodeIndex.CompareAndSwap(index, (index+1)%uint32(len(c.nodes)))
		if attempts%len(c.nodes) != 0 && wait == 0 {
			continue // try the next node without waiting
		}
		wait = max(wait, backoff)
		if time.Since(start)+wait > c.config.RetryTimeout {
			return out, errorAfterRetries(unknownErr, err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return out, errorAfterRetries(unknownErr, err)
		}
		backoff = min(2*backoff, maxRetryBackoff)
	}
}

// mayHaveApplied reports whether the write r may have been carried out even though the attempt
// returned err.
func (r *request) mayHaveApplied(err error) bool {
	if r.method == http.MethodGet || errors.Is(err, ErrUnreachable) {
		return false
	}
	p, isProblem := errors.AsType[*Problem](err)
	// A 5xx response without a code comes from a proxy, which may have forwarded the request.
	return !isProblem || p.Code == CodeOutcomeUnknown || p.Code == "" && p.Status >= http.StatusInternalServerError
}

// errorAfterRetries returns the error to report after the last attempt. A response that says
// nothing was changed covers only its own attempt, so an earlier unknown outcome takes precedence
// unless lastErr is definitive.
func errorAfterRetries(unknownErr, lastErr error) error {
	if unknownErr == nil || isDefinitiveRejection(lastErr) {
		return lastErr
	}
	if !HasCode(unknownErr, CodeOutcomeUnknown) {
		unknownErr = fmt.Errorf("it is unknown whether the change was applied: %w", unknownErr)
	}
	if HasCode(lastErr, CodeOutcomeUnknown) || errors.Is(unknownErr, lastErr) {
		return unknownErr
	}
	return fmt.Errorf("%w; last attempt: %v", unknownErr, lastErr)
}

// isDefinitiveRejection reports whether err is the cluster's decision on the change itself. Such a
// decision covers all attempts, because they share an idempotency key.
func isDefinitiveRejection(err error) bool {
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem || p.Code == "" {
		return false
	}
	switch p.Code {
	case CodePropagationTimeout:
		return true
	case CodeUnauthorized, CodeSetupLinkExpired, CodeForbidden, CodeTooManyRequests:
		return false // rejected before the change was examined
	}
	return p.Status < http.StatusInternalServerError
}

// An unsentError is an error that occurred before the request was sent. It matches
// [ErrUnreachable].
type unsentError struct{ error }

func (e unsentError) Unwrap() error        { return e.error }
func (e unsentError) Is(target error) bool { return target == ErrUnreachable }

// shouldRetry reports whether r may be sent again after err, and how long the client should wait
// first.
func (r *request) shouldRetry(err error) (retry bool, wait time.Duration) {
	if r.bodyStream != nil {
		return false, 0
	}
	if errors.Is(err, ErrUnreachable) {
		return true, 0
	}
	p, isProblem := errors.AsType[*Problem](err)
	if !isProblem {
		return r.idempotent, 0 // the connection failed, so the outcome is unknown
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

// maxEditAttempts limits how often a write starts again because its object has changed. An attempt
// fails only if another write has succeeded, so there is no need to wait between them.
const maxEditAttempts = 10

// newContentionProblem returns the error for a write that has used up [maxEditAttempts].
func newContentionProblem() *Problem {
	return &Problem{Status: http.StatusConflict, Code: CodeConflict, Detail: "nothing was changed, because other clients keep changing the same object: try again"}
}

// hasETag reports whether r applies only to a specific version of its object.
func (r *request) hasETag() bool {
	condition := r.header.Get("If-Match")
	return condition != "" && condition != "*"
}

// failedPrecondition reports whether err says that the condition in header did not hold.
func failedPrecondition(err error, header string) bool {
	p, ok := errors.AsType[*Problem](err)
	return ok && p.Code == CodePreconditionFailed && p.Field == header
}
