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
	Confirm func(does string) error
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

func (c *ConfirmOptions) ask(one *call) {
	if c != nil {
		one.header.Set(ConfirmThresholdHeader, strconv.Itoa(c.Threshold))
	}
}

func (c *ConfirmOptions) readWarnings(header http.Header) {
	if c != nil {
		for _, text := range header.Values(WarningHeader) {
			c.Warn(text)
		}
	}
}

// finishCarefully is finish for a change that may concern many customers.
func finishCarefully[T any](ctx context.Context, c *Client, one *call, err error) (T, error) {
	out, err := finish[T](ctx, c, one, err)
	p, ok := errors.AsType[*Problem](err)
	if !ok || p.Code != CodeConfirmationRequired || c.config.ConfirmOptions == nil {
		return out, err
	}
	if err := c.config.ConfirmOptions.Confirm(p.Detail); err != nil {
		return out, err
	}
	one.header.Del(ConfirmThresholdHeader)
	return finish[T](ctx, c, one, nil)
}
