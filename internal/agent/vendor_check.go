package agent

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
	"authd/internal/mailvendor"
)

// checker is a vendor that can say more of an account before the agent works there.
type checker interface {
	missing(ctx context.Context, o *output, to io.Writer) []error
}

// tryVendor finds out what is missing in a vendor's account before the agent works there. It asks for a domain that nobody can have.
func (o *output) tryVendor(ctx context.Context, to io.Writer) []error {
	kind := vendors[o.Format]
	v, err := kind.open(o)
	if err != nil {
		return []error{err}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*vendorTime)
	defer cancel()
	keys, takes := v.(keyVendor)
	if !takes {
		return []error{v.account(ctx)}
	}
	err = paced(ctx, kind.pace, func() error {
		_, err := keys.read(ctx, nobodys, api.SigningKey{})
		return err
	})
	if _, ofAccount := errors.AsType[*accountError](err); err != nil && !ofAccount && !errors.Is(err, errUnknown) && !errors.Is(err, errRefused) && !errors.Is(err, errBusy) {
		err = &accountError{api.AccountSilent, lastWords(err)}
	}
	if !errors.Is(err, errUnknown) {
		return []error{err}
	}
	if c, ok := v.(checker); ok {
		return c.missing(ctx, o, to)
	}
	return nil
}

// untakenKeys lists the domains whose keys a vendor cannot take.
func untakenKeys(format string, domains []api.SignedFrom) (wrong []error) {
	if mailvendor.HasOwnKeys(format) {
		return nil
	}
	for _, d := range domains {
		why := ""
		for _, k := range d.Selectors {
			switch {
			case k.Domain != d.From: // another signature, such as the platform's
				continue
			case k.Algorithm != "rsa":
				why = "the vendor takes RSA keys alone. A domain keeps its algorithm, so remove it, and add it to a pool with rsa2048"
				continue
			case vendors[format].noDots && strings.Contains(k.Selector, "."):
				why = fmt.Sprintf("the vendor takes no selector with a dot, such as %s. To get another one: authd rotate %s", k.Selector, d.From)
				continue
			}
			why = "" // one key is enough
			break
		}
		if why != "" && len(wrong) < keyclient.MaxShown {
			wrong = append(wrong, fmt.Errorf("%s: %s", d.From, why))
		}
	}
	return wrong
}

// nobodys is a domain that nobody can have (RFC 6761 section 6.4).
const nobodys = "authd-agent-check.invalid"

// noKey is a key that no vendor takes.
func noKey() api.SigningKey {
	return api.SigningKey{Selector: "-", Key: api.PrivateText(pem.EncodeToMemory(&pem.Block{Type: "NONE", Bytes: []byte("-")}))}
}

// paced makes one call when the vendor may accept it. An agent that runs makes calls too.
func paced(ctx context.Context, pace time.Duration, call func() error) error {
	const tries, margin = 10, 50 * time.Millisecond
	for range tries {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pace + margin):
		}
		if err := call(); !errors.Is(err, errBusy) {
			return err
		}
	}
	return fmt.Errorf("%w: other programs, such as a running agent, make all the calls that it allows. Try again when they are done", errBusy)
}
