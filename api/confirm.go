package api

import (
	"context"
	"errors"
	"net/http"
	"strconv"
)

// ConfirmOptions lets the caller review a change that affects many domains before the cluster makes
// it.
type ConfirmOptions struct {
	// DomainThreshold is the number of affected domains at or above which a change needs
	// confirmation.
	DomainThreshold int
	// Confirm is called with a description of the change. If it returns an error, the change is not
	// made. If Confirm is nil, such a change fails with [CodeConfirmationRequired].
	Confirm func(effect string) error
	// Warn, if not nil, is called with each warning about something that the change broke.
	Warn func(text string)
}

// HTTP headers for confirming changes that affect many domains.
const (
	// ConfirmThresholdHeader is a request header that holds a number of domains. The server rejects
	// a change that affects at least that many with [CodeConfirmationRequired].
	ConfirmThresholdHeader = "Authd-Confirm-Threshold"
	// WarningHeader is a response header that describes something that a change broke. It may be
	// repeated.
	WarningHeader = "Authd-Warning"
)

// NeverConfirm is the value of [ConfirmThresholdHeader] that asks only for warnings.
const NeverConfirm = 1<<31 - 1

// ReachedConfirmThreshold reports whether the change was rejected because of
// [ConfirmThresholdHeader], so that repeating it without the header confirms it.
func (p *Problem) ReachedConfirmThreshold() bool {
	return p.Code == CodeConfirmationRequired && p.Field == ConfirmThresholdHeader
}

func (o *ConfirmOptions) setThresholdHeader(req *request) {
	if o != nil {
		req.header.Set(ConfirmThresholdHeader, strconv.Itoa(o.DomainThreshold))
	}
}

func (o *ConfirmOptions) reportWarnings(header http.Header) {
	if o != nil && o.Warn != nil {
		for _, text := range header.Values(WarningHeader) {
			o.Warn(text)
		}
	}
}

// doJSONWithConfirm is like [doJSON], but if the server requires confirmation, it calls
// [ConfirmOptions.Confirm] and repeats the request without the threshold. A confirmation covers
// only the version of the object that it described. If that changes, the user is asked again.
func doJSONWithConfirm[T any](ctx context.Context, c *Client, req *request, buildErr error) (out T, err error) {
	for range maxEditAttempts {
		out, err = doJSON[T](ctx, c, req, buildErr)
		p, ok := errors.AsType[*Problem](err)
		if !ok || !p.ReachedConfirmThreshold() || c.config.ConfirmOptions == nil || c.config.ConfirmOptions.Confirm == nil {
			return out, err
		}
		if err := c.config.ConfirmOptions.Confirm(p.Detail); err != nil {
			return out, err
		}
		confirmed := *req
		confirmed.header = req.header.Clone()
		confirmed.header.Del(ConfirmThresholdHeader)
		if p.etag == "" || req.hasETag() {
			return doJSON[T](ctx, c, &confirmed, nil)
		}
		confirmed.header.Set("If-Match", p.etag)
		out, err = doJSON[T](ctx, c, &confirmed, nil)
		if !failedPrecondition(err, "If-Match") {
			return out, err
		}
	}
	return out, newContentionProblem()
}
