package api

import (
	"context"
	"errors"
	"net/http"
	"strconv"
)

// Careful has a person hear what a change does to many customers, before it is made.
type ConfirmOptions struct {
	// From is how many domains a change concerns at least, so that it waits for Agree.
	Threshold int
	// Agree gets what the change does. With an error, it is not made.
	Confirm func(effect string) error
	// Warn gets what the change broke.
	Warn func(text string)
}

// Headers of changes.
const (
	// AskHeader has the number of domains from which on a change is refused with CodeMany.
	ConfirmThresholdHeader = "Authd-Ask-From"
	// WarningHeader says what a change broke. There may be several.
	WarningHeader = "Authd-Warning"
)

func (o *ConfirmOptions) setThresholdHeader(req *request) {
	if o != nil {
		req.header.Set(ConfirmThresholdHeader, strconv.Itoa(o.Threshold))
	}
}

func (o *ConfirmOptions) reportWarnings(header http.Header) {
	if o != nil {
		for _, text := range header.Values(WarningHeader) {
			o.Warn(text)
		}
	}
}

// finishCarefully is finish for a change that may concern many customers.
func doJSONWithConfirm[T any](ctx context.Context, c *Client, req *request, err error) (T, error) {
	out, err := doJSON[T](ctx, c, req, err)
	p, ok := errors.AsType[*Problem](err)
	if !ok || p.Code != CodeConfirmationRequired || c.config.ConfirmOptions == nil {
		return out, err
	}
	if err := c.config.ConfirmOptions.Confirm(p.Detail); err != nil {
		return out, err
	}
	req.header.Del(ConfirmThresholdHeader)
	return doJSON[T](ctx, c, req, nil)
}
