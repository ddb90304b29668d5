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
	"authd/cluster/state"
	"authd/zone"
)

// maxIdempotencyKey is the longest Idempotency-Key.
const maxIdempotencyKeyLen = 255

// headReplayed marks a reply that says what an earlier request with the same
// Idempotency-Key did.
const replayedHeader = "Idempotent-Replayed"

// idempotencyDoc documents the header with every write.
const idempotencyDoc = "Makes retries safe. For an hour, the same request with the same key changes nothing more and gets " +
	"the first reply again, as far as it can be rebuilt. A different request with the key gets 422. A refused request is evaluated again."

// IsWrite says whether a method changes things.
func IsWrite(method string) bool { return method != http.MethodGet && method != http.MethodHead }

// withoutIdempotency are writes that do not go through the log one by one. Membership
// names its nodes, an import its domains, a mail server its keys: repeating them changes nothing anyway. A report is only read, and a
// signature only made.
func rejectsIdempotencyKey(pattern string) bool {
	_, path, _ := strings.Cut(pattern, " ")
	return strings.HasPrefix(path, "/v1/cluster/") && path != "/v1/cluster/settings" || strings.HasSuffix(path, "/in-use") || path == "/v1/reports" || path == "/v1/signatures"
}

// readKey reads the Idempotency-Key of a write, and with it the body, and looks
// whether the request was made before. Whether it happens is decided by the
// machine in any case: this only spares keys and refusals of what was done.
func (req *Request) readIdempotencyKey(w http.ResponseWriter, r *http.Request, pattern string, rt route) *Error {
	values := r.Header.Values(state.IdempotencyField)
	if len(values) == 0 || !IsWrite(r.Method) {
		return nil
	}
	key := values[0]
	if len(values) > 1 || len(key) == 0 || len(key) > maxIdempotencyKeyLen || strings.Trim(key, printableASCII) != "" {
		return Invalid(state.IdempotencyField, "want one key of 1 to %d printable ASCII characters, such as a UUID", maxIdempotencyKeyLen)
	}
	if rejectsIdempotencyKey(pattern) {
		return NotImplemented(state.IdempotencyField, "this call takes no Idempotency-Key: it may be repeated as it is; send it without")
	}
	if rt.bulk {
		return nil // an import finds what it added before by tenant, name and mode
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, rt.maxBodySize))
	if err != nil {
		if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
			return Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "", "the body has more than %d bytes", rt.maxBodySize).WithHeader("Connection", "close")
		}
		return Errorf(http.StatusBadRequest, api.CodeMalformed, "", "the body could not be read")
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	query := r.URL.Query()
	query.Del("wait") // which does not change what is done
	req.Idempotency = state.NewIdempotency(req.Caller.ID, key, []byte(r.Method), []byte(r.URL.EscapedPath()), []byte(query.Encode()), body)
	previous, ok := req.State.PreviousResult(req.Idempotency)
	switch {
	case ok && previous.Rejection != nil:
		return FromRejection(previous.Rejection)
	case ok:
		req.Previous = &previous
	}
	return nil
}

const printableASCII = " !\"#$%&'()*+,-./0123456789:;<=>?@ABCDEFGHIJKLMNOPQRSTUVWXYZ[\\]^_`abcdefghijklmnopqrstuvwxyz{|}~"

// NewID is an ID for what a request makes. If the request has an Idempotency-Key, the ID follows from the request. So a repetition has the same one.
func (req *Request) NewID() string {
	var id [8]byte
	if req.Idempotency == (state.Idempotency{}) {
		rand.Read(id[:]) // never fails
	} else {
		sum := sha256.Sum256(append(req.Idempotency.Key[:], req.Idempotency.Request[:]...))
		copy(id[:], sum[:])
	}
	return hex.EncodeToString(id[:])
}

// Again is what the same request did before; false where it is the first. Calls
// whose checks would not pass a second time ask it.
func (wr *Writer) PreviousResult(ctx context.Context, w WaitParam) (state.Result, bool, error) {
	previous := FromContext(ctx).Previous
	if previous == nil {
		return state.Result{}, false, nil
	}
	return *previous, true, wr.MarkReplayed(ctx, w, *previous)
}

// MarkRepeated marks the reply to a request that was done before, and waits where the caller asked for it.
func (wr *Writer) MarkReplayed(ctx context.Context, w WaitParam, previous state.Result) error {
	req := FromContext(ctx)
	req.setReplayedHeader(previous)
	var questions []zone.Question
	if w.Wait != "" {
		questions = state.ChangedDomainQuestions(state.Empty(), req.State, previous.ID)
	}
	return wr.WaitIfRequested(ctx, w, previous.OriginalIndex, questions...)
}

// AgainEach is again for a request of several commands: where only some were
// done it goes on, and the machine does the others.
func (wr *Writer) AlreadyApplied(ctx context.Context, w WaitParam, numCommands int) (bool, error) {
	req := FromContext(ctx)
	for i := range numCommands {
		if r, known := req.State.PreviousResult(req.Idempotency.ForCommand(i)); !known || r.Rejection != nil {
			return false, nil
		}
	}
	_, done, err := wr.PreviousResult(ctx, w)
	return done, err
}

// repeated marks the reply to a request that was done before.
func (r *Request) setReplayedHeader(result state.Result) {
	if result.OriginalIndex != 0 {
		r.writer.Header().Set(replayedHeader, "true")
	}
}
