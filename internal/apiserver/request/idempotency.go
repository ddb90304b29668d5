package request

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"net/http"
	"strings"

	"authd/api"
	"authd/state"
	"authd/state/apply"
)

const maxIdempotencyKeyLen = 255

// replayedHeader marks a response that repeats the result of an earlier request with the same
// Idempotency-Key.
const replayedHeader = "Idempotent-Replayed"

// idempotencyDoc is the OpenAPI description of the Idempotency-Key header.
const idempotencyDoc = "Makes retries safe. For one hour, repeating a request with the same key has no further " +
	"effect and returns the original response, as far as it can be reconstructed. A different request with the " +
	"same key returns 422. A request that was rejected is evaluated again."

// IsWrite reports whether an HTTP method can change data.
func IsWrite(method string) bool { return method != http.MethodGet && method != http.MethodHead }

// rejectsIdempotencyKey reports whether the route with the given pattern does not accept an
// Idempotency-Key. These routes are not single replicated commands, and are safe to repeat:
// membership changes, DMARC reports and signatures.
func rejectsIdempotencyKey(pattern string) bool {
	_, path, _ := strings.Cut(pattern, " ")
	return strings.HasPrefix(path, "/v1/cluster/") || path == "/v1/dmarc-reports" || path == "/v1/signatures"
}

// readIdempotencyKey sets req.Idempotency from the header and the body of a write, and looks up the
// result of an earlier identical request. The state machine detects repetitions in any case. This
// lookup only avoids generating keys again, and rejecting a request because it has already
// succeeded.
func (req *Request) readIdempotencyKey(w http.ResponseWriter, r *http.Request, pattern string, rt route) *Error {
	values := r.Header.Values(state.IdempotencyKeyHeader)
	if len(values) == 0 || !IsWrite(r.Method) {
		return nil
	}
	key := values[0]
	if len(values) > 1 || len(key) == 0 || len(key) > maxIdempotencyKeyLen || !apply.IsPrintableASCII(key) {
		return InvalidField(state.IdempotencyKeyHeader,
			"Idempotency-Key must be a single value of 1 to %d printable ASCII characters, such as a UUID",
			maxIdempotencyKeyLen)
	}
	if rejectsIdempotencyKey(pattern) {
		return NotImplemented(state.IdempotencyKeyHeader,
			"this operation does not support Idempotency-Key, and is safe to repeat without it; omit the header")
	}
	if rt.usesBulkTimeout {
		return nil // an import recognizes existing domains by tenant, name and mode
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, rt.maxBodySize))
	if err != nil {
		if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
			return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
				"the request body exceeds the limit of %d bytes", rt.maxBodySize).WithHeader("Connection", "close")
		}
		return Errorf(http.StatusBadRequest, api.CodeMalformed, "", "the request body could not be read")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	query := r.URL.Query()
	query.Del("wait") // waiting does not affect the change
	req.Idempotency = state.NewIdempotency(req.Caller.ID, key, []byte(r.Method), []byte(r.URL.EscapedPath()),
		[]byte(query.Encode()), body)
	previous, ok := req.State.CachedIdempotentResult(req.Idempotency)
	switch {
	case ok && previous.Rejection != nil:
		return FromRejection(previous.Rejection)
	case ok:
		req.PreviousResult = &previous
	}
	return nil
}

// NewObjectID returns an ID for an object that the request creates. If the request has an
// Idempotency-Key, the ID is derived from the request, so that a retry gets the same one. Otherwise
// it is random.
func (req *Request) NewObjectID() string {
	var id [8]byte
	if req.Idempotency == (state.Idempotency{}) {
		rand.Read(id[:]) // never fails
	} else {
		sum := sha256.Sum256(append(req.Idempotency.Key[:], req.Idempotency.Request[:]...))
		copy(id[:], sum[:])
	}
	return hex.EncodeToString(id[:])
}

// PreviousIdempotentResult returns the result of an earlier request with the same Idempotency-Key,
// and reports whether there was one. If so, it calls [Writer.MarkReplayed]. Handlers whose
// validation would fail on a retry call it first.
func (wr *Writer) PreviousIdempotentResult(ctx context.Context, w WaitParam) (state.Result, bool, error) {
	previous := FromContext(ctx).PreviousResult
	if previous == nil {
		return state.Result{}, false, nil
	}
	return *previous, true, wr.MarkReplayed(ctx, w, *previous)
}

// MarkReplayed marks the response as a replay of an earlier result, and waits for propagation if
// the caller requested that.
func (wr *Writer) MarkReplayed(ctx context.Context, w WaitParam, previous state.Result) error {
	FromContext(ctx).setReplayedHeader(previous)
	return wr.AwaitPropagationIfRequested(ctx, w, previous.FirstAppliedIndex)
}

// setReplayedHeader marks the response as a replay if result came from an earlier request.
func (r *Request) setReplayedHeader(result state.Result) {
	if result.FirstAppliedIndex != 0 {
		r.writer.Header().Set(replayedHeader, "true")
	}
}
